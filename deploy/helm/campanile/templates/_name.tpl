{{- define "campanile.name" -}}
{{ .Values.fullnameOverride | default .Release.Name }}
{{- end }}
