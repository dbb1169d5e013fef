# Nodes that Muster runs. They stay silent about a node whose agent sent no metrics in the last seven days,
# so also in clusters without Muster.
groups:
  - name: muster
    rules:
      - alert: MusterNodeNotReady
        expr: muster_node_ready == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.node }} has not been ready for 15 minutes
          description: The node's own agent reports a fault. Kubernetes may still see the node as ready.
          runbook: Run `muster status` to see the reason.

      - alert: MusterNodeSick
        expr: |
          max by (node, code) (muster_node_condition{
            code=~"system-disk-unusable|etcd-full|k3s-crashing|etcd-failing|runtime-hung|node-deleted|node-pressure|kubelet-unhealthy"
          })
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Node {{ $labels.node }} has the condition {{ $labels.code }}
          description: The machine is up, but cannot run pods. Kubernetes may still see the node as ready.
          runbook: Run `muster status`. It shows the cause and the repair.

      - alert: MusterAgentSilent
        expr: |
          up{job="muster"}
          and on (node) present_over_time(muster_node_ready[7d])
          unless on (node) muster_node_ready
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The Muster agent of node {{ $labels.node }} is not exporting metrics
          description: The other alerts about this node cannot fire.
          runbook: Run `curl NODE:7482/metrics` from another node. If there is no response, run `systemctl status muster-agent` on the node.

      - alert: EtcdMemberMissing
        expr: |
          kube_node_role{role="etcd"}
          and on (node) present_over_time(muster_etcd_voter[7d])
          unless on (node) muster_etcd_voter == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: etcd on server {{ $labels.node }} is not a healthy member
          description: The cluster works as long as etcd has quorum. One more failure can take it down.
          runbook: Run `muster status` and `muster cluster status`. Bring this server back before you restart or reinstall another one.

      - alert: EtcdNoLeader
        expr: muster_etcd_has_leader == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: etcd on server {{ $labels.node }} has no leader
          description: Without a leader, the Kubernetes API cannot accept changes. Running pods are not affected.
          runbook: Bring servers back until a majority is running. Check the network between them.

      # Joining needs all clocks within a second. Where no time server is reachable, the provisioner's time counts.
      - alert: ClockOff
        expr: |
          abs(muster_clock_offset_seconds) > 1
          or (muster_clock_synchronized == 0 unless on (node) muster_clock_offset_seconds)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The clock of node {{ $labels.node }} is wrong or not synchronized
          description: Clock skew breaks certificate validation and prevents servers from joining.
          runbook: Run `timedatectl` on the node and check that it can reach its NTP server.

      # Every node repeats what the provisioner said last. A node that no longer hears it must not raise the alarm alone.
      - alert: ProvisionerBackupOld
        expr: max(muster_provisioner_backup_current) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The provisioner has no current backup
          description: If its host is lost now, recently added machines, keys and registry logins are lost with it.
          runbook: Run `muster status`. It shows the cause and the fix below the table.

      # The newest copy on any node counts, because one is enough for a restore.
      - alert: EtcdSnapshotOld
        expr: time() - max(muster_snapshot_copy_timestamp_seconds) > 2 * 3600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: No node has a recent etcd snapshot
          description: If all servers are lost now, everything since the last snapshot is lost with them.
          runbook: Run `muster cluster snapshots`, then `journalctl -u muster-agent` on the etcd leader.

      # A node without a copy has no such metric, so EtcdSnapshotOld cannot fire. absent() would also fire without Muster.
      - alert: EtcdSnapshotMissing
        expr: count(muster_node_ready) unless count(muster_snapshot_copy_timestamp_seconds)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: No node has an etcd snapshot
          description: If all servers are lost now, the cluster cannot be restored.
          runbook: Run `muster status`. It shows the cause and the fix below the table.

      # A system of unknown age has no such metric.
      - alert: NodeSystemOld
        expr: time() - muster_system_build_timestamp_seconds >= 90 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The OS image of node {{ $labels.node }} is more than 90 days old
          description: It lacks the security updates that Debian has published since.
          runbook: Run `muster image build --fresh`, then `muster apply --system`. Local volumes are kept.

      # `muster status` and MusterNodeNotReady say it a month earlier.
      - alert: K3sCertificatesEnd
        expr: muster_k3s_certificates_end_timestamp_seconds - time() < 30 * 86400
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: The k3s certificates on node {{ $labels.node }} expire within 30 days
          description: Once they expire, the node drops out of the cluster. If they expire on all servers, the cluster is down.
          runbook: Run `muster node reboot NAME`. k3s renews its certificates when it starts.
