# Alerts for Prometheus. docs/topics/prometheus.md#alerts describes the response to each.
# Each cluster is one job, whose name begins with "meridian". tests/cluster/alerts.yml tests the rules.
groups:
  - name: meridian
    rules:
      - alert: MeridianProcessDown
        expr: up{job=~"meridian.*"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer"

      # Without any process there are no series, and all rules below are silent.
      - alert: MeridianClusterDown
        expr: >
          max by (job) (up{job=~"meridian.*"}) == 0
          or label_replace(absent(up{job=~"meridian.*"}), "job", "meridian", "", "")
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "no process of {{ $labels.job }} answers, or Prometheus knows of none"

      # The cluster judges its own health. The aggregation carries an alert over to the next node that reports a finding.
      - alert: MeridianCritical
        expr: max by (job, check, subject, database) (max_over_time(meridian_finding{severity="critical"}[1m]))
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.check }}, {{ $labels.subject }}: `meridian doctor` has the evidence and the remedy"

      - alert: MeridianWarning
        expr: max by (job, check, subject, database) (max_over_time(meridian_finding{severity="warning"}[1m]))
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.check }}, {{ $labels.subject }}: `meridian doctor` has the evidence and the remedy"

      - alert: MeridianHealthUnchecked
        expr: max by (job) (up{job=~"meridian.*"}) == 1 unless min by (job) (meridian_health_check_age_seconds) < 60
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "no process of {{ $labels.job }} reports the findings, so problems raise no alerts"

      # The remaining rules need a history, or cover proxies too.
      # A stopped replica is opened again within a minute, so a lasting fault shows as 1 only now and then.
      - alert: MeridianReplicaStopped
        expr: max_over_time(meridian_replica_stopped[5m]) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "the replica of shard {{ $labels.shard }} on node {{ $labels.node }} has stopped"

      # A rebuild may be over before the rule above fires.
      - alert: MeridianMismatchFound
        expr: increase(meridian_shard_mismatches_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "replicas of shard {{ $labels.shard }} were found to differ within the last hour"

      # The first term is for errors that a new process has counted before its first scrape, which an increase misses.
      - alert: MeridianErrors
        expr: >
          sum by (job, code) (
            (meridian_errors_total{code=~"CLUSTERDOWN|TIMEOUT|MISCONF|OOM"} and on (job, instance) time() - process_start_time_seconds < 300)
            or increase(meridian_errors_total{code=~"CLUSTERDOWN|TIMEOUT|MISCONF|OOM"}[5m])
          ) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanize }} errors {{ $labels.code }} in five minutes"

      - alert: MeridianArchiveLosesChanges
        expr: >-
          increase(meridian_archive_gaps_total[15m]) > 0
          or increase(meridian_archive_spool_dropped_bytes_total[15m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "node {{ $labels.node }} has dropped changes that were not archived, or has found a gap in the archive"

      - alert: MeridianFailedLogins
        expr: sum by (job) (increase(meridian_failed_logins_total[5m])) > 100
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanize }} logins have failed in 5 minutes: `meridian doctor` names their addresses"

      - alert: MeridianCertificateExpires
        expr: meridian_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "the certificate {{ $labels.subject }} ({{ $labels.role }} {{ $labels.file }}) at {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
