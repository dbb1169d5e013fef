---
- name: Check that the play runs on one node at a time
  ansible.builtin.assert:
    that: ansible_play_batch | length == 1
    fail_msg: "Add `serial: 1` to the play. Otherwise a broken image reaches all nodes at once."
    quiet: true

- name: Report that there is nothing to deploy
  ansible.builtin.debug:
    msg: "Nothing to deploy: {{ sandbox_images_lock | realpath }} names no image."
  when: not sandbox_images_locked

# `raw` sends nothing to ssh's input. With other modules, Ansible can report a broken pipe instead of ssh's reason.
- name: List the node's images
  ansible.builtin.raw: "{{ sandbox_images_ctr }} images list"
  register: sandbox_images_present
  changed_when: false
  check_mode: false
  ignore_unreachable: true
  when: sandbox_images_locked | length > 0

- name: Skip an unreachable node
  ansible.builtin.meta: end_host
  when: sandbox_images_present.unreachable | default(false)

- name: Deploy the missing images
  ansible.builtin.include_tasks: deploy.yml
  loop: "{{ sandbox_images_locked | dict2items }}"
  loop_control:
    label: "{{ item.key }}"
  vars:
    sandbox_images_new: "{{ item.value.image }}@{{ item.value.digest }}"
    sandbox_images_deployed: localhost/sandbox/{{ item.key }}:deployed
  when: not sandbox_images_present.stdout is search('(?m)^' ~ sandbox_images_deployed ~ ' .* ' ~ item.value.digest ~ ' ')
