# The seven alerts of tests/ops/alerting/adr-005-alerts.md. Each `expr` contains that table's condition word for word.
groups:
  - name: adr-005
    rules:
      - alert: NodeNotReady
        expr: kube_node_status_condition{condition="Ready",status="true"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Node {{ $labels.node }} is not ready
          description: The node's kubelet is unreachable or reports a fault. Its pods are rescheduled after five minutes.
          runbook: Run `kubectl describe node` and check the conditions. If the machine is unreachable, check its console and power.

      # Restarts of kata-deploy on a node that has Kata are harmless: KataDeployRestarting below is about them.
      - alert: PodCrashLooping
        expr: |
          increase(kube_pod_container_status_restarts_total[15m]) > 5
          unless on (namespace, pod) (
            kube_pod_info{pod=~"kata-deploy.*"}
            and on (node) kube_node_labels{label_katacontainers_io_kata_runtime="true"}
          )
        labels: {severity: warning}
        annotations:
          summary: Container {{ $labels.container }} of pod {{ $labels.namespace }}/{{ $labels.pod }} keeps restarting
          description: It restarted more than five times in 15 minutes.
          runbook: Run `kubectl logs --previous` and `kubectl describe pod` for it.

      - alert: PVCAlmostFull
        expr: kubelet_volume_stats_used_bytes / kubelet_volume_stats_capacity_bytes > 0.8
        labels: {severity: warning}
        annotations:
          summary: Volume {{ $labels.namespace }}/{{ $labels.persistentvolumeclaim }} is {{ $value | humanizePercentage }} full
          description: Writes to a full volume fail, and databases may stop.
          runbook: Delete unneeded data, or expand the PersistentVolumeClaim if its storage class supports it.

      # Client and server may both count a failure. `group` makes one alert of them.
      - alert: SandboxCreationFailures
        expr: group(rate(opensandbox_sandbox_create_errors_total[5m]) > 0)
        labels: {severity: critical}
        annotations:
          summary: OpenSandbox cannot create sandboxes
          description: At least one sandbox could not be created in the last five minutes.
          runbook: Check the OpenSandbox server's log, then run `kubectl get events -A` and look for pods that cannot be scheduled or started.

      - alert: VLLMLatencyHigh
        expr: histogram_quantile(0.99, rate(vllm_request_duration_seconds_bucket[5m])) > 2
        labels: {severity: warning}
        annotations:
          summary: vLLM latency is high for {{ $labels.model_name }}
          description: The 99th percentile of end-to-end request latency is above two seconds.
          runbook: Check vLLM's request queue and the GPU. Reduce concurrency or add a replica.

      - alert: NodeDiskPressure
        expr: kube_node_status_condition{condition="DiskPressure",status="true"} == 1
        labels: {severity: critical}
        annotations:
          summary: Node {{ $labels.node }} is running out of disk space
          description: The kubelet rejects new pods and evicts running ones.
          runbook: Log in to the node and run `df -h` and `k3s crictl rmi --prune`. Then look for large logs and local volumes.

      # Never sent to anybody: see notify.yaml.
      - alert: KataDeployRestarting
        expr: |
          kube_pod_container_status_restarts_total{pod=~"kata-deploy.*"} > 10
          and on (namespace, pod) (
            kube_pod_info{pod=~"kata-deploy.*"}
            and on (node) kube_node_labels{label_katacontainers_io_kata_runtime="true"}
          )
        labels: {severity: info}
        annotations:
          summary: Pod {{ $labels.namespace }}/{{ $labels.pod }} restarts on a node that already has Kata
          description: This is a known cosmetic issue. The pod exits after installing Kata, and its DaemonSet restarts it.
          runbook: No action is needed.
