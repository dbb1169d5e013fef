---
- name: Check that there is a webhook for the alerts
  ansible.builtin.assert:
    that: (alerting_slack_webhook ~ alerting_discord_webhook) | length > 0
    fail_msg: Set alerting_slack_webhook or alerting_discord_webhook. Without one no alert is sent.
    quiet: true

- name: Check that the manifests exist
  ansible.builtin.assert:
    that: (alerting_manifests ~ '/kustomization.yaml') is file
    fail_msg: >-
      There is no kustomization.yaml in {{ alerting_manifests }}. Run this in a checkout of Muster,
      or set alerting_manifests to its directory images/addons/alerting.
    quiet: true

- name: Apply vmalert, Alertmanager and the rules
  muster.cluster.kubectl_apply:
    kustomize: "{{ alerting_manifests }}"
    overlay:
      namespace: alerting
      configMapGenerator: "{{ alerting_address if alerting_victoria_metrics else omit }}"
      patches: "{{ [{'patch': alerting_policy | to_json}] if alerting_senders else omit }}"
  vars:
    alerting_policy:
      apiVersion: networking.k8s.io/v1
      kind: NetworkPolicy
      metadata: {name: alertmanager-ingress, namespace: alerting}
      spec:
        ingress:
          - from: "{{ [{'podSelector': {} }] + alerting_senders }}"
    alerting_address:
      - name: victoria-metrics
        behavior: merge
        literals: ["url={{ alerting_victoria_metrics }}"]

- name: Store the webhook URLs
  muster.cluster.kubectl_apply:
    definition:
      apiVersion: v1
      kind: Secret
      metadata: {name: alerting-webhooks, namespace: alerting}
      data:
        slack: "{{ alerting_slack_webhook | b64encode if alerting_slack_webhook else omit }}"
        discord: "{{ alerting_discord_webhook | b64encode if alerting_discord_webhook else omit }}"
        heartbeat: "{{ alerting_heartbeat_webhook | b64encode if alerting_heartbeat_webhook else omit }}"
  no_log: true

- name: Wait for the pods (if this fails, see `kubectl -n alerting describe pods`)
  ansible.builtin.command: kubectl rollout status deployment/{{ item }} --namespace alerting --timeout 5m
  loop: [vmalert, alertmanager]
  changed_when: false
  when: not ansible_check_mode
