---
argument_specs:
  main:
    short_description: Starts virtual machines on Azure on weekday mornings, from a host of your own
    options:
      azure_autostart_resource_group:
        description: The machines' resource group.
        type: str
      azure_autostart_machines:
        description: The names of the machines. Each is started independently.
        type: list
        elements: str
      azure_autostart_time:
        description: When they start on weekdays, as "08:00".
        type: str
      azure_autostart_shutdown_time:
        description: When Azure stops them, as "20:00". A missed start is not retried after this time.
        type: str
      azure_autostart_time_zone:
        description: The time zone of both times, as in /usr/share/zoneinfo.
        type: str
      azure_autostart_webhook:
        description: A Slack or Discord webhook for failure notifications.
        type: str
      azure_autostart_user:
        description: The user who ran az login.
        type: str
      azure_autostart_scheduler:
        description: The scheduler that runs the script.
        type: str
        choices: [timer, cron]
