# Pods can ask for `nvidia.com/gpu` where this runs: on nodes whose agent has found a GPU that containers can use. Muster
# puts the label on them. The RuntimeClass `nvidia` comes with k3s.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: nvidia-device-plugin
  namespace: kube-system
  labels:
    app.kubernetes.io/managed-by: muster
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: nvidia-device-plugin
  template:
    metadata:
      labels:
        app.kubernetes.io/name: nvidia-device-plugin
    spec:
      runtimeClassName: nvidia
      priorityClassName: system-node-critical
      nodeSelector:
        nvidia.com/gpu.present: "true"
      # A node with any taint must still offer its GPU to the pods that tolerate that taint.
      tolerations:
        - operator: Exists
      containers:
        - name: nvidia-device-plugin
          # A DGX Spark needs 0.17.4 or later: its GPU has no memory of its own.
          image: nvcr.io/nvidia/k8s-device-plugin:v0.20.1
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop: ["ALL"]
          volumeMounts:
            - name: device-plugins
              mountPath: /var/lib/kubelet/device-plugins
      volumes:
        - name: device-plugins
          hostPath:
            path: /var/lib/kubelet/device-plugins
            type: Directory
