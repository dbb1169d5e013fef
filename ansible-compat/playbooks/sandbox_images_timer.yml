---
- name: Deploy the sandbox images periodically from this host
  hosts: localhost
  connection: local
  become: true
  gather_facts: false
  tasks:
    - name: Install the timer
      ansible.builtin.include_role:
        name: sandbox_images
        tasks_from: timer
