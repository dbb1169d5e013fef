# runtimeclass-kata.yaml under the name that most manifests use. Muster creates it if it is missing, and never changes it.
apiVersion: node.k8s.io/v1
kind: RuntimeClass
metadata:
  name: kata
  labels:
    app.kubernetes.io/managed-by: muster
handler: kata-qemu-runtime-rs
overhead:
  podFixed:
    memory: 544Mi
    cpu: 250m
scheduling:
  nodeSelector:
    katacontainers.io/kata-runtime: "true"
