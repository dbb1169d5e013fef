# Alerts about the alerting itself.
groups:
  - name: watch
    rules:
      # Always fires. A service outside the cluster must raise the alarm when its messages stop.
      - alert: Watchdog
        expr: vector(1)
        labels: {severity: none}
        annotations:
          summary: Alerting works
          description: This alert always fires. If its notifications stop, alerting is broken.
          runbook: No action is needed while it fires.

      # A label `exported_…` means that the scrape configuration renamed what the rules need.
      # vLLM and OpenSandbox are only missed where they have been seen in the last day.
      - alert: MetricMissing
        expr: |
          label_replace(absent(count(kube_node_status_condition{exported_node=""})), "metric", "kube_node_status_condition", "", "")
          or label_replace(absent(count(kube_pod_container_status_restarts_total{exported_pod=""})), "metric", "kube_pod_container_status_restarts_total", "", "")
          or label_replace(absent(count(kube_node_labels{label_katacontainers_io_kata_runtime!=""})) and on () kube_pod_info{pod=~"kata-deploy.*"}, "metric", "kube_node_labels", "", "")
          or label_replace(absent(kubelet_running_pods), "metric", "kubelet_running_pods", "", "")
          or label_replace(absent(vllm:e2e_request_latency_seconds_count) and on () present_over_time(vllm:e2e_request_latency_seconds_count[1d]), "metric", "vllm:e2e_request_latency_seconds_count", "", "")
          or label_replace(absent(opensandbox_sandbox_create_duration_milliseconds_count or server_http_request_duration_milliseconds_count) and on () present_over_time(opensandbox_sandbox_create_duration_milliseconds_count[1d]), "metric", "opensandbox_sandbox_create_duration_milliseconds_count", "", "")
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The metric {{ $labels.metric }} is missing
          description: Alerts that depend on this metric cannot fire, or fire spuriously.
          runbook: The page "Alerts and metrics" of Muster's manual lists the scrape jobs.

      # MetricMissing is content with any one kubelet.
      - alert: KubeletScrapeFailing
        expr: up{job="kubelet"} == 0 and on (node) kube_node_status_condition{condition="Ready",status="true"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The kubelet of node {{ $labels.node }} cannot be scraped
          description: The node is Ready, but PVCAlmostFull cannot see its volumes.
          runbook: Read the error on the page /targets of VictoriaMetrics. If the response is too large, raise its maxScrapeSize.
