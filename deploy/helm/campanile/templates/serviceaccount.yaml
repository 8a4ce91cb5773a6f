{{- $account := .Values.serviceAccount | default dict }}
{{- if $account.create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $account.name | default (include "campanile.name" .) | quote }}
  labels: {{ include "campanile.labels" . }}
  annotations: {{ $account.annotations | default dict | toJson }}
{{- else if $account.annotations }}
  {{- fail "serviceAccount.annotations needs serviceAccount.create=true; annotate an existing account yourself" }}
{{- end }}
