apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "campanile.labels" . }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "campanile.labels" . }}
