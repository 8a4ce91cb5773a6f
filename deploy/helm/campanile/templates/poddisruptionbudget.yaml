apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "campanile.name" . }}
  labels: {{ include "campanile.labels" . }}
spec:
  maxUnavailable: 1
  {{- if semverCompare ">=1.27-0" .Capabilities.KubeVersion.Version }}
  unhealthyPodEvictionPolicy: {{ .Values.unhealthyPodEvictionPolicy | default "AlwaysAllow" }}
  {{- end }}
  selector:
    matchLabels: {{ include "campanile.labels" . }}
