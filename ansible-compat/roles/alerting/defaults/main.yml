---
# Where alerts are sent: at least one of the first two.
alerting_slack_webhook: ""
alerting_discord_webhook: ""
# Called every five minutes as long as alerting works, such as a check of healthchecks.io.
alerting_heartbeat_webhook: ""

# The URL of your VictoriaMetrics, as seen from inside the cluster. Empty: as in the manifests.
alerting_victoria_metrics: ""

# Who else may reach Alertmanager, such as {namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: shop}}}.
alerting_senders: []

# The manifests are not part of the collection, but of Muster's source code. By default you are in a checkout of it.
alerting_manifests: "{{ lookup('ansible.builtin.env', 'PWD') }}/images/addons/alerting"
