{{- define "campanile.labels" -}}
{app.kubernetes.io/name: campanile, app.kubernetes.io/instance: {{ quote .Release.Name }}}
{{- end }}
