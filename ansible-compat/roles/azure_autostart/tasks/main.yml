---
- name: Check the times
  ansible.builtin.assert:
    that:
      - azure_autostart_time is match('([01][0-9]|2[0-3]):[0-5][0-9]$')
      - azure_autostart_shutdown_time is match('([01][0-9]|2[0-3]):[0-5][0-9]$')
    fail_msg: Times must be quoted and have the form HH:MM, such as "08:00".
    quiet: true

- name: Install azure-autostart
  ansible.builtin.copy:
    src: azure-autostart
    dest: /usr/local/bin/azure-autostart
    mode: "0755"

- name: Write its settings
  ansible.builtin.copy:
    content: "{{ azure_autostart_settings | to_nice_json }}\n"
    dest: /etc/azure-autostart.json
    owner: "{{ azure_autostart_user }}"
    mode: "0600"
  vars:
    azure_autostart_settings:
      resource_group: "{{ azure_autostart_resource_group }}"
      machines: "{{ azure_autostart_machines }}"
      start: "{{ azure_autostart_time }}"
      end: "{{ azure_autostart_shutdown_time }}"
      time_zone: "{{ azure_autostart_time_zone }}"
      webhook: "{{ azure_autostart_webhook }}"
  no_log: true

- name: Schedule it with systemd or cron
  ansible.builtin.include_tasks: "{{ azure_autostart_scheduler }}.yml"
