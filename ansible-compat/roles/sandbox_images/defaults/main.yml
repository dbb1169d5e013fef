---
# What to deploy. Defaults to the one in the checkout that contains this role.
sandbox_images_lock: "{{ role_path }}/../../../images/sandbox/lock.json"

# The node's name in Kubernetes.
sandbox_images_node: "{{ inventory_hostname }}"

# Pods whose container does not become ready in this time get the old image back.
sandbox_images_timeout: 300
# A container that stays ready for so long without a restart works.
sandbox_images_steady: 10

# Where kubectl runs, and how. By default on the first server that is ready.
sandbox_images_kubectl_host: >-
  {{ (groups['server'] | mandatory('no group server: set sandbox_images_kubectl_host')
  | select('in', groups.state_ready | default([])) | list + groups['server']) | first }}
sandbox_images_kubectl: k3s kubectl

# Commands on each node. Leave out `k3s` for a plain containerd. Without a timeout, ctr waits for ever if that is down.
sandbox_images_pull: k3s crictl pull
sandbox_images_ctr: k3s ctr --connect-timeout 10s --namespace k8s.io

# The rest is for the timer, tasks_from: timer.
# The repository with lock.json, by default where this checkout comes from, and the inventory of the nodes.
sandbox_images_repository: "{{ lookup('ansible.builtin.pipe', 'git -C ' ~ role_path ~ ' remote get-url origin') }}"
sandbox_images_inventory: ansible-compat/inventory/muster
# Whose SSH key opens the nodes and the repository: by default who runs Ansible, also behind sudo.
sandbox_images_user: "{{ lookup('ansible.builtin.env', 'SUDO_USER') | default(lookup('ansible.builtin.env', 'USER'), true) }}"
# A Slack or Discord webhook for failure notifications.
sandbox_images_webhook: ""
