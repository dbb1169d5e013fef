# What GPUs and disks of Muster's nodes say about themselves.
groups:
  - name: hardware
    rules:
      # Only a busy GPU can be seen to be slow, and work comes with pauses.
      - alert: GpuSlow
        expr: avg_over_time(muster_gpu_slow[15m]) > 0.3
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A GPU of node {{ $labels.node }} is throttled ({{ $labels.reason }})
          description: The GPU is busy, but thermal or power throttling limits its clock.
          runbook: Run `muster status` while the GPU is under load. It shows the cause and the fix below the table.

      # A driver upgrade with its restart takes a few minutes.
      - alert: GpuFailing
        expr: muster_gpu_failing == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: GPU {{ $labels.gpu }} of node {{ $labels.node }} is failing
          description: The GPU or its driver reports an error or is not responding.
          runbook: Run `muster status` for the error, and `dmesg | grep NVRM` on the node. A reboot often helps.

      - alert: DiskWorn
        expr: muster_disk_wear_ratio >= 0.9
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Disk {{ $labels.disk }} of node {{ $labels.node }} is worn
          description: At least 90 % of its rated life is used.
          runbook: Replace the disk soon, and run `muster node reinstall NAME`.

      - alert: DiskFailing
        expr: muster_disk_failing == 1
        labels: {severity: critical}
        annotations:
          summary: Disk {{ $labels.disk }} of node {{ $labels.node }} is failing
          description: The disk reports that its data is at risk, is not responding, or has disappeared.
          runbook: Run `muster status` for the cause, and back up the node's local volumes now. Then replace the disk, and run `muster node reinstall NAME`.

      - alert: RestartsWithoutShutdown
        expr: muster_node_unclean_restarts >= 3
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.node }} had at least three unclean restarts this week
          description: It keeps hanging, crashing or losing power.
          runbook: Run `journalctl -b -1` on the node and read the last messages. Check its free memory and GPU temperature before each restart.
