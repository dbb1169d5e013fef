# The dashboard for Grafana, whose sidecar finds it by the label. It is not generated from a JSON file, because kubectl 1.20
# cannot give a label to a single generated ConfigMap.
apiVersion: v1
kind: ConfigMap
metadata:
  name: muster-dashboard
  labels: {grafana_dashboard: "1"}
data:
  muster-dashboard.json: |
    {
      "uid": "muster",
      "title": "Muster",
      "tags": ["muster"],
      "schemaVersion": 39,
      "refresh": "30s",
      "time": {"from": "now-6h", "to": "now"},
      "templating": {"list": [
        {"name": "source", "label": "Data source", "type": "datasource", "query": "prometheus"},
        {"name": "node", "label": "Node", "type": "query", "datasource": {"type": "prometheus", "uid": "${source}"}, "query": "label_values(muster_node_ready, node)", "refresh": 2, "sort": 1, "multi": true, "includeAll": true, "allValue": ".+", "current": {"text": "All", "value": "$__all"}}
      ]},
      "panels": [
        {
          "id": 1, "type": "stat", "title": "Nodes ready", "gridPos": {"x": 0, "y": 0, "w": 4, "h": 4},
          "datasource": {"type": "prometheus", "uid": "${source}"},
          "targets": [{"refId": "A", "expr": "sum(muster_node_ready{node=~\"$node\"})", "legendFormat": "Nodes ready", "instant": true}],
          "fieldConfig": {"defaults": {"thresholds": {"mode": "absolute", "steps": [{"color": "green", "value": null}]}}, "overrides": []},
          "options": {"graphMode": "none"}
        },
        {
          "id": 2, "type": "stat", "title": "Nodes not ready", "gridPos": {"x": 4, "y": 0, "w": 4, "h": 4},
          "datasource": {"type": "prometheus", "uid": "${source}"},
          "targets": [{"refId": "A", "expr": "sum(1 - muster_node_ready{node=~\"$node\"})", "legendFormat": "Nodes not ready", "instant": true}],
          "fieldConfig": {"defaults": {"thresholds": {"mode": "absolute", "steps": [{"color": "green", "value": null}, {"color": "red", "value": 1}]}}, "overrides": []},
          "options": {"graphMode": "none"}
        },
        {
          "id": 3, "type": "stat", "title": "Nodes unreachable (seen in the last day)", "gridPos": {"x": 8, "y": 0, "w": 4, "h": 4},
          "datasource": {"type": "prometheus", "uid": "${source}"},
          "targets": [{"refId": "A", "expr": "count(present_over_time(muster_node_ready{node=~\"$node\"}[1d]) unless muster_node_ready) or vector(0)", "legendFormat": "Nodes unreachable (seen in the last day)", "instant": true}],
          "fieldConfig": {"defaults": {"thresholds": {"mode": "absolute", "steps": [{"color": "green", "value": null}, {"color": "red", "value": 1}]}}, "overrides": []},
          "options": {"graphMode": "none"}
        },
        {
          "id": 4, "type": "stat", "title": "etcd voters with a leader", "gridPos": {"x": 12, "y": 0, "w": 4, "h": 4},
          "datasource": {"type": "prometheus", "uid": "${source}"},
          "targets": [{"refId": "A", "expr": "sum(muster_etcd_voter * muster_etcd_has_leader)", "legendFormat": "etcd voters with a leader", "instant": true}],
          "fieldConfig": {"defaults": {"thresholds": {"mode": "absolute", "steps": [{"color": "red", "value": null}, {"color": "green", "value": 1}]}}, "overrides": []},
          "options": {"graphMode": "none"}
        },
        {
          "id": 5, "type": "stat", "title": "Next k3s certificate expiry", "gridPos": {"x": 16, "y": 0, "w": 4, "h": 4},
          "datasource": {"type": "prometheus", "uid": "${source}"},
          "targets": [{"refId": "A", "expr": "min(muster_k3s_certificates_end_timestamp_seconds{node=~\"$node\"}) - time()", "legendFormat": "Next k3s certificate expiry", "instant": true}],
          "fieldConfig": {"defaults": {"unit": "s", "thresholds": {"mode": "absolute", "steps": [{"color": "red", "value": null}, {"color": "green", "value": 2592000}]}}, "overrides": []},
          "options": {"graphMode": "none"}
        },
        {
          "id": 6, "type": "stat", "title": "Provisioner backup", "gridPos": {"x": 20, "y": 0, "w": 4, "h": 4},
          "datasource": {"type": "prometheus", "uid": "${source}"},
          "targets": [{"refId": "A", "expr": "max(muster_provisioner_backup_current)", "legendFormat": "Provisioner backup", "instant": true}],
          "fieldConfig": {"defaults": {"mappings": [{"type": "value", "options": {"0": {"text": "old", "color": "red"}, "1": {"text": "current", "color": "green"}}}]}, "overrides": []},
          "options": {"graphMode": "none"}
        },
        {
          "id": 7, "type": "state-timeline", "title": "Ready", "gridPos": {"x": 0, "y": 4, "w": 12, "h": 7},
          "datasource": {"type": "prometheus", "uid": "${source}"},
          "targets": [{"refId": "A", "expr": "muster_node_ready{node=~\"$node\"}", "legendFormat": "{{node}}"}],
          "fieldConfig": {"defaults": {"color": {"mode": "fixed"}, "mappings": [{"type": "value", "options": {"0": {"text": "not ready", "color": "red"}, "1": {"text": "ready", "color": "green"}}}]}, "overrides": []},
          "options": {"showValue": "never"}
        },
        {
          "id": 8, "type": "state-timeline", "title": "API servers", "gridPos": {"x": 12, "y": 4, "w": 12, "h": 7},
          "datasource": {"type": "prometheus", "uid": "${source}"},
          "targets": [{"refId": "A", "expr": "muster_api_server_ready{node=~\"$node\"}", "legendFormat": "{{node}}"}],
          "fieldConfig": {"defaults": {"color": {"mode": "fixed"}, "mappings": [{"type": "value", "options": {"0": {"text": "not ready", "color": "red"}, "1": {"text": "ready", "color": "green"}}}]}, "overrides": []},
          "options": {"showValue": "never"}
        },
        {
          "id": 9, "type": "row", "title": "Machines", "gridPos": {"x": 0, "y": 11, "w": 24, "h": 1}
        },
        {
          "id": 10, "type": "timeseries", "title": "Available memory", "gridPos": {"x": 0, "y": 12, "w": 8, "h": 8},
          "datasource": {"type": "prometheus", "uid": "${source}"},
          "targets": [{"refId": "A", "expr": "muster_node_memory_available_bytes{node=~\"$node\"} / muster_node_memory_bytes{node=~\"$node\"}", "legendFormat": "{{node}}"}],
          "fieldConfig": {"defaults": {"unit": "percentunit"}, "overrides": []}
        },
        {
          "id": 11, "type": "timeseries", "title": "Free disk space", "gridPos": {"x": 8, "y": 12, "w": 8, "h": 8},
          "datasource": {"type": "prometheus", "uid": "${source}"},
          "targets": [{"refId": "A", "expr": "muster_node_data_free_bytes{node=~\"$node\"}", "legendFormat": "{{node}}"}],
          "fieldConfig": {"defaults": {"unit": "bytes"}, "overrides": []}
        },
        {
          "id": 12, "type": "timeseries", "title": "Uptime", "gridPos": {"x": 16, "y": 12, "w": 8, "h": 8},
          "datasource": {"type": "prometheus", "uid": "${source}"},
          "targets": [{"refId": "A", "expr": "muster_node_uptime_seconds{node=~\"$node\"}", "legendFormat": "{{node}}"}],
          "fieldConfig": {"defaults": {"unit": "s"}, "overrides": []}
        },
        {
          "id": 13, "type": "timeseries", "title": "k3s restarts since boot", "gridPos": {"x": 0, "y": 20, "w": 8, "h": 8},
          "datasource": {"type": "prometheus", "uid": "${source}"},
          "targets": [{"refId": "A", "expr": "muster_k3s_restarts_total{node=~\"$node\"}", "legendFormat": "{{node}}"}],
          "fieldConfig": {"defaults": {"unit": "none"}, "overrides": []}
        },
        {
          "id": 14, "type": "timeseries", "title": "Clock offset", "gridPos": {"x": 8, "y": 20, "w": 8, "h": 8},
          "datasource": {"type": "prometheus", "uid": "${source}"},
          "targets": [{"refId": "A", "expr": "muster_clock_offset_seconds{node=~\"$node\"}", "legendFormat": "{{node}}"}],
          "fieldConfig": {"defaults": {"unit": "s"}, "overrides": []}
        },
        {
          "id": 15, "type": "bargauge", "title": "Stages of the last boot, slowest node", "gridPos": {"x": 16, "y": 20, "w": 8, "h": 8},
          "datasource": {"type": "prometheus", "uid": "${source}"},
          "targets": [{"refId": "A", "expr": "max by (stage) (muster_boot_stage_seconds{node=~\"$node\"})", "legendFormat": "{{stage}}", "instant": true}],
          "fieldConfig": {"defaults": {"unit": "s", "color": {"mode": "fixed", "fixedColor": "blue"}}, "overrides": []},
          "options": {"orientation": "horizontal", "displayMode": "basic"}
        },
        {
          "id": 16, "type": "row", "title": "GPUs", "gridPos": {"x": 0, "y": 28, "w": 24, "h": 1}
        },
        {
          "id": 17, "type": "timeseries", "title": "Temperature", "gridPos": {"x": 0, "y": 29, "w": 8, "h": 8},
          "datasource": {"type": "prometheus", "uid": "${source}"},
          "targets": [{"refId": "A", "expr": "muster_gpu_temperature_celsius{node=~\"$node\"}", "legendFormat": "{{node}} {{gpu}}"}],
          "fieldConfig": {"defaults": {"unit": "celsius"}, "overrides": []}
        },
        {
          "id": 18, "type": "timeseries", "title": "Power", "gridPos": {"x": 8, "y": 29, "w": 8, "h": 8},
          "datasource": {"type": "prometheus", "uid": "${source}"},
          "targets": [{"refId": "A", "expr": "muster_gpu_power_watts{node=~\"$node\"}", "legendFormat": "{{node}} {{gpu}}"}],
          "fieldConfig": {"defaults": {"unit": "watt"}, "overrides": []}
        },
        {
          "id": 19, "type": "timeseries", "title": "Clock", "gridPos": {"x": 16, "y": 29, "w": 8, "h": 8},
          "datasource": {"type": "prometheus", "uid": "${source}"},
          "targets": [{"refId": "A", "expr": "muster_gpu_clock_hertz{node=~\"$node\"}", "legendFormat": "{{node}} {{gpu}}"}],
          "fieldConfig": {"defaults": {"unit": "hertz"}, "overrides": []}
        },
        {
          "id": 20, "type": "timeseries", "title": "Utilization", "gridPos": {"x": 0, "y": 37, "w": 12, "h": 8},
          "datasource": {"type": "prometheus", "uid": "${source}"},
          "targets": [{"refId": "A", "expr": "muster_gpu_busy_ratio{node=~\"$node\"}", "legendFormat": "{{node}} {{gpu}}"}],
          "fieldConfig": {"defaults": {"unit": "percentunit"}, "overrides": []}
        },
        {
          "id": 21, "type": "timeseries", "title": "Throttling", "gridPos": {"x": 12, "y": 37, "w": 12, "h": 8},
          "datasource": {"type": "prometheus", "uid": "${source}"},
          "targets": [{"refId": "A", "expr": "muster_gpu_slow{node=~\"$node\"}", "legendFormat": "{{node}} {{gpu}} {{reason}}"}],
          "fieldConfig": {"defaults": {"unit": "bool"}, "overrides": []}
        },
        {
          "id": 22, "type": "row", "title": "Disks and restarts", "gridPos": {"x": 0, "y": 45, "w": 24, "h": 1}
        },
        {
          "id": 23, "type": "timeseries", "title": "Rated life used", "gridPos": {"x": 0, "y": 46, "w": 8, "h": 8},
          "datasource": {"type": "prometheus", "uid": "${source}"},
          "targets": [{"refId": "A", "expr": "muster_disk_wear_ratio{node=~\"$node\"}", "legendFormat": "{{node}} {{disk}}"}],
          "fieldConfig": {"defaults": {"unit": "percentunit"}, "overrides": []}
        },
        {
          "id": 24, "type": "timeseries", "title": "Disk temperature", "gridPos": {"x": 8, "y": 46, "w": 8, "h": 8},
          "datasource": {"type": "prometheus", "uid": "${source}"},
          "targets": [{"refId": "A", "expr": "muster_disk_temperature_celsius{node=~\"$node\"}", "legendFormat": "{{node}} {{disk}}"}],
          "fieldConfig": {"defaults": {"unit": "celsius"}, "overrides": []}
        },
        {
          "id": 25, "type": "timeseries", "title": "Unclean restarts (7 days)", "gridPos": {"x": 16, "y": 46, "w": 8, "h": 8},
          "datasource": {"type": "prometheus", "uid": "${source}"},
          "targets": [{"refId": "A", "expr": "muster_node_unclean_restarts{node=~\"$node\"}", "legendFormat": "{{node}}"}],
          "fieldConfig": {"defaults": {"unit": "none"}, "overrides": []}
        }
      ]
    }
