---
argument_specs:
  main:
    short_description: Sends alerts from k3s to Slack or Discord with vmalert and Alertmanager
    options:
      alerting_slack_webhook:
        description: URL of a Slack incoming webhook. Required unless a Discord webhook is set.
        type: str
      alerting_discord_webhook:
        description: URL of a Discord webhook. Required unless a Slack webhook is set.
        type: str
      alerting_heartbeat_webhook:
        description: A heartbeat URL that is called every five minutes while alerting works.
        type: str
      alerting_victoria_metrics:
        description: The URL of your VictoriaMetrics, as seen from inside the cluster.
        type: str
      alerting_senders:
        description: Who else may reach Alertmanager, as peers of a NetworkPolicy.
        type: list
        elements: dict
      alerting_manifests:
        description: The directory images/addons/alerting in Muster's source tree.
        type: path
