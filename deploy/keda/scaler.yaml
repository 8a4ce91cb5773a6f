# Scales worker.yaml by the demand of the queue `shop`. See docs/guide/scaling.md.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: shop-worker
spec:
  scaleTargetRef: {name: shop-worker}
  minReplicaCount: 0
  maxReplicaCount: 20
  pollingInterval: 10
  triggers:
    - type: metrics-api
      metricType: AverageValue
      metadata:
        url: https://campanile-client.jobs.svc.cluster.local:7701/v1/namespaces/default/queues/shop
        valueLocation: demand
        targetValue: "8"  # The worker's --concurrency.
        authMode: bearer
      authenticationRef: {name: shop-scaler}
---
apiVersion: keda.sh/v1alpha1
kind: TriggerAuthentication
metadata:
  name: shop-scaler
spec:
  secretTargetRef:
    - {parameter: token, name: shop-scaler, key: token}
