apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}
  namespace: {{ quote .Release.Namespace }}
spec:
  # During an update, a Lease keeps the new pod from acting until the old one has stopped.
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate-operator
      app.kubernetes.io/instance: {{ .Release.Name | quote }}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: quorate-operator
        app.kubernetes.io/instance: {{ .Release.Name | quote }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      serviceAccountName: {{ include "quorate-operator.account" . }}
      {{- range $field := list "imagePullSecrets" "tolerations" "affinity" "topologySpreadConstraints" "priorityClassName" "dnsPolicy" "dnsConfig" }}
      {{- with index $.Values $field }}
      {{ $field }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{ include "quorate-operator.fields" . }}
      {{- end }}
      {{- /* The image names its user, so a platform may choose another. */}}
      {{- $pod := dict "runAsNonRoot" true "seccompProfile" (dict "type" "RuntimeDefault") }}
      securityContext: {{ mergeOverwrite $pod (.Values.podSecurityContext | default dict) | include "quorate-operator.fields" }}
      containers:
        - name: operator
          image: {{ .Values.image.repository }}:{{ include "quorate-operator.text" .Values.image.tag | default .Chart.AppVersion }}
          env:
            - { name: POD_UID, valueFrom: { fieldRef: { fieldPath: metadata.uid } } }
            - { name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
          args:
            - run
            - --identity=$(POD_UID)
            - --health-listen=$(POD_IP):8080
            - --node-image-repository={{ .Values.nodeImage.repository }}
            {{- if ne (.Values.userIds | default "auto") "auto" }}
            - --user-ids={{ .Values.userIds }}
            {{- end }}
            {{- with include "quorate-operator.text" .Values.watchNamespace }}
            - --namespace={{ . }}
            {{- end }}
          livenessProbe:
            httpGet: { path: /livez, port: 8080 }
            timeoutSeconds: 5
          resources: {{ toJson .Values.resources }}
          {{- $container := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) }}
          securityContext: {{ mergeOverwrite $container (.Values.securityContext | default dict) | include "quorate-operator.fields" }}
{{- $user := mergeOverwrite (deepCopy $pod) (include "quorate-operator.fields" $container | fromJson) }}
{{- if and $user.runAsNonRoot (eq (toString $user.runAsUser) "0") }}
{{- fail "runAsUser is 0; use another user, or set runAsNonRoot to false" }}
{{- end }}
{{- range $kind, $quantities := .Values.resources }}
{{- if hasSuffix "m" (toString ($quantities).memory) }}
{{- fail (printf "resources.%s.memory is %s, in thousandths of a byte; use a quantity like 256Mi" $kind $quantities.memory) }}
{{- end }}
{{- end }}
