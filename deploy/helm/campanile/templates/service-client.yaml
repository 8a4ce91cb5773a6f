{{- $service := .Values.clientService | default dict }}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "campanile.name" . }}-client
  labels: {{ include "campanile.labels" . }}
  annotations: {{ $service.annotations | default dict | toJson }}
spec:
  type: {{ $service.type | default "ClusterIP" }}
  selector: {{ include "campanile.labels" . }}
  ports:
    - {name: api, port: 7701}
