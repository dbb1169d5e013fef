# Every alert: on which series it fires, stays silent and resolves. test_rules.py makes a test for promtool and one for
# vmalert-tool from this table.

# Where the metrics come from, with exactly the labels that they have there, and the labels that scraping adds.
sources:
  - from: kubernetes/kube-state-metrics v2.20.0, docs/metrics/cluster/node-metrics.md and docs/metrics/workload/pod-metrics.md
    scraped: {job: kube-state-metrics, instance: "kube-state-metrics.kube-system:8080"}
    metrics:
      kube_node_status_condition: [condition, node, status]
      kube_node_labels: [label_katacontainers_io_kata_runtime, node]
      kube_node_role: [node, role]
      kube_pod_info: [created_by_kind, created_by_name, host_ip, host_network, namespace, node, pod, pod_ip, priority_class, uid]
      kube_pod_container_status_restarts_total: [container, namespace, pod, uid]
  - from: kubernetes/kubernetes 03aacded1e, pkg/kubelet/metrics/collectors/volume_stats.go and pkg/kubelet/metrics/metrics.go
    scraped: {job: kubelet, instance: mini-pc-1, node: mini-pc-1}
    metrics:
      kubelet_volume_stats_used_bytes: [namespace, persistentvolumeclaim]
      kubelet_volume_stats_capacity_bytes: [namespace, persistentvolumeclaim]
      kubelet_running_pods: []
      kubelet/up: [] # the prefix tells it from the agent's `up`
  - from: vllm-project/vllm 00870a0746, vllm/v1/metrics/loggers.py
    scraped: {job: vllm, instance: "10.42.5.7:8000"}
    metrics:
      vllm:e2e_request_latency_seconds_bucket: [engine, le, model_name]
      vllm:e2e_request_latency_seconds_count: [engine, model_name]
  - from: opensandbox-server 1.1.1, as VictoriaMetrics stores what it sends, with -opentelemetry.usePrometheusNaming
    scraped: {service_instance_id: faada41b-62e2-488f-9577-436c37db2dff, service_name: opensandbox-server}
    metrics:
      opensandbox_sandbox_create_duration_milliseconds_count: [sdk_language, sdk_version, success]
      server_http_request_duration_milliseconds_count: [http_method, http_route, http_status_code]
  - from: muster-agent, port 7482
    scraped: {job: muster, instance: mini-pc-1, node: mini-pc-1}
    metrics:
      up: []
      muster_node_ready: []
      muster_node_condition: [code, level]
      muster_etcd_voter: []
      muster_etcd_has_leader: []
      muster_clock_offset_seconds: []
      muster_clock_synchronized: []
      muster_k3s_certificates_end_timestamp_seconds: []
      muster_provisioner_backup_current: []
      muster_system_build_timestamp_seconds: []
      muster_snapshot_copy_timestamp_seconds: []
      muster_gpu_failing: [gpu]
      muster_gpu_slow: [gpu, reason]
      muster_disk_wear_ratio: [disk]
      muster_disk_failing: [disk]
      muster_node_unclean_restarts: []

