# A CNI plugin for three nodes. The one with the address 10.77.0.N gives its pods 10.42.N.0/24.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: bridge-cni, namespace: kube-system}
spec:
  selector: {matchLabels: {app: bridge-cni}}
  template:
    metadata: {labels: {app: bridge-cni}}
    spec:
      hostNetwork: true
      tolerations: [{operator: Exists}]
      volumes: [{name: run, hostPath: {path: /run/k3s/standin}}]
      containers:
        - name: cni
          image: muster.test/busybox:1
          securityContext: {capabilities: {add: [NET_ADMIN]}}
          env: [{name: IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}]
          volumeMounts: [{name: run, mountPath: /host}]
          command:
            - sh
            - -ec
            - |
              for n in 11 12 13; do [ $IP = 10.77.0.$n ] || ip route replace 10.42.$n.0/24 via 10.77.0.$n; done
              mkdir -p /host/cni
              sed "s|{{[^}]*}}|10.42.${IP##*.}.0/24|" /host/cni.template >/host/own.conflist
              cp /host/own.conflist /host/cni/
              trap exit TERM
              sleep inf & wait
