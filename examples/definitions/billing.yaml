# yaml-language-server: $schema=../../docs/reference/definitions.schema.json
kind: queue
name: billing
concurrency: 4
---
x-defaults: &defaults
  target: {queue: {name: billing}}
  labels: {team: billing}
items:
  - <<: *defaults
    name: invoices
    schedules:
      - {cron: "0 6 1 * *", time_zone: Europe/Berlin, only_in: business-days, shift: next}
    on_success: reminders
  - <<: *defaults
    name: reminders
    retry: {max_attempts: 10}
