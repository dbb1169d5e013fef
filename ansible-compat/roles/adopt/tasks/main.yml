---
# What a machine answers can contain facts, which override the defaults of a role but not set_fact. So a compromised
# machine cannot choose which files and programs of this host are used.
- name: Pin the variables that refer to the control node
  ansible.builtin.set_fact:
    adopt_name: "{{ adopt_name }}"
    adopt_programs: "{{ adopt_programs }}"
    adopt_trust: "{{ adopt_trust }}"
    adopt_muster: "{{ adopt_muster }}"

- name: Detect the architecture
  ansible.builtin.command: uname -m
  register: adopt_architecture
  changed_when: false
  check_mode: false

# It becomes part of a path on this host.
- name: Check that there is an agent for it
  ansible.builtin.assert:
    that: adopt_architecture.stdout in ['x86_64', 'aarch64']
    fail_msg: "There is no agent for the architecture that {{ inventory_hostname }} reports. Muster runs on x86_64 and aarch64."
    quiet: true

- name: Run the agent from a temporary directory
  block:
    - name: Create the temporary directory
      ansible.builtin.tempfile:
        state: directory
        # /tmp may allow no programs.
        path: /var/lib
        suffix: .muster
      register: adopt_folder
      changed_when: false
      check_mode: false

    - name: Copy the agent and the trust file
      ansible.builtin.copy:
        src: "{{ item.from }}"
        dest: "{{ adopt_folder.path }}/{{ item.to }}"
        mode: "0700"
      loop:
        - {from: "{{ adopt_programs }}/muster-agent-{{ adopt_architecture.stdout }}", to: muster-agent}
        - {from: "{{ adopt_trust }}", to: trust}
      changed_when: false
      check_mode: false

    # Its messages say what it changes. In check mode it only shows its plan.
    - name: Adopt the machine
      ansible.builtin.command:
        argv: "{{ adopt_call + (['--provisioner', adopt_provisioner] if adopt_provisioner else []) }}"
      vars:
        adopt_call:
          - "{{ adopt_folder.path }}/muster-agent"
          - adopt
          - --trust
          - "{{ adopt_folder.path }}/trust"
          - "{{ '--plan' if ansible_check_mode else '--yes' }}"
      # A new agent may restart k3s on a worker.
      throttle: 1
      register: adopt_done
      changed_when: adopt_done.stderr is not search('Nothing had to be changed')
      check_mode: false
  always:
    - name: Remove the temporary directory
      ansible.builtin.file:
        path: "{{ adopt_folder.path }}"
        state: absent
      when: adopt_folder.path is defined
      changed_when: false
      check_mode: false

# The key came over SSH, so nobody has to compare it. The machine needs some seconds until it has asked.
- name: Admit the machine's key
  ansible.builtin.command:
    argv: ["{{ adopt_muster }}", node, approve, "{{ adopt_name }}", "{{ adopt_done.stdout | trim }}"]
  delegate_to: localhost
  become: false
  register: adopt_admitted
  until: adopt_admitted.rc == 0
  retries: 24
  delay: 5
  changed_when: false
  when: not ansible_check_mode
