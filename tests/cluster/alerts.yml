# Tests of deploy/alerts.yml, for `promtool test rules`. Each alert is silent, fires at the first occurrence of its fault, and
# resolves. There is one sample a minute, and `1x2` stands for three samples of 1. A query without `exp_samples` must be empty.
rule_files: [../../deploy/alerts.yml]
evaluation_interval: 1m
tests:
  - name: a process does not answer
    interval: 1m
    input_series:
      - { series: 'up{job="meridian", instance="a"}', values: 1x2 0x1 1x1 }
    promql_expr_test:
      - { eval_time: 3m, expr: 'ALERTS{alertname="MeridianProcessDown", alertstate="firing"}' }
      - eval_time: 4m
        expr: 'ALERTS{alertname="MeridianProcessDown", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianProcessDown", alertstate="firing", job="meridian", severity="warning", instance="a"}' }
      - { eval_time: 5m, expr: 'ALERTS{alertname="MeridianProcessDown", alertstate="firing"}' }

  - name: one of two clusters does not answer
    interval: 1m
    input_series:
      - { series: 'up{job="meridian", instance="a"}', values: 1x2 0x1 1 }
      - { series: 'up{job="meridian", instance="b"}', values: 0x5 }
      - { series: 'up{job="meridian-other", instance="c"}', values: 1x5 }
    promql_expr_test:
      - { eval_time: 3m, expr: 'ALERTS{alertname="MeridianClusterDown", alertstate="firing"}' }
      - eval_time: 4m
        expr: 'ALERTS{alertname="MeridianClusterDown", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianClusterDown", alertstate="firing", job="meridian", severity="critical"}' }
      - { eval_time: 5m, expr: 'ALERTS{alertname="MeridianClusterDown", alertstate="firing"}' }

  - name: there is no target
    interval: 1m
    input_series:
      - { series: 'up{job="meridian", instance="a"}', values: 1x2 stale _ 1 }
    promql_expr_test:
      - { eval_time: 3m, expr: 'ALERTS{alertname="MeridianClusterDown", alertstate="firing"}' }
      - eval_time: 4m
        expr: 'ALERTS{alertname="MeridianClusterDown", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianClusterDown", alertstate="firing", job="meridian", severity="critical"}' }
      - { eval_time: 5m, expr: 'ALERTS{alertname="MeridianClusterDown", alertstate="firing"}' }

  - name: no replica of a shard runs, and another cluster has a shard of that number
    interval: 1m
    input_series:
      - { series: 'meridian_replica_leads{job="meridian", node="1", shard="1"}', values: 1x2 stale _ 1 }
      - { series: 'meridian_shard_info{job="meridian", instance="proxy", shard="1"}', values: 1x5 }
      - { series: 'meridian_replica_leads{job="meridian-other", node="1", shard="1"}', values: 1x5 }
    promql_expr_test:
      - { eval_time: 3m, expr: 'ALERTS{alertname="MeridianShardDown", alertstate="firing"}' }
      - eval_time: 4m
        expr: 'ALERTS{alertname="MeridianShardDown", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianShardDown", alertstate="firing", job="meridian", severity="critical", shard="1"}' }
      - { eval_time: 5m, expr: 'ALERTS{alertname="MeridianShardDown", alertstate="firing"}' }

  - name: a copy is missing
    interval: 1m
    input_series:
      - { series: 'meridian_shard_replicas_up{job="meridian", shard="1"}', values: 3x2 2x5 3x1 }
      - { series: 'meridian_shard_replicas{job="meridian", shard="1"}', values: 3x10 }
    promql_expr_test:
      - { eval_time: 7m, expr: 'ALERTS{alertname="MeridianRedundancyLost", alertstate="firing"}' }
      - eval_time: 8m
        expr: 'ALERTS{alertname="MeridianRedundancyLost", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianRedundancyLost", alertstate="firing", job="meridian", severity="warning", shard="1"}' }
      - { eval_time: 9m, expr: 'ALERTS{alertname="MeridianRedundancyLost", alertstate="firing"}' }

  - name: a blocker appears
    interval: 1m
    input_series:
      - { series: 'meridian_blocked{job="meridian", why="disk_full"}', values: _ _ _ 1x5 stale }
    promql_expr_test:
      - { eval_time: 7m, expr: 'ALERTS{alertname="MeridianBlocked", alertstate="firing"}' }
      - eval_time: 8m
        expr: 'ALERTS{alertname="MeridianBlocked", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianBlocked", alertstate="firing", job="meridian", severity="warning", why="disk_full"}' }
      - { eval_time: 9m, expr: 'ALERTS{alertname="MeridianBlocked", alertstate="firing"}' }

  - name: a replica stops, and is opened again
    interval: 1m
    input_series:
      - { series: 'meridian_replica_stopped{job="meridian", shard="1"}', values: 0x2 1 0x6 }
    promql_expr_test:
      - { eval_time: 3m, expr: 'ALERTS{alertname="MeridianReplicaStopped", alertstate="firing"}' }
      - eval_time: 4m
        expr: 'ALERTS{alertname="MeridianReplicaStopped", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianReplicaStopped", alertstate="firing", job="meridian", severity="warning", shard="1"}' }
      - { eval_time: 9m, expr: 'ALERTS{alertname="MeridianReplicaStopped", alertstate="firing"}' }

  - name: replicas differ
    interval: 1m
    input_series:
      - { series: 'meridian_shard_diverged{job="meridian", shard="1"}', values: 0x2 1x1 0x1 }
    promql_expr_test:
      - { eval_time: 3m, expr: 'ALERTS{alertname="MeridianReplicasDiverged", alertstate="firing"}' }
      - eval_time: 4m
        expr: 'ALERTS{alertname="MeridianReplicasDiverged", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianReplicasDiverged", alertstate="firing", job="meridian", severity="critical", shard="1"}' }
      - { eval_time: 5m, expr: 'ALERTS{alertname="MeridianReplicasDiverged", alertstate="firing"}' }

  - name: a replica is rebuilt between two scrapes
    interval: 1m
    input_series:
      - { series: 'meridian_shard_mismatches_total{job="meridian", shard="1"}', values: 0x2 1x62 }
    promql_expr_test:
      - { eval_time: 2m, expr: 'ALERTS{alertname="MeridianMismatchFound", alertstate="firing"}' }
      - eval_time: 3m
        expr: 'ALERTS{alertname="MeridianMismatchFound", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianMismatchFound", alertstate="firing", job="meridian", severity="warning", shard="1"}' }
      - { eval_time: 64m, expr: 'ALERTS{alertname="MeridianMismatchFound", alertstate="firing"}' }

  - name: replicas are not compared
    interval: 1m
    input_series:
      - { series: 'meridian_shard_full_check_age_seconds{job="meridian", shard="1"}', values: 60x2 200000x120 60x1 }
    promql_expr_test:
      - { eval_time: 122m, expr: 'ALERTS{alertname="MeridianReplicasNotCompared", alertstate="firing"}' }
      - eval_time: 123m
        expr: 'ALERTS{alertname="MeridianReplicasNotCompared", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianReplicasNotCompared", alertstate="firing", job="meridian", severity="warning", shard="1"}' }
      - { eval_time: 124m, expr: 'ALERTS{alertname="MeridianReplicasNotCompared", alertstate="firing"}' }

  - name: a follower is behind
    interval: 1m
    input_series:
      - { series: 'meridian_follower_lag_entries{job="meridian", node="1"}', values: 0x2 10001x10 0x1 }
    promql_expr_test:
      - { eval_time: 12m, expr: 'ALERTS{alertname="MeridianReplicaBehind", alertstate="firing"}' }
      - eval_time: 13m
        expr: 'ALERTS{alertname="MeridianReplicaBehind", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianReplicaBehind", alertstate="firing", job="meridian", severity="warning", node="1"}' }
      - { eval_time: 14m, expr: 'ALERTS{alertname="MeridianReplicaBehind", alertstate="firing"}' }

  - name: a node is nearly full
    interval: 1m
    input_series:
      - { series: 'meridian_node_data_bytes{job="meridian", node="1"}', values: 90x2 91x10 90x1 }
      - { series: 'meridian_node_data_limit_bytes{job="meridian", node="1"}', values: 100x15 }
    promql_expr_test:
      - { eval_time: 12m, expr: 'ALERTS{alertname="MeridianMemoryHigh", alertstate="firing"}' }
      - eval_time: 13m
        expr: 'ALERTS{alertname="MeridianMemoryHigh", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianMemoryHigh", alertstate="firing", job="meridian", severity="warning", node="1"}' }
      - { eval_time: 14m, expr: 'ALERTS{alertname="MeridianMemoryHigh", alertstate="firing"}' }

  - name: a database on two shards is nearly full, and so is a cache
    interval: 1m
    input_series:
      - { series: 'meridian_memory_bytes{job="meridian", database="shop", shard="1"}', values: 45x2 46x5 0 }
      - { series: 'meridian_memory_bytes{job="meridian", database="shop", shard="2"}', values: 45x9 }
      - { series: 'meridian_memory_limit_bytes{job="meridian", instance="a", database="shop", eviction="noeviction"}', values: 100x9 }
      - { series: 'meridian_memory_limit_bytes{job="meridian", instance="b", database="shop", eviction="noeviction"}', values: 100x9 }
      - { series: 'meridian_memory_bytes{job="meridian", database="cache", shard="1"}', values: 100x9 }
      - { series: 'meridian_memory_limit_bytes{job="meridian", instance="a", database="cache", eviction="allkeys-lru"}', values: 100x9 }
    promql_expr_test:
      - { eval_time: 7m, expr: 'ALERTS{alertname="MeridianDatabaseMemoryHigh", alertstate="firing"}' }
      - eval_time: 8m
        expr: 'ALERTS{alertname="MeridianDatabaseMemoryHigh", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianDatabaseMemoryHigh", alertstate="firing", job="meridian", severity="warning", database="shop"}' }
      - { eval_time: 9m, expr: 'ALERTS{alertname="MeridianDatabaseMemoryHigh", alertstate="firing"}' }

  - name: there is a single error
    interval: 1m
    input_series:
      - { series: 'meridian_errors_total{job="meridian", code="OOM"}', values: 0x2 1x7 }
      - { series: 'meridian_errors_total{job="meridian", code="WRONGTYPE"}', values: 0+1x10 }
    promql_expr_test:
      - { eval_time: 4m, expr: 'ALERTS{alertname="MeridianErrors", alertstate="firing"}' }
      - eval_time: 5m
        expr: 'ALERTS{alertname="MeridianErrors", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianErrors", alertstate="firing", job="meridian", severity="warning", code="OOM"}' }
      - { eval_time: 9m, expr: 'ALERTS{alertname="MeridianErrors", alertstate="firing"}' }

  - name: there is an error before the first scrape of a process
    interval: 1m
    input_series:
      - { series: 'meridian_errors_total{job="meridian", instance="a", code="TIMEOUT"}', values: _ _ _ 1x7 }
      - { series: 'process_start_time_seconds{job="meridian", instance="a"}', values: _ _ _ 150x7 }
    promql_expr_test:
      - { eval_time: 4m, expr: 'ALERTS{alertname="MeridianErrors", alertstate="firing"}' }
      - eval_time: 5m
        expr: 'ALERTS{alertname="MeridianErrors", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianErrors", alertstate="firing", job="meridian", severity="warning", code="TIMEOUT"}' }
      - { eval_time: 9m, expr: 'ALERTS{alertname="MeridianErrors", alertstate="firing"}' }

  - name: commands are slow
    interval: 1m
    input_series:
      - { series: 'meridian_command_duration_seconds_bucket{job="meridian", le="0.25"}', values: 0+10x2 20x10 30+10x8 }
      - { series: 'meridian_command_duration_seconds_bucket{job="meridian", le="0.5"}', values: 0+10x22 }
      - { series: 'meridian_command_duration_seconds_bucket{job="meridian", le="+Inf"}', values: 0+10x22 }
    promql_expr_test:
      - { eval_time: 12m, expr: 'ALERTS{alertname="MeridianLatencyHigh", alertstate="firing"}' }
      - eval_time: 13m
        expr: 'ALERTS{alertname="MeridianLatencyHigh", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianLatencyHigh", alertstate="firing", job="meridian", severity="warning"}' }
      - { eval_time: 20m, expr: 'ALERTS{alertname="MeridianLatencyHigh", alertstate="firing"}' }

  - name: a clock is behind
    interval: 1m
    input_series:
      - { series: 'meridian_node_clock_offset_seconds{job="meridian", node="1"}', values: 0x2 -1x5 0x1 }
    promql_expr_test:
      - { eval_time: 7m, expr: 'ALERTS{alertname="MeridianClockOff", alertstate="firing"}' }
      - eval_time: 8m
        expr: 'ALERTS{alertname="MeridianClockOff", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianClockOff", alertstate="firing", job="meridian", severity="warning", node="1"}' }
      - { eval_time: 9m, expr: 'ALERTS{alertname="MeridianClockOff", alertstate="firing"}' }

  - name: a disk is full
    interval: 1m
    input_series:
      - { series: 'meridian_node_disk_full{job="meridian", node="1"}', values: 0x2 1x1 0x1 }
    promql_expr_test:
      - { eval_time: 3m, expr: 'ALERTS{alertname="MeridianDiskFull", alertstate="firing"}' }
      - eval_time: 4m
        expr: 'ALERTS{alertname="MeridianDiskFull", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianDiskFull", alertstate="firing", job="meridian", severity="critical", node="1"}' }
      - { eval_time: 5m, expr: 'ALERTS{alertname="MeridianDiskFull", alertstate="firing"}' }

  - name: an authority has 14 days left, and is replaced
    interval: 1m
    input_series:
      - { series: 'meridian_certificate_expiry_timestamp_seconds{job="meridian", role="authority"}', values: 1209750x3 99999999 }
    promql_expr_test:
      - { eval_time: 2m, expr: 'ALERTS{alertname="MeridianCertificateExpires", alertstate="firing"}' }
      - eval_time: 3m
        expr: 'ALERTS{alertname="MeridianCertificateExpires", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianCertificateExpires", alertstate="firing", job="meridian", severity="warning", role="authority"}' }
      - { eval_time: 4m, expr: 'ALERTS{alertname="MeridianCertificateExpires", alertstate="firing"}' }

  - name: backups have the problem too_old, while the meta leader changes
    interval: 1m
    input_series:
      - { series: 'meridian_backup_problem{job="meridian", instance="a", database="shop", problem="too_old"}', values: _ 1x1 stale }
      - { series: 'meridian_backup_problem{job="meridian", instance="b", database="shop", problem="too_old"}', values: _x3 1x3 stale }
    promql_expr_test:
      - { eval_time: 5m, expr: 'ALERTS{alertname="MeridianBackupTooOld", alertstate="firing"}' }
      - eval_time: 6m
        expr: 'ALERTS{alertname="MeridianBackupTooOld", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianBackupTooOld", alertstate="firing", job="meridian", severity="critical", database="shop", problem="too_old"}' }
      - { eval_time: 7m, expr: 'ALERTS{alertname="MeridianBackupTooOld", alertstate="firing"}' }

  - name: backups have the problem test_failed, while the meta leader changes
    interval: 1m
    input_series:
      - { series: 'meridian_backup_problem{job="meridian", instance="a", database="shop", problem="test_failed"}', values: _ 1x1 stale }
      - { series: 'meridian_backup_problem{job="meridian", instance="b", database="shop", problem="test_failed"}', values: _x3 1x3 stale }
    promql_expr_test:
      - { eval_time: 5m, expr: 'ALERTS{alertname="MeridianBackupTestFailed", alertstate="firing"}' }
      - eval_time: 6m
        expr: 'ALERTS{alertname="MeridianBackupTestFailed", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianBackupTestFailed", alertstate="firing", job="meridian", severity="critical", database="shop", problem="test_failed"}' }
      - { eval_time: 7m, expr: 'ALERTS{alertname="MeridianBackupTestFailed", alertstate="firing"}' }

  - name: backups have the problem failed, while the meta leader changes
    interval: 1m
    input_series:
      - { series: 'meridian_backup_problem{job="meridian", instance="a", database="shop", problem="failed"}', values: _ 1x1 stale }
      - { series: 'meridian_backup_problem{job="meridian", instance="b", database="shop", problem="failed"}', values: _x3 1x28 stale }
    promql_expr_test:
      - { eval_time: 30m, expr: 'ALERTS{alertname="MeridianBackupFailing", alertstate="firing"}' }
      - eval_time: 31m
        expr: 'ALERTS{alertname="MeridianBackupFailing", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianBackupFailing", alertstate="firing", job="meridian", severity="warning", database="shop", problem="failed"}' }
      - { eval_time: 32m, expr: 'ALERTS{alertname="MeridianBackupFailing", alertstate="firing"}' }

  - name: backups have the problem rto_missed, while the meta leader changes
    interval: 1m
    input_series:
      - { series: 'meridian_backup_problem{job="meridian", instance="a", database="shop", problem="rto_missed"}', values: _ 1x1 stale }
      - { series: 'meridian_backup_problem{job="meridian", instance="b", database="shop", problem="rto_missed"}', values: _x3 1x3 stale }
    promql_expr_test:
      - { eval_time: 5m, expr: 'ALERTS{alertname="MeridianBackupObjectiveMissed", alertstate="firing"}' }
      - eval_time: 6m
        expr: 'ALERTS{alertname="MeridianBackupObjectiveMissed", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianBackupObjectiveMissed", alertstate="firing", job="meridian", severity="warning", database="shop", problem="rto_missed"}' }
      - { eval_time: 7m, expr: 'ALERTS{alertname="MeridianBackupObjectiveMissed", alertstate="firing"}' }

  - name: a database spends its budget
    interval: 1m
    input_series:
      - { series: 'meridian_budget{job="meridian", instance="a", database="shop"}', values: 50x3 80 }
      - { series: 'meridian_month_cost{job="meridian", instance="a", database="shop"}', values: 49 50 51 52 53 }
    promql_expr_test:
      - { eval_time: 1m, expr: 'ALERTS{alertname="MeridianOverBudget", alertstate="firing"}' }
      - eval_time: 2m
        expr: 'ALERTS{alertname="MeridianOverBudget", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianOverBudget", alertstate="firing", job="meridian", severity="warning", database="shop"}' }
      - { eval_time: 4m, expr: 'ALERTS{alertname="MeridianOverBudget", alertstate="firing"}' }

  - name: logins fail
    interval: 1m
    input_series:
      - { series: 'meridian_failed_logins_total{job="meridian", instance="a", port="client"}', values: 0 3x4 203x6 }
    promql_expr_test:
      - { eval_time: 5m, expr: 'ALERTS{alertname="MeridianFailedLogins", alertstate="firing"}' }
      - eval_time: 6m
        expr: 'ALERTS{alertname="MeridianFailedLogins", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianFailedLogins", alertstate="firing", job="meridian", severity="warning"}' }
      - { eval_time: 12m, expr: 'ALERTS{alertname="MeridianFailedLogins", alertstate="firing"}' }

  - name: the destination of backups is lost
    interval: 1m
    input_series:
      - { series: 'meridian_backup_problem{job="meridian", instance="a", database="shop", problem="destination_lost"}', values: _ 1x2 stale }
    promql_expr_test:
      - { eval_time: 2m, expr: 'ALERTS{alertname="MeridianBackupDestinationLost", alertstate="firing"}' }
      - eval_time: 3m
        expr: 'ALERTS{alertname="MeridianBackupDestinationLost", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianBackupDestinationLost", alertstate="firing", job="meridian", severity="critical", problem="destination_lost"}' }
      - { eval_time: 4m, expr: 'ALERTS{alertname="MeridianBackupDestinationLost", alertstate="firing"}' }

  - name: an archive lags
    interval: 1m
    input_series:
      - { series: 'meridian_backup_problem{job="meridian", instance="a", database="shop", problem="archive_lags"}', values: _ 1x5 stale }
    promql_expr_test:
      - { eval_time: 5m, expr: 'ALERTS{alertname="MeridianArchiveLags", alertstate="firing"}' }
      - eval_time: 6m
        expr: 'ALERTS{alertname="MeridianArchiveLags", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianArchiveLags", alertstate="firing", job="meridian", severity="warning", database="shop", problem="archive_lags"}' }
      - { eval_time: 7m, expr: 'ALERTS{alertname="MeridianArchiveLags", alertstate="firing"}' }

  - name: a migration from a Redis stalls
    interval: 1m
    input_series:
      - { series: 'meridian_live_migration_stalled{job="meridian", instance="a", database="shop"}', values: 0 1x2 0 }
    promql_expr_test:
      - { eval_time: 2m, expr: 'ALERTS{alertname="MeridianMigrationStalled", alertstate="firing"}' }
      - eval_time: 3m
        expr: 'ALERTS{alertname="MeridianMigrationStalled", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianMigrationStalled", alertstate="firing", job="meridian", severity="warning", database="shop"}' }
      - { eval_time: 4m, expr: 'ALERTS{alertname="MeridianMigrationStalled", alertstate="firing"}' }

  - name: a spool overflows, and another node reports a gap later
    interval: 1m
    input_series:
      - { series: 'meridian_archive_spool_dropped_bytes_total{job="meridian", instance="a", node="1"}', values: 0 0 500x50 }
      - { series: 'meridian_archive_gaps_total{job="meridian", instance="b", node="2"}', values: 0x29 1x20 }
    promql_expr_test:
      - { eval_time: 1m, expr: 'ALERTS{alertname="MeridianArchiveLosesChanges", alertstate="firing"}' }
      - eval_time: 2m
        expr: 'ALERTS{alertname="MeridianArchiveLosesChanges", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianArchiveLosesChanges", alertstate="firing", job="meridian", severity="critical", instance="a", node="1"}' }
      - eval_time: 31m
        expr: 'ALERTS{alertname="MeridianArchiveLosesChanges", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianArchiveLosesChanges", alertstate="firing", job="meridian", severity="critical", instance="b", node="2"}' }
      - { eval_time: 48m, expr: 'ALERTS{alertname="MeridianArchiveLosesChanges", alertstate="firing"}' }
