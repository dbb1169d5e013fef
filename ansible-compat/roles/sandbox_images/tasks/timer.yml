---
# Installs a timer on one host. It pulls the repository and runs the playbook sandbox_images.

- name: Install the ansible-pull wrapper
  ansible.builtin.copy:
    src: sandbox-images
    dest: /usr/local/bin/sandbox-images
    mode: "0755"

- name: Store the webhook URL
  ansible.builtin.copy:
    content: |
      WEBHOOK={{ sandbox_images_webhook }}
    dest: /etc/sandbox-images.env
    mode: "0600"
  no_log: true

- name: Write the systemd units
  ansible.builtin.template:
    src: "{{ item }}.j2"
    dest: /etc/systemd/system/{{ item }}
    mode: "0644"
  loop: [sandbox-images.service, sandbox-images.timer]
  register: sandbox_images_units

- name: Start the timer
  ansible.builtin.systemd_service:
    name: sandbox-images.timer
    enabled: true
    state: started
    daemon_reload: "{{ sandbox_images_units is changed }}"
  # In check mode there may be no such unit yet.
  when: not (ansible_check_mode and sandbox_images_units is changed)
