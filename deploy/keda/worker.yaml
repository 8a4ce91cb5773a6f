# The workers of a Python app. KEDA sets the number of replicas. See docs/guide/scaling.md.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop-worker
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: shop-worker}
  template:
    metadata:
      labels: {app.kubernetes.io/name: shop-worker}
    spec:
      # Longer than --drain-timeout, so that handlers can stop and release their runs.
      terminationGracePeriodSeconds: 330
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, runAsUser: 10001, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: worker
          image: registry.example/shop:1.0
          # Without a shell, so that the worker gets SIGTERM.
          command: [python, -m, campanile, worker, "shop.jobs:app"]
          args: [--concurrency, "8", --drain-timeout, "300", --health, "0.0.0.0:8080"]
          env:
            - {name: CAMPANILE_ENDPOINT, value: "https://campanile-client.jobs.svc.cluster.local:7701"}
            - {name: CAMPANILE_NAMESPACE, value: default}
            - {name: CAMPANILE_CA, value: /etc/campanile/ca.pem}
            - name: CAMPANILE_TOKEN
              valueFrom:
                secretKeyRef: {name: shop-worker, key: token}
          ports:
            - {name: health, containerPort: 8080}
          startupProbe:
            httpGet: {path: /healthz, port: health}
            periodSeconds: 2
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /healthz, port: health}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: health}
            timeoutSeconds: 5
          resources:
            requests: {cpu: 500m, memory: 256Mi}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: ca, mountPath: /etc/campanile, readOnly: true}
      volumes:
        - name: ca
          secret:
            secretName: shop-worker
            items: [{key: ca.pem, path: ca.pem}]
