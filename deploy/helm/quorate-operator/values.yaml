# docs/operations/kubernetes.md has the steps.

image:
  repository: quorate-operator
  # The default is the chart's appVersion.
  tag: ''
imagePullSecrets: []

nodeImage:
  # A cluster's version is the tag.
  repository: quorate

# If set, the operator manages only this namespace, and has no rights in any other.
watchNamespace: ''

resources:
  requests: { cpu: 10m, memory: 64Mi }
  limits: { memory: 256Mi }

# The alert rules, and a PodMonitor that scrapes the nodes. Both need the Prometheus operator.
prometheusRule:
  enabled: false
  # The labels by which your Prometheus selects them.
  labels: {}
