---
azure_autostart_resource_group: sharpi-compute-staging
azure_autostart_machines: [vm-sandbox-1, vm-sandbox-2]

# Weekdays at this time. Azure stops the machines at the second time; nothing starts them after it.
azure_autostart_time: "08:00"
azure_autostart_shutdown_time: "20:00"
azure_autostart_time_zone: America/Sao_Paulo

# A Slack or Discord webhook for failure notifications.
azure_autostart_webhook: ""

# Whose `az login` is used: by default who runs Ansible, also behind sudo.
azure_autostart_user: "{{ ansible_facts.env.SUDO_USER | default(ansible_facts.user_id) }}"

# timer (systemd) or cron.
azure_autostart_scheduler: timer
