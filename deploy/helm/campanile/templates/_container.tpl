{{- /* What the node's container and the restore container share, so that both see the same settings and files. */}}
{{- define "campanile.container" -}}
{{- $repository := required "set image.repository to an image built from deploy/Dockerfile" .Values.image.repository -}}
{{- $tag := .Values.image.tag | default .Chart.AppVersion -}}
{{- /* Helm reads the numbers of a values file as floats. */ -}}
{{- if kindIs "float64" $tag -}}
{{- if or (ne $tag (floor $tag)) (ge $tag 1e15) -}}
{{- fail "put image.tag in quotes: as a number, it may have lost digits" -}}
{{- end -}}
{{- $tag = int64 $tag -}}
{{- end -}}
image: {{ $repository }}:{{ $tag }}
{{- with .Values.image.pullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
env:
  - name: POD_NAME
    valueFrom: {fieldRef: {fieldPath: metadata.name}}
  {{- range .Values.env }}
  - {{ toJson . }}
  {{- end }}
envFrom: {{ toJson .Values.envFrom }}
resources: {{ toJson .Values.resources }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
volumeMounts:
  - {name: data, mountPath: /var/lib/campanile}
  - {name: tmp, mountPath: /tmp}
  - {name: config, mountPath: /etc/campanile/config, readOnly: true}
  {{- if .Values.keysSecret }}
  - {name: keys, mountPath: /etc/campanile/keys, readOnly: true}
  {{- end }}
  {{- range .Values.extraVolumeMounts }}
  - {{ toJson . }}
  {{- end }}
{{- end }}
