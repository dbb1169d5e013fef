---
- name: Deploy the sandbox images of images/sandbox/lock.json
  hosts: "{{ sandbox_images_hosts | default('muster') }}"
  # One node after the other: the first tries the images for all, and a failure stops the run.
  serial: 1
  gather_facts: false
  # ansible-pull would run everything here, not on the nodes.
  connection: ssh
  roles:
    - role: sandbox_images

# The images reach all other nodes first.
- name: Report skipped nodes that are powered on
  hosts: "{{ sandbox_images_hosts | default('muster') }}"
  gather_facts: false
  tasks:
    - name: Fail if SSH to the node failed
      ansible.builtin.fail:
        msg: "{{ inventory_hostname }} was skipped because SSH failed: {{ sandbox_images_present.msg }}"
      when:
        - sandbox_images_present.unreachable | default(false)
        - sandbox_images_present.msg is not search('connect to host|timed out|resolve hostname')
