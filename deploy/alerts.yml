# Alerts for Prometheus. docs/operate/alerts.md describes the response to each.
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

      # The second term keeps a shard in sight when none of its replicas runs.
      - alert: MeridianShardDown
        expr: max by (job, shard) (meridian_replica_leads or 0 * meridian_shard_info) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "shard {{ $labels.shard }} has no leader with a majority: its commands fail"

      - alert: MeridianRedundancyLost
        expr: meridian_shard_replicas_up < meridian_shard_replicas
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "shard {{ $labels.shard }} lacks a copy"

      - alert: MeridianBlocked
        expr: meridian_blocked == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "the cluster cannot reach its desired state ({{ $labels.why }}): `meridian status` names the remedy"

      # A stopped replica is opened again within a minute, so a lasting fault shows as 1 only now and then.
      - alert: MeridianReplicaStopped
        expr: max_over_time(meridian_replica_stopped[5m]) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "the replica of shard {{ $labels.shard }} on node {{ $labels.node }} has stopped"

      - alert: MeridianReplicasDiverged
        expr: meridian_shard_diverged > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "replicas of shard {{ $labels.shard }} hold different data"

      # A rebuild may be over before the rule above fires.
      - alert: MeridianMismatchFound
        expr: increase(meridian_shard_mismatches_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "replicas of shard {{ $labels.shard }} were found to differ within the last hour"

      - alert: MeridianReplicasNotCompared
        expr: meridian_shard_full_check_age_seconds > 172800
        for: 2h
        labels: { severity: warning }
        annotations:
          summary: "the replicas of shard {{ $labels.shard }} were not found equal for two days"

      - alert: MeridianReplicaBehind
        expr: meridian_follower_lag_entries > 10000
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "node {{ $labels.node }} is {{ $value }} entries behind in shard {{ $labels.shard }}"

      - alert: MeridianMemoryHigh
        expr: meridian_node_data_bytes > 0.9 * meridian_node_data_limit_bytes
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "node {{ $labels.node }} has used {{ $value | humanize1024 }}B, more than 90 % of maxmemory"

      # A database that may evict any key is meant to be full.
      - alert: MeridianDatabaseMemoryHigh
        expr: >
          sum by (job, database) (meridian_memory_bytes)
          / max by (job, database) (meridian_memory_limit_bytes{eviction!~"allkeys-.*"}) > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "the database {{ $labels.database }} has used {{ $value | humanizePercentage }} of its memory limit"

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

      - alert: MeridianLatencyHigh
        expr: histogram_quantile(0.99, sum by (job, le) (rate(meridian_command_duration_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "one of 100 commands takes longer than {{ $value | humanizeDuration }}"

      - alert: MeridianClockOff
        expr: abs(meridian_node_clock_offset_seconds) > 0.5
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "the clock of node {{ $labels.node }} is off by {{ $value | humanizeDuration }}"

      - alert: MeridianDiskFull
        expr: meridian_node_disk_full == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "the disk of node {{ $labels.node }} is full"

      # The meta leader reports the problems of backups, and the aggregation carries an alert over to the next leader.
      - alert: MeridianBackupDestinationLost
        expr: max by (job, problem) (meridian_backup_problem{problem="destination_lost"}) == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "the destination of backups is not mounted, was emptied or cannot be reached"

      - alert: MeridianBackupTooOld
        expr: max by (job, database, problem) (meridian_backup_problem{problem="too_old"}) == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "the database {{ $labels.database }} has no recent good backup"

      - alert: MeridianBackupTestFailed
        expr: max by (job, database, problem) (meridian_backup_problem{problem="test_failed"}) == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "the last backup of the database {{ $labels.database }} has failed its restore test"

      - alert: MeridianBackupFailing
        expr: max by (job, database, problem) (meridian_backup_problem{problem="failed"}) == 1
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "backups keep failing: `meridian backup status` has the error"

      - alert: MeridianBackupObjectiveMissed
        expr: max by (job, database, problem) (meridian_backup_problem{problem=~"rpo_missed|rto_missed"}) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "the database {{ $labels.database }} misses a recovery objective: {{ $labels.problem }}"

      - alert: MeridianOverBudget
        expr: max by (job, database) (meridian_month_cost >= meridian_budget)
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "the database {{ $labels.database }} has spent its monthly budget"

      - alert: MeridianArchiveLags
        expr: max by (job, database, problem) (meridian_backup_problem{problem="archive_lags"}) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "the archive of the database {{ $labels.database }} is more than a minute behind"

      - alert: MeridianArchiveLosesChanges
        expr: >-
          increase(meridian_archive_gaps_total[15m]) > 0
          or increase(meridian_archive_spool_dropped_bytes_total[15m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "node {{ $labels.node }} has dropped changes that were not archived, or has found a gap in the archive"

      - alert: MeridianMigrationStalled
        expr: max by (job, database) (meridian_live_migration_stalled) == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "the migration of the database {{ $labels.database }} from a Redis does not advance"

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
