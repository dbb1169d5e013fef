---
# kubectl runs on this host, with its current context.
- name: Send the cluster's alerts to Slack or Discord
  hosts: localhost
  connection: local
  gather_facts: false
  roles:
    - role: alerting
