{{- /* The instance is the name of the objects, so that two subcharts of one release select different pods. */}}
{{- define "campanile.labels" -}}
{app.kubernetes.io/name: campanile, app.kubernetes.io/instance: {{ include "campanile.name" . | quote }}}
{{- end }}
