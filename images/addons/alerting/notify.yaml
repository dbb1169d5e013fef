# Who hears of which alert. The addresses come from the Secret `alerting-webhooks`, one key per file below.
# Delete the `slack_configs` or `discord_configs` that you do not use: while one fails, messages repeat resolved alerts.
route:
  receiver: chat
  group_by: [alertname]
  routes:
    # Known and harmless: visible in Alertmanager, sent to nobody.
    - matchers: [alertname="KataDeployRestarting"]
      receiver: nobody
    - matchers: [alertname="Watchdog"]
      receiver: heartbeat
      repeat_interval: 5m
    # The message of `muster alerts test`.
    - matchers: [alertname="MusterTest"]
      receiver: test
      group_by: [run]
      group_wait: 0s

inhibit_rules:
  # A dead node is one message, not three.
  - source_matchers: [alertname="NodeNotReady"]
    target_matchers: [alertname=~"MusterNodeNotReady|MusterAgentSilent"]
    equal: [node]
  - source_matchers: [alertname="MusterNodeSick"]
    target_matchers: [alertname="MusterNodeNotReady"]
    equal: [node]

receivers:
  - name: nobody
  - name: heartbeat
    webhook_configs:
      - url_file: /etc/webhooks/heartbeat
        # The end of the Watchdog means that monitoring is dead. It must not count as a sign of life.
        send_resolved: false
  - name: test
    slack_configs:
      - {api_url_file: /etc/webhooks/slack, title: TEST, title_link: '', fallback: TEST, text: &test "Alertmanager posts the cluster's alerts here"}
    discord_configs:
      - {webhook_url_file: /etc/webhooks/discord, send_resolved: false, title: TEST, message: *test}
  - name: chat
    slack_configs:
      - api_url_file: /etc/webhooks/slack
        send_resolved: true
        title: &title '{{ if eq .Status "firing" }}{{ .CommonLabels.severity | reReplaceAll `[^\w-]` " " }}{{ else }}resolved{{ end }}: {{ .CommonLabels.alertname | reReplaceAll `[^\w-]` " " }}'
        title_link: ''
        fallback: *title
        # Machines and pods choose labels, and whoever reaches Alertmanager all fields. None may mention or link anything.
        text: &text |-
          {{ define "clean" }}{{ . | reReplaceAll `[<>@\[\]\\]|:/+|[^ -~]` " " | reReplaceAll `\.(\pL)` "[.]$1" }}{{ end -}}
          {{ range .Alerts.Firing }}{{ template "clean" .Annotations.summary }}
          {{ end }}{{ range .Alerts.Resolved }}Resolved: {{ template "clean" .Annotations.summary }}
          {{ end }}{{ if eq .Status "firing" }}
          {{ template "clean" .CommonAnnotations.description }}
          What to do: {{ template "clean" .CommonAnnotations.runbook }}{{ end }}
    discord_configs:
      - webhook_url_file: /etc/webhooks/discord
        title: *title
        message: *text
