{{- /* The name of the operator's service account. `helm upgrade --reuse-values` leaves new values unset. */}}
{{- define "quorate-operator.account" }}
{{- (.Values.serviceAccount).name | default .Release.Name | quote }}
{{- end }}
