# Prometheus alerts for Campanile. One `job` is one cluster, and CampanileNodeDown expects "campanile" in its name.
# Only the leader counts runs, so those counters are summed. Every node reports queues and sources, so those take `max`.
groups:
  - name: campanile-cluster
    rules:
      - alert: CampanileNodeDown
        expr: up{job=~".*campanile.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
      - alert: CampanileNoLeader
        expr: campanile_leader == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows no leader. Run campanile doctor."
      - alert: CampanileNothingFiring
        expr: |-
          max by (job) (campanile_conducting) == 0
          or max by (job) (campanile_held) == 1
          or max by (job) (campanile_time_ahead_seconds) > 10
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No task fires. Run campanile doctor."
      - alert: CampanileReplicationLag
        expr: campanile_replication_lag_entries > 1000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} is over 1,000 log entries behind the leader."
      - alert: CampanileClockSkew
        expr: abs(campanile_clock_skew_seconds) > 0.25
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} is over 250 ms from the leader's."
      - alert: CampanileDiskLow
        expr: campanile_disk_free_bytes < 2 * 1024 ^ 3
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has less than 2 GiB of free disk."
      - alert: CampanileDiskFull
        expr: campanile_disk_full == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} rejects new work because its disk is nearly full."
      - alert: CampanileCertificateDue
        expr: campanile_certificate_renewal_timestamp_seconds < time()
        labels: {severity: warning}
        annotations:
          summary: "Renew the {{ $labels.certificate }} certificate of {{ $labels.instance }}."
      - alert: CampanileFileUnusable
        expr: campanile_file_unusable == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use {{ $labels.file }}, so its next start may fail."
      - alert: CampanileIssuerKeysMissing
        expr: campanile_issuer_keys_missing == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no keys of {{ $labels.issuer }}, and rejects its tokens."
      # For daily backups. A task that has never succeeded counts from its creation.
      - alert: CampanileBackupOld
        expr: max by (job, namespace, task) (campanile_backup_age_seconds) > 26 * 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The backup task {{ $labels.namespace }}/{{ $labels.task }} has not succeeded for over 26 hours."
  - name: campanile-runs
    rules:
      - alert: CampanileRunsFailing
        expr: sum by (job, namespace) (increase(campanile_runs_finished_total{result=~"failed|timed_out"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Runs in {{ $labels.namespace }} failed in the last 15 minutes."
      - alert: CampanileOccurrencesMissed
        expr: |-
          sum by (job, namespace) (increase(campanile_occurrences_total{outcome="missed"}[15m])) > 0
          or sum by (job, namespace) (increase(campanile_runs_finished_total{result="missed"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Tasks in {{ $labels.namespace }} missed occurrences in the last 15 minutes."
      - alert: CampanileFiresLate
        expr: histogram_quantile(0.99, sum by (job, le) (rate(campanile_commit_lateness_seconds_bucket[5m]))) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Over 1% of occurrences fire more than 5 seconds late."
      - alert: CampanileDeliveriesLate
        expr: histogram_quantile(0.99, sum by (job, le) (rate(campanile_delivery_lateness_seconds_bucket[5m]))) > 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Over 1% of first attempts start more than 10 seconds late."
      - alert: CampanileDeadLetters
        expr: max by (job, namespace, queue) (campanile_queue_dead_letters) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Replay or purge the dead letters of {{ $labels.namespace }}/{{ $labels.queue }}."
      - alert: CampanileQueueStalled
        expr: max by (job, namespace, queue) (campanile_queue_oldest_waiting_seconds) > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A run in {{ $labels.namespace }}/{{ $labels.queue }} has waited over 10 minutes for a worker."
      - alert: CampanileNotificationsUnsent
        expr: max by (job) (campanile_alert_notifications_unsent) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Campanile cannot send the notifications of its own alert rules."
  - name: campanile-events
    rules:
      - alert: CampanileSourceFailing
        expr: max by (job, namespace, source) (campanile_source_failing) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Source {{ $labels.namespace }}/{{ $labels.source }} cannot read from its broker."
      - alert: CampanileEventsLost
        expr: |-
          max by (job, namespace) (increase(campanile_source_rejected_total[15m])) > 0
          or max by (job, namespace) (increase(campanile_events_dropped_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Messages were rejected or events dropped in {{ $labels.namespace }}."