# `series`: one value a minute, as in promtool's tests. The alert must be silent at the times of `silent`, fire at `fires`
# with the labels of the first series (or `labels`) and with `summary`, and be silent again at `resolved`.
cases:
  - alert: NodeNotReady
    series:
      - kube_node_status_condition{condition="Ready",node="mini-pc-2",status="true"} 1x4 0x9 1x9
      - kube_node_status_condition{condition="Ready",node="mini-pc-3",status="true"} 1x4 0x0 1x18
    silent: [4m, 6m]
    fires: 7m
    summary: Node mini-pc-2 is not ready
    resolved: 15m

  - alert: PodCrashLooping
    series:
      - kube_pod_container_status_restarts_total{container="api",namespace="shop",pod="api-0",uid="u1"} 0x5 1+1x6 7x30
      - kube_pod_container_status_restarts_total{container="db",namespace="shop",pod="db-0",uid="u2"} 0x5 1+1x3 4x33
    silent: [5m]
    fires: 14m
    summary: Container api of pod shop/api-0 keeps restarting
    resolved: 35m
  - alert: PodCrashLooping # kata-deploy on a node where Kata is not installed yet: a real fault
    series:
      - kube_pod_container_status_restarts_total{container="kube-kata",namespace="kube-system",pod="kata-deploy-x",uid="u1"} 0x5 1+1x6 7x30
      - kube_pod_info{created_by_kind="DaemonSet",created_by_name="kata-deploy",host_ip="10.77.0.11",host_network="false",namespace="kube-system",node="mini-pc-1",pod="kata-deploy-x",pod_ip="10.42.0.5",priority_class="",uid="u1"} 1x45
      - kube_node_labels{label_katacontainers_io_kata_runtime="",node="mini-pc-1"} 1x45
      - kube_node_labels{label_katacontainers_io_kata_runtime="true",node="mini-pc-2"} 1x45
    silent: [5m]
    fires: 14m
    summary: Container kube-kata of pod kube-system/kata-deploy-x keeps restarting
    resolved: 35m
  - alert: PodCrashLooping # the same pod on a node that has Kata
    series: &kata-deploy
      - kube_pod_container_status_restarts_total{container="kube-kata",namespace="kube-system",pod="kata-deploy-x",uid="u1"} 0x5 1+1x14 _x30
      - kube_pod_info{created_by_kind="DaemonSet",created_by_name="kata-deploy",host_ip="10.77.0.11",host_network="false",namespace="kube-system",node="mini-pc-1",pod="kata-deploy-x",pod_ip="10.42.0.5",priority_class="",uid="u1"} 1x45
      - kube_node_labels{label_katacontainers_io_kata_runtime="true",node="mini-pc-1"} 1x45
    silent: [5m, 14m, 20m, 35m]
  - alert: KataDeployRestarting
    series: *kata-deploy
    silent: [5m, 15m]
    fires: 17m
    summary: Pod kube-system/kata-deploy-x restarts on a node that already has Kata
    resolved: 35m
  - alert: KataDeployRestarting # no Kata on the node: PodCrashLooping is about it
    series:
      - kube_pod_container_status_restarts_total{container="kube-kata",namespace="kube-system",pod="kata-deploy-x",uid="u1"} 20x30
      - kube_pod_info{created_by_kind="DaemonSet",created_by_name="kata-deploy",host_ip="10.77.0.11",host_network="false",namespace="kube-system",node="mini-pc-1",pod="kata-deploy-x",pod_ip="10.42.0.5",priority_class="",uid="u1"} 1x30
      - kube_node_labels{label_katacontainers_io_kata_runtime="true",node="mini-pc-2"} 1x30
    silent: [5m, 20m]

  - alert: PVCAlmostFull
    series:
      - kubelet_volume_stats_used_bytes{namespace="shop",persistentvolumeclaim="data"} 80x4 85x5 40x9
      - kubelet_volume_stats_capacity_bytes{namespace="shop",persistentvolumeclaim="data"} 100x20
    silent: [4m]
    fires: 7m
    summary: Volume shop/data is 85% full
    resolved: 15m

  - alert: SandboxCreationFailures
    series:
      - opensandbox_sandbox_create_duration_milliseconds_count{sdk_language="python",sdk_version="0.1.14",success="false"} 3x9 4+1x4 8x20
      - opensandbox_sandbox_create_duration_milliseconds_count{sdk_language="python",sdk_version="0.1.14",success="true"} 0+9x40
    silent: [8m]
    fires: 14m
    labels: {}
    summary: OpenSandbox cannot create sandboxes
    resolved: 25m
  - alert: SandboxCreationFailures # no client reports it, and wrong requests are no failures
    series:
      - server_http_request_duration_milliseconds_count{http_method="POST",http_route="/sandboxes",http_status_code="500"} 3x9 4+1x4 8x20
      - server_http_request_duration_milliseconds_count{http_method="POST",http_route="/sandboxes",http_status_code="422"} 0+9x40
      - server_http_request_duration_milliseconds_count{http_method="POST",http_route="/sandboxes",http_status_code="202"} 0+9x40
      - server_http_request_duration_milliseconds_count{http_method="GET",http_route="/sandboxes",http_status_code="500"} 0+9x40
    silent: [8m]
    fires: 14m
    labels: {}
    summary: OpenSandbox cannot create sandboxes
    resolved: 25m

  - alert: VLLMLatencyHigh # first every request takes one to two seconds, then five to ten, then none comes
    series:
      - vllm:e2e_request_latency_seconds_bucket{engine="0",le="1.0",model_name="qwen"} 0x40
      - vllm:e2e_request_latency_seconds_bucket{engine="0",le="2.0",model_name="qwen"} 0+60x9 540x30
      - vllm:e2e_request_latency_seconds_bucket{engine="0",le="5.0",model_name="qwen"} 0+60x9 540x30
      - vllm:e2e_request_latency_seconds_bucket{engine="0",le="10.0",model_name="qwen"} 0+60x19 1140x20
      - vllm:e2e_request_latency_seconds_bucket{engine="0",le="+Inf",model_name="qwen"} 0+60x19 1140x20
    silent: [8m]
    fires: 18m
    labels: {engine: "0", model_name: qwen, job: vllm, instance: "10.42.5.7:8000"}
    summary: vLLM latency is high for qwen
    resolved: 32m

  - alert: NodeDiskPressure
    series:
      - kube_node_status_condition{condition="DiskPressure",node="mini-pc-2",status="true"} 0x4 1x5 0x9
    silent: [4m]
    fires: 7m
    summary: Node mini-pc-2 is running out of disk space
    resolved: 15m

  - alert: MusterNodeNotReady
    series:
      - muster_node_ready 1x4 0x20 1x9
    silent: [4m, 15m]
    fires: 22m
    summary: Node mini-pc-1 has not been ready for 15 minutes
    resolved: 30m

  - alert: MusterNodeSick
    series:
      - muster_node_condition{code="clock",level="warning"} 1x30
      - muster_node_condition{code="runtime-hung",level="blocking"} _x5 1x9 stale
    silent: [4m, 6m]
    fires: 9m
    labels: {node: mini-pc-1, code: runtime-hung}
    summary: Node mini-pc-1 has the condition runtime-hung
    resolved: 25m

  - alert: MusterAgentSilent
    series:
      - up 1x4 0x30 1x9
      - muster_node_ready 1x4 stale _x29 1x9
    silent: [4m, 12m]
    fires: 22m
    summary: The Muster agent of node mini-pc-1 is not exporting metrics
    resolved: 40m
  - alert: MusterAgentSilent # a node without Muster
    series:
      - up 0x40
    silent: [5m, 35m]

  - alert: EtcdMemberMissing # etcd stops answering, so the agent no longer says anything about it
    series:
      - kube_node_role{node="mini-pc-1",role="etcd"} 1x40
      - muster_etcd_voter 1x4 stale _x15 1x19
    silent: [4m, 7m]
    fires: 15m
    summary: etcd on server mini-pc-1 is not a healthy member
    resolved: 30m
  - alert: EtcdMemberMissing # a server that was taken out of the cluster
    series:
      - kube_node_role{node="mini-pc-1",role="etcd"} 1x4 stale _x30
      - muster_etcd_voter 1x4 stale _x30
    silent: [4m, 15m, 30m]

  - alert: EtcdNoLeader
    series:
      - muster_etcd_has_leader 1x4 0x5 1x9
    silent: [4m, 5m]
    fires: 8m
    summary: etcd on server mini-pc-1 has no leader
    resolved: 15m

  - alert: ClockOff
    series:
      - muster_clock_offset_seconds 0.2x4 -3x20 0.2x9
      - muster_clock_synchronized 0x40
    silent: [4m, 12m]
    fires: 20m
    summary: The clock of node mini-pc-1 is wrong or not synchronized
    resolved: 30m
  - alert: ClockOff # no time server, and the provisioner is away
    series:
      - muster_clock_synchronized 1x4 0x20 1x9
    silent: [4m, 12m]
    fires: 20m
    summary: The clock of node mini-pc-1 is wrong or not synchronized
    resolved: 30m

  - alert: ProvisionerBackupOld
    series:
      - muster_provisioner_backup_current 1x4 0x25 1x9
    silent: [4m, 15m]
    fires: 22m
    labels: {}
    summary: The provisioner has no current backup
    resolved: 35m

  - alert: EtcdSnapshotOld # two hours old 10 minutes after the beginning; then there is a new one
    series:
      - muster_snapshot_copy_timestamp_seconds -6600x29 1800x10
    silent: [9m, 19m]
    fires: 25m
    labels: {}
    summary: No node has a recent etcd snapshot
    resolved: 31m

  - alert: EtcdSnapshotMissing # the first snapshot comes after 40 minutes
    series:
      - muster_node_ready 1x50
      - muster_snapshot_copy_timestamp_seconds _x40 2400x10
    silent: [6m, 29m]
    fires: 35m
    labels: {}
    summary: No node has an etcd snapshot
    resolved: 42m

  - alert: EtcdSnapshotMissing # a cluster without Muster
    series:
      - kubelet_running_pods 3x50
    silent: [45m]

  - alert: NodeSystemOld # 90 days old 10 minutes after the beginning; then it gets a new one
    series:
      - muster_system_build_timestamp_seconds -7775400x29 1800x10
    silent: [9m, 19m]
    fires: 25m
    summary: The OS image of node mini-pc-1 is more than 90 days old
    resolved: 31m

  - alert: K3sCertificatesEnd # 30 days and 10 minutes after the beginning; a restart renews them
    series:
      - muster_k3s_certificates_end_timestamp_seconds 2592600x29 31536000x10
    silent: [9m, 19m]
    fires: 25m
    summary: The k3s certificates on node mini-pc-1 expire within 30 days
    resolved: 31m

  - alert: GpuSlow
    series:
      - muster_gpu_slow{gpu="000f:01:00.0",reason="held"} 0x19 1x5 0x1 1x16 0x30
      - muster_gpu_slow{gpu="000f:01:00.0",reason="heat"} 0x19 1x1 0x50 # hot for two minutes
    silent: [19m, 28m]
    fires: 40m
    summary: A GPU of node mini-pc-1 is throttled (held)
    resolved: 65m

  - alert: GpuFailing
    series:
      - muster_gpu_failing{gpu="0000:05:00.0"} 0x4 1x9 0x4
      - muster_gpu_failing{gpu="0000:01:00.0"} 0x4 1x1 0x12
    silent: [4m, 8m]
    fires: 12m
    summary: GPU 0000:05:00.0 of node mini-pc-1 is failing
    resolved: 18m

  - alert: DiskWorn
    series:
      - muster_disk_wear_ratio{disk="nvme0"} 0.89x19 0.9x19 0x9
    silent: [19m, 30m]
    fires: 38m
    summary: Disk nvme0 of node mini-pc-1 is worn
    resolved: 45m

  - alert: DiskFailing
    series:
      - muster_disk_failing{disk="nvme0"} 0x4 1x4 0x4
    silent: [4m]
    fires: 7m
    summary: Disk nvme0 of node mini-pc-1 is failing
    resolved: 13m

  - alert: RestartsWithoutShutdown
    series:
      - muster_node_unclean_restarts 2x4 3x4 2x4
    silent: [4m]
    fires: 7m
    summary: Node mini-pc-1 had at least three unclean restarts this week
    resolved: 13m

  - alert: Watchdog
    series: []
    fires: 1m
    labels: {}
    summary: Alerting works

  - alert: KubeletScrapeFailing
    series:
      - kubelet/up 1x4 0x30 1x9
      - kube_node_status_condition{condition="Ready",node="mini-pc-1",status="true"} 1x45
    silent: [4m, 15m]
    fires: 25m
    summary: The kubelet of node mini-pc-1 cannot be scraped
    resolved: 40m
  - alert: KubeletScrapeFailing # the node is off
    series:
      - kubelet/up 0x30
      - kube_node_status_condition{condition="Ready",node="mini-pc-1",status="true"} 0x30
    silent: [25m]

  - alert: MetricMissing # kube-state-metrics is not scraped for a while
    series:
      - kube_node_status_condition{condition="Ready",node="mini-pc-2",status="true"} 1x4 stale _x25 1x9
      - kube_pod_container_status_restarts_total{container="api",namespace="shop",pod="api-0",uid="u1"} 0x45
      - kubelet_running_pods 3x45
    silent: [4m, 15m]
    fires: 25m
    labels: {metric: kube_node_status_condition}
    summary: The metric kube_node_status_condition is missing
    resolved: 36m
  - alert: MetricMissing # the same for vLLM, which need not exist
    series:
      - vllm:e2e_request_latency_seconds_count{engine="0",model_name="qwen"} 1x4 stale _x25 1x9
      - kube_node_status_condition{condition="Ready",node="mini-pc-2",status="true"} 1x45
      - kube_pod_container_status_restarts_total{container="api",namespace="shop",pod="api-0",uid="u1"} 0x45
      - kubelet_running_pods 3x45
    silent: [4m, 15m]
    fires: 25m
    labels: {metric: "vllm:e2e_request_latency_seconds_count"}
    summary: The metric vllm:e2e_request_latency_seconds_count is missing
    resolved: 36m
  - alert: MetricMissing # OpenSandbox was restarted, and no client has made a sandbox since
    series:
      - opensandbox_sandbox_create_duration_milliseconds_count{sdk_language="python",sdk_version="0.1.14",success="true"} 1x4 stale _x40
      - server_http_request_duration_milliseconds_count{http_method="GET",http_route="/health",http_status_code="200"} 0+9x45
      - kube_node_status_condition{condition="Ready",node="mini-pc-2",status="true"} 1x45
      - kube_pod_container_status_restarts_total{container="api",namespace="shop",pod="api-0",uid="u1"} 0x45
      - kubelet_running_pods 3x45
    silent: [4m, 25m, 40m]
