# Sandboxed pods: `runtimeClassName: kata-qemu-runtime-rs`. The handler is the one of the containerd drop-in that the
# agent puts in place; only nodes with the sandbox label are asked. The overhead is upstream's 320Mi for QEMU, plus the
# 224Mi that Muster adds to each guest.
apiVersion: node.k8s.io/v1
kind: RuntimeClass
metadata:
  name: kata-qemu-runtime-rs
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
