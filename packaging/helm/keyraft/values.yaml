# docs/reference/helm-chart.md explains each value.

# Required: the PUBLIC recovery key, as with --set-file recoveryKey=recovery.pem.
recoveryKey: ""
# Your Secret with join-secret, domain-secret, user-pin and so-pin. By default it has the name of the StatefulSet.
secretName: ""
replicas: 3
label: keyraft
# With true, `helm install` creates the group, once in this namespace. With false, the pods wait.
createGroup: null

image:
  repository: localhost/keyraft
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

storage:
  size: 4Gi
  className: ""

apply:
  # The text of a file for `keyraft apply`, as with --set-file apply.state=state.toml.
  state: ""
  prune: false
  secretName: ""

# Without claimName and upload, the chart creates a claim of this size, which outlives the release.
backup:
  enabled: true
  schedule: "17 2 * * *"
  keep: 30
  size: 4Gi
  claimName: ""
  upload: {}
  deadlineSeconds: 3600
  operatorSecret: ""

kmip:
  enabled: false
  serviceType: ClusterIP
  names: []

http:
  enabled: false
  serviceType: Headless
  names: []

members:
  antiAffinity: required
  updateStrategy: RollingUpdate
  listenAddress: 0.0.0.0
  logFormat: text
  resources:
    requests: {cpu: 100m, memory: 256Mi}
  env: []
  volumes: []
  volumeMounts: []

jobs:
  deadlineSeconds: 280
  operatorSecret: ""
  resources:
    requests: {cpu: 10m, memory: 64Mi}

pods:
  annotations: {}
  labels: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  securityContext:
    runAsNonRoot: true
    runAsUser: 7400
    runAsGroup: 7400
    fsGroup: 7400
    seccompProfile: {type: RuntimeDefault}

clusterDomain: cluster.local
