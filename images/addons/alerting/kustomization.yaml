# Alerts for k3s: vmalert asks an existing VictoriaMetrics, Alertmanager writes to Slack or Discord.
# docs/alerting.md says how to install it and what each alert means.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: alerting
resources:
  - namespace.yaml
  - vmalert.yaml
  - alertmanager.yaml
  - network-policy.yaml
  - dashboard.yaml
configMapGenerator:
  - name: victoria-metrics
    literals:
      # The address of your VictoriaMetrics. This one is what VictoriaMetrics' own guide for Kubernetes installs.
      - url=http://vmsingle-victoria-metrics-single-server.default:8428
  - name: rules
    files:
      - rules/adr-005.yaml
      - rules/hardware.yaml
      - rules/muster.yaml
      - rules/names.yaml
      - rules/watch.yaml
  - name: notify
    files:
      - notify.yaml
