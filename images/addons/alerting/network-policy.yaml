# Alertmanager has no authentication. Whoever reaches it can post to the chat, and silence alerts.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: alertmanager-ingress
spec:
  podSelector:
    matchLabels: {app: alertmanager}
  policyTypes: [Ingress]
  ingress:
    - from:
        # The pods of this namespace.
        - podSelector: {}
