# Run with `promtool test rules deploy/prometheus/rules_test.yml`. Series with "ok" in a label must raise no alert.
rule_files: [rules.yml]
tests:
  - name: nodes
    interval: 1m
    input_series:
      - {series: 'up{job="campanile",instance="a"}', values: 0x20}
      - {series: 'up{job="campanile",instance="ok"}', values: 1x20}
      - {series: 'up{job="ok",instance="a"}', values: 0x20}
      - {series: 'campanile_leader{instance="a"}', values: 0x20}
      - {series: 'campanile_leader{instance="ok"}', values: 1x19 0}
      - {series: 'campanile_conducting{job="none",instance="a"}', values: 0x20}
      - {series: 'campanile_conducting{job="ok",instance="a"}', values: 0x20}
      - {series: 'campanile_conducting{job="ok",instance="b"}', values: 1x20}
      - {series: 'campanile_held{job="held"}', values: 1x20}
      - {series: 'campanile_time_ahead_seconds{job="ahead"}', values: 60x20}
      - {series: 'campanile_replication_lag_entries{node="2"}', values: 0+500x20}
      - {series: 'campanile_replication_lag_entries{node="ok"}', values: 0x18 5000 5000}
      - {series: 'campanile_clock_skew_seconds{instance="a"}', values: -0.3x20}
      - {series: 'campanile_clock_skew_seconds{instance="ok"}', values: 0.1x20}
      - {series: 'campanile_disk_free_bytes{instance="a"}', values: 1e9x20}
      - {series: 'campanile_disk_free_bytes{instance="ok"}', values: 3e9x20}
      - {series: 'campanile_disk_full{instance="a"}', values: 0x19 1}
      - {series: 'campanile_disk_full{instance="ok"}', values: 0x20}
      - {series: 'campanile_certificate_renewal_timestamp_seconds{certificate="api"}', values: 600x20}
      - {series: 'campanile_certificate_renewal_timestamp_seconds{certificate="ok"}', values: 6000x20}
      - {series: 'campanile_file_unusable{file="tokens"}', values: 1x20}
      - {series: 'campanile_issuer_keys_missing{issuer="ci"}', values: 1x20}
    promql_expr_test:
      - expr: &firing count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="CampanileNodeDown",job="campanile",instance="a"}', value: 1}
          - {labels: '{alertname="CampanileNoLeader",instance="a"}', value: 1}
          - {labels: '{alertname="CampanileNothingFiring",job="none"}', value: 1}
          - {labels: '{alertname="CampanileNothingFiring",job="held"}', value: 1}
          - {labels: '{alertname="CampanileNothingFiring",job="ahead"}', value: 1}
          - {labels: '{alertname="CampanileReplicationLag",node="2"}', value: 1}
          - {labels: '{alertname="CampanileClockSkew",instance="a"}', value: 1}
          - {labels: '{alertname="CampanileDiskLow",instance="a"}', value: 1}
          - {labels: '{alertname="CampanileDiskFull",instance="a"}', value: 1}
          - {labels: '{alertname="CampanileCertificateDue",certificate="api"}', value: 1}
          - {labels: '{alertname="CampanileFileUnusable",file="tokens"}', value: 1}
          - {labels: '{alertname="CampanileIssuerKeysMissing",issuer="ci"}', value: 1}

  - name: runs and events, with one alert for a cluster however many nodes report
    interval: 1m
    input_series:
      - {series: 'campanile_runs_finished_total{instance="a",namespace="n",result="failed"}', values: 0x10 1x9}
      - {series: 'campanile_runs_finished_total{instance="b",namespace="n",result="timed_out"}', values: 0x15 1x4}
      - {series: 'campanile_runs_finished_total{namespace="ok",result="succeeded"}', values: 0+5x20}
      - {series: 'campanile_runs_finished_total{namespace="ok-restarted",result="failed"}', values: 7x10 0x9}
      - {series: 'campanile_runs_finished_total{namespace="not-started",result="missed"}', values: 0+1x20}
      - {series: 'campanile_occurrences_total{namespace="n",outcome="missed"}', values: 0+1x20}
      - {series: 'campanile_occurrences_total{namespace="ok",outcome="skipped"}', values: 0+1x20}
      - {series: 'campanile_commit_lateness_seconds_bucket{le="5"}', values: 0+90x20}
      - {series: 'campanile_commit_lateness_seconds_bucket{le="10"}', values: 0+100x20}
      - {series: 'campanile_commit_lateness_seconds_bucket{le="+Inf"}', values: 0+100x20}
      - {series: 'campanile_commit_lateness_seconds_bucket{job="ok",le="5"}', values: 0+100x20}
      - {series: 'campanile_commit_lateness_seconds_bucket{job="ok",le="+Inf"}', values: 0+100x20}
      - {series: 'campanile_delivery_lateness_seconds_bucket{le="10"}', values: 0+90x20}
      - {series: 'campanile_delivery_lateness_seconds_bucket{le="60"}', values: 0+100x20}
      - {series: 'campanile_delivery_lateness_seconds_bucket{le="+Inf"}', values: 0+100x20}
      - {series: 'campanile_queue_dead_letters{instance="a",namespace="n",queue="q"}', values: 2x20}
      - {series: 'campanile_queue_dead_letters{instance="b",namespace="n",queue="q"}', values: 2x20}
      - {series: 'campanile_queue_dead_letters{queue="ok"}', values: 2x18 0 0}
      - {series: 'campanile_queue_oldest_waiting_seconds{queue="q"}', values: 0+60x20}
      - {series: 'campanile_queue_oldest_waiting_seconds{instance="a",queue="ok"}', values: 400x20}
      - {series: 'campanile_queue_oldest_waiting_seconds{instance="b",queue="ok"}', values: 400x20}
      - {series: 'campanile_alert_notifications_unsent{instance="a"}', values: 3x20}
      - {series: 'campanile_alert_notifications_unsent{instance="b"}', values: 0x20}
      - {series: 'campanile_source_failing{source="s"}', values: 1x20}
      - {series: 'campanile_source_failing{source="ok"}', values: 0x18 1 1}
      - {series: 'campanile_source_rejected_total{namespace="rejects"}', values: 0+1x20}
      - {series: 'campanile_events_dropped_total{namespace="drops"}', values: 0+1x20}
      - {series: 'campanile_events_dropped_total{namespace="ok"}', values: 4x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="CampanileRunsFailing",namespace="n"}', value: 1}
          - {labels: '{alertname="CampanileOccurrencesMissed",namespace="n"}', value: 1}
          - {labels: '{alertname="CampanileOccurrencesMissed",namespace="not-started"}', value: 1}
          - {labels: '{alertname="CampanileFiresLate"}', value: 1}
          - {labels: '{alertname="CampanileDeliveriesLate"}', value: 1}
          - {labels: '{alertname="CampanileDeadLetters",namespace="n",queue="q"}', value: 1}
          - {labels: '{alertname="CampanileQueueStalled",queue="q"}', value: 1}
          - {labels: '{alertname="CampanileNotificationsUnsent"}', value: 1}
          - {labels: '{alertname="CampanileSourceFailing",source="s"}', value: 1}
          - {labels: '{alertname="CampanileEventsLost",namespace="rejects"}', value: 1}
          - {labels: '{alertname="CampanileEventsLost",namespace="drops"}', value: 1}
    alert_rule_test:
      - alertname: CampanileDeadLetters
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: "n", queue: q}
            exp_annotations: {summary: Replay or purge the dead letters of n/q.}

  - name: backups, whose age only the leader reports
    interval: 1m
    input_series:
      - {series: 'campanile_backup_age_seconds{instance="a",namespace="n",task="old"}', values: 93600+60x17 stale}
      - {series: 'campanile_backup_age_seconds{instance="b",namespace="n",task="old"}', values: _x18 94680+60x2}
      - {series: 'campanile_backup_age_seconds{namespace="n",task="ok-slow"}', values: 86400+60x20}
      - {series: 'campanile_backup_age_seconds{namespace="n",task="ok-again"}', values: 100000+60x18 0 60}
    alert_rule_test:
      - alertname: CampanileBackupOld
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: "n", task: old}
            exp_annotations: {summary: The backup task n/old has not succeeded for over 26 hours.}
