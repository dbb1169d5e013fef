---
- name: Adopt machines that keep their own OS
  hosts: "{{ adopt_hosts | default('all') }}"
  gather_facts: false
  become: true
  roles:
    - role: adopt
