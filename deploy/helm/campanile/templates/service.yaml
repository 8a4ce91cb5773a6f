apiVersion: v1
kind: Service
metadata:
  name: {{ include "campanile.name" . }}
  labels: {{ include "campanile.labels" . }}
spec:
  clusterIP: None
  # A node is not ready until it has found its peers.
  publishNotReadyAddresses: true
  selector: {{ include "campanile.labels" . }}
  ports:
    - {name: api, port: 7701}
    - {name: peer, port: 7801}
