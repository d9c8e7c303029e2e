{{- $watched := include "quorate-operator.text" .Values.watchNamespace }}
{{- $kind := ternary "ClusterRole" "Role" (empty $watched) }}
{{- $name := printf "%s-%s" .Release.Namespace .Release.Name }}
{{- $account := include "quorate-operator.account" . }}
{{- if dig "create" true (.Values.serviceAccount | default dict) }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $account }}
  namespace: {{ quote .Release.Namespace }}
  {{- with (.Values.serviceAccount).annotations }}
  annotations: {{ toJson . }}
  {{- end }}
{{- end }}
---
# The operator cannot list Secrets, or delete a claim, a Secret or a StatefulSet.
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}
metadata:
  name: {{ $name }}
  {{- with $watched }}
  namespace: {{ quote . }}
  {{- end }}
rules:
  - { apiGroups: [quorate.dev], resources: [quorateclusters], verbs: [get, list, watch] }
  - { apiGroups: [quorate.dev], resources: [quorateclusters/status], verbs: [update] }
  - { apiGroups: [''], resources: [configmaps, secrets, services], verbs: [get, create, update] }
  - { apiGroups: [''], resources: [persistentvolumeclaims], verbs: [list, create, update] }
  # It creates pods only in dry runs, which find a mistake before a rollout begins.
  - { apiGroups: [''], resources: [pods], verbs: [list, create, delete] }
  - { apiGroups: [apps], resources: [statefulsets], verbs: [get, create, update] }
  - { apiGroups: [apps], resources: [deployments], verbs: [get, create, update, delete] }
  - { apiGroups: [policy], resources: [poddisruptionbudgets], verbs: [get, create, update] }
  - { apiGroups: [batch], resources: [cronjobs], verbs: [get, create, update, delete] }
  - { apiGroups: [events.k8s.io], resources: [events], verbs: [create, patch] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata:
  name: {{ $name }}
  {{- with $watched }}
  namespace: {{ quote . }}
  {{- end }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: {{ $kind }}, name: {{ $name }} }
subjects:
  - { kind: ServiceAccount, name: {{ $account }}, namespace: {{ quote .Release.Namespace }} }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-lease
  namespace: {{ $watched | default .Release.Namespace | quote }}
rules:
  # RBAC cannot restrict `create` to a name.
  - { apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create] }
  - { apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [quorate-operator], verbs: [get, update] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-lease
  namespace: {{ $watched | default .Release.Namespace | quote }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-lease }
subjects:
  - { kind: ServiceAccount, name: {{ $account }}, namespace: {{ quote .Release.Namespace }} }
