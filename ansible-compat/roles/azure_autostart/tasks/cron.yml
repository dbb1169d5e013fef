---
- name: Check whether the timer exists
  ansible.builtin.stat:
    path: /etc/systemd/system/azure-autostart.timer
  register: azure_autostart_timer

- name: Stop the timer
  ansible.builtin.systemd_service:
    name: azure-autostart.timer
    enabled: false
    state: stopped
  when: azure_autostart_timer.stat.exists

# Cron has one time zone for all lines, the host's. So azure-autostart looks itself whether the start is due.
- name: Write the crontab line
  ansible.builtin.copy:
    content: |
      PATH=/usr/local/bin:/usr/bin:/bin
      */15 * * * * {{ azure_autostart_user }} azure-autostart
    dest: /etc/cron.d/azure-autostart
    mode: "0644"
