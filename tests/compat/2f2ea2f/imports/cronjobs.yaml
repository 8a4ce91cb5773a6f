apiVersion: batch/v1
kind: CronJob
metadata: {name: invoices, namespace: billing, labels: {team: billing}}
spec:
  schedule: "0 11 29 2 *"
  timeZone: Asia/Tokyo
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      template:
        spec:
          restartPolicy: Never
          containers:
            - {name: invoices, image: invoices, command: [/bin/echo, invoices]}
