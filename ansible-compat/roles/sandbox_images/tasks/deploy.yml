---
# One image on one node. Pods ask for the local name sandbox_images_deployed, which moves to the new image only when
# the node's current pods are ready with it. So a run that is interrupted leaves the old image for every new pod.

- name: Refuse an image that already failed on this node
  ansible.builtin.fail:
    msg: >-
      {{ sandbox_images_new }} already failed on {{ inventory_hostname }}, so the old image is kept.
      Push a fixed image, or run this to retry the same one in the next run:
      {{ sandbox_images_ctr }} images label {{ sandbox_images_new }} muster.failed=
  when: sandbox_images_present.stdout is search('(?m)^' ~ sandbox_images_new ~ ' .*muster[.]failed=yes')

- name: Show what would be deployed
  ansible.builtin.debug:
    msg: "{{ sandbox_images_new }}"
  changed_when: true
  when: ansible_check_mode

- name: Deploy {{ item.key }}
  when: not ansible_check_mode
  block:
    - name: Pull the image
      ansible.builtin.command: "{{ sandbox_images_pull }} {{ sandbox_images_new }}"
      changed_when: true

    - name: Restart the node's pods with it
      ansible.builtin.script:
        cmd: >-
          pods.py {{ sandbox_images_node }} {{ sandbox_images_deployed }} {{ sandbox_images_new }}
          {{ sandbox_images_timeout }} {{ sandbox_images_steady }} {{ sandbox_images_kubectl }}
        executable: python3
      delegate_to: "{{ sandbox_images_kubectl_host }}"
      register: sandbox_images_pods
      changed_when: true
      failed_when: false

    - name: Mark the image as failed
      ansible.builtin.command: "{{ sandbox_images_ctr }} images label {{ sandbox_images_new }} muster.failed=yes"
      changed_when: true
      when: sandbox_images_pods.rc == 3

    - name: Stop the rollout
      ansible.builtin.fail:
        msg: "{{ sandbox_images_new }} on {{ inventory_hostname }}: {{ sandbox_images_pods.stdout | trim }}"
      when: sandbox_images_pods.rc != 0

    - name: Use the image for new pods
      ansible.builtin.command: "{{ sandbox_images_ctr }} images tag --force {{ sandbox_images_new }} {{ sandbox_images_deployed }}"
      changed_when: true

    # Kubelet deletes images that no pod uses when the disk gets full, and nobody could pull a local name again.
    - name: Protect the image from kubelet's garbage collection
      ansible.builtin.command: "{{ sandbox_images_ctr }} images label {{ sandbox_images_deployed }} io.cri-containerd.pinned=pinned"
      changed_when: true
