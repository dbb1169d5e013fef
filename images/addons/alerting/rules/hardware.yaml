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
          summary: A GPU of node {{ $labels.node }} is slow ({{ $labels.reason }})
          description: It is busy, but heat or its power hold its clock down.
          runbook: Run `muster status` while the GPU works. Below the table it says why, and what to do.

      # A driver upgrade with its restart takes a few minutes.
      - alert: GpuFailing
        expr: muster_gpu_failing == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: GPU {{ $labels.gpu }} of node {{ $labels.node }} is failing
          description: The GPU or its driver gives an error, or no answer.
          runbook: Run `muster status` for the error, and `dmesg | grep NVRM` on the node. Often a reboot helps.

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
          description: The disk says that its data is at risk, does not answer, or has disappeared.
          runbook: Run `muster status` for the cause, and save its local volumes now. Then replace the disk, and run `muster node reinstall NAME`.

      - alert: RestartsWithoutShutdown
        expr: muster_node_unclean_restarts >= 3
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.node }} restarted without a shutdown at least three times this week
          description: It hangs, crashes or loses its power.
          runbook: Run `journalctl -b -1` on the node and read the end. Look at its free memory and its GPU's temperature before each restart.
