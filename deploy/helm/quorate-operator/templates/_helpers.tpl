{{- /* The name of the operator's service account. `helm upgrade --reuse-values` leaves new values unset. */}}
{{- define "quorate-operator.account" }}
{{- (.Values.serviceAccount).name | default .Release.Name | quote }}
{{- end }}

{{- /* A value as text. Helm reads a number in a file as a float, and would print 1234567 as 1.234567e+06. */}}
{{- define "quorate-operator.text" }}
{{- if kindIs "float64" . }}{{ int64 . }}{{ else if not (kindIs "invalid" .) }}{{ . }}{{ end }}
{{- end }}

{{- /* A map as JSON, without the fields that are null. */}}
{{- define "quorate-operator.fields" }}
{{- $set := dict }}
{{- range $key, $value := . }}
{{- if not (kindIs "invalid" $value) }}{{ $_ := set $set $key $value }}{{ end }}
{{- end }}
{{- toJson $set }}
{{- end }}
