# What VictoriaMetrics, vmagent or Prometheus must collect for the alerts. Not part of `kubectl apply -k`: copy the jobs
# that you do not have yet into your scrape configuration. Two jobs for the same metrics mean every alert twice.
scrape_configs:
  # Muster's agents, one on each node.
  - job_name: muster
    honor_labels: true
    kubernetes_sd_configs:
      - role: node
    relabel_configs:
      - {source_labels: [__meta_kubernetes_node_address_InternalIP], target_label: __address__, replacement: "$1:7482"}
      - {source_labels: [__meta_kubernetes_node_name], target_label: node}

  # kube-state-metrics, wherever it is installed. Its own labels `namespace`, `pod` and `node` must win: honor_labels.
  - job_name: kube-state-metrics
    honor_labels: true
    kubernetes_sd_configs:
      - role: service
    relabel_configs:
      - source_labels: [__meta_kubernetes_service_label_app_kubernetes_io_name, __meta_kubernetes_service_port_name]
        regex: kube-state-metrics;http(-metrics)?
        action: keep

  # The kubelets. k3s is one process and shows the metrics of all its parts here, so only two kinds are kept.
  - job_name: kubelet
    scheme: https
    authorization:
      credentials_file: /var/run/secrets/kubernetes.io/serviceaccount/token
    tls_config:
      ca_file: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt
    kubernetes_sd_configs:
      - role: node
    relabel_configs:
      - {source_labels: [__meta_kubernetes_node_name], target_label: node}
    metric_relabel_configs:
      - {source_labels: [__name__], regex: kubelet_volume_stats_.+|kubelet_running_pods, action: keep}

  # Every container with `vllm` in its name or image: at its declared ports, or else at vLLM's default port.
  - job_name: vllm
    kubernetes_sd_configs:
      - role: pod
    relabel_configs:
      - source_labels: [__meta_kubernetes_pod_phase, __meta_kubernetes_pod_container_init, __meta_kubernetes_pod_container_name, __meta_kubernetes_pod_container_image]
        regex: Running;false;.*vllm.*
        action: keep
      - {source_labels: [__address__], regex: "([^:]+)", target_label: __address__, replacement: "$1:8000"}
      - {source_labels: [__meta_kubernetes_namespace], target_label: namespace}
      - {source_labels: [__meta_kubernetes_pod_name], target_label: pod}
