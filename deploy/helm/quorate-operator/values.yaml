# docs/operations/kubernetes.md has the steps.

image:
  repository: quorate-operator
  # The default is the chart's appVersion.
  tag: ''
imagePullSecrets: []

nodeImage:
  # A cluster's version is the tag.
  repository: quorate

# If set, the operator manages only this namespace, and has no rights in any other. '' is all; null is refused.
watchNamespace: ''

# Who chooses the user and group of the pods of nodes and jobs: `fixed` (65532) or `platform`. With `auto`, OpenShift does.
userIds: auto

serviceAccount:
  create: true
  # The default is the name of the release.
  name: ''
  annotations: {}

# The operator's own pod. A QuorateCluster has the same fields for its pods.
resources:
  requests: { cpu: 10m, memory: 64Mi }
  limits: { memory: 256Mi }
podLabels: {}
podAnnotations: {}
# If your registry has the images of only one architecture, add kubernetes.io/arch here and in each QuorateCluster.
nodeSelector:
  kubernetes.io/os: linux
tolerations: []
affinity: {}
topologySpreadConstraints: []
priorityClassName: ''
# Both are merged into defaults that meet the restricted Pod Security Standard, and name no user.
podSecurityContext: {}
securityContext: {}
dnsPolicy: ClusterFirst
dnsConfig: {}

# The alert rules, and a PodMonitor that scrapes the nodes. Both need the Prometheus operator.
prometheusRule:
  enabled: false
  # The labels by which your Prometheus selects them.
  labels: {}
