# Values for the Helm chart prometheus-community/kube-state-metrics.

# The alerts about kata-deploy need this node label.
metricLabelsAllowlist:
  - nodes=[katacontainers.io/kata-runtime]

# Only the job in scrape.yaml collects it. Jobs that follow this annotation rename the labels that the alerts need.
prometheusScrape: false

# Otherwise NodeNotReady is five minutes late for the node that runs this pod.
tolerations:
  - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
  - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
