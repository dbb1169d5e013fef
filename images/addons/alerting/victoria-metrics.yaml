# The VictoriaMetrics of `muster alerts enable`, which also creates the ConfigMap `scrape` from scrape.yaml.
# Not part of `kubectl apply -k`.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: victoria-metrics
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: alerting-victoria-metrics
rules:
  - {apiGroups: [""], resources: [nodes, pods, services], verbs: [list, watch]}
  - {apiGroups: [""], resources: [nodes/metrics], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: alerting-victoria-metrics
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: alerting-victoria-metrics}
subjects:
  - {kind: ServiceAccount, name: victoria-metrics, namespace: alerting}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: victoria-metrics
spec:
  replicas: 1
  selector:
    matchLabels: {app: victoria-metrics}
  template:
    metadata:
      labels: {app: victoria-metrics}
    spec:
      serviceAccountName: victoria-metrics
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        fsGroup: 65534
        seccompProfile: {type: RuntimeDefault}
      # As for vmalert: away from a dead node within a minute.
      tolerations:
        - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
      containers:
        - name: victoria-metrics
          image: docker.io/victoriametrics/victoria-metrics:v1.150.0@sha256:54467c7764a3e6579199af1914bb779f01ce32265cd552eb5ae0d4f8a2b80a97
          args:
            - -storageDataPath=/storage
            # The rules look back seven days.
            - -retentionPeriod=8d
            - -promscrape.config=/scrape/scrape.yaml
            # A server's kubelet includes the API server's metrics, which grow with each CRD. The default is 16 MiB.
            - -promscrape.maxScrapeSize=128MiB
            # OpenSandbox pushes its metrics, and the rules need them under these names.
            - -opentelemetry.usePrometheusNaming
          ports:
            - {name: http, containerPort: 8428}
          readinessProbe:
            httpGet: {path: /health, port: http}
          resources:
            requests: {cpu: 50m, memory: 128Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: scrape, mountPath: /scrape}
            - {name: storage, mountPath: /storage}
      volumes:
        - name: scrape
          configMap: {name: scrape}
        # The history is lost when the pod moves. A local volume would stop all alerts while its node is dead.
        - name: storage
          emptyDir: {}
---
apiVersion: v1
kind: Service
metadata:
  name: victoria-metrics
spec:
  selector: {app: victoria-metrics}
  ports:
    - {name: http, port: 8428, targetPort: http}
