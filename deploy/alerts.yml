# Alerts for Prometheus. The section "Alerts" of README.md says what to do about each.
groups:
  - name: meridian
    rules:
      - alert: MeridianProcessDown
        expr: up{job="meridian"} == 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} does not answer"

      - alert: MeridianShardDown
        expr: max by (shard) (meridian_replica_leads) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "shard {{ $labels.shard }} has no leader with a majority: its commands fail"

      - alert: MeridianRedundancyLost
        expr: meridian_shard_replicas_up < meridian_shard_replicas
        for: 5m
        annotations:
          summary: "shard {{ $labels.shard }} lacks a copy"

      - alert: MeridianBlocked
        expr: meridian_blocked == 1
        for: 5m
        annotations:
          summary: "the cluster cannot reach its desired state ({{ $labels.why }}): `meridian status` names the remedy"

      - alert: MeridianReplicaStopped
        expr: meridian_replica_stopped == 1
        for: 1m
        annotations:
          summary: "the replica of shard {{ $labels.shard }} on node {{ $labels.node }} has stopped"

      - alert: MeridianReplicasDiverged
        expr: meridian_shard_diverged > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "replicas of shard {{ $labels.shard }} hold different data"

      - alert: MeridianReplicasNotCompared
        expr: meridian_shard_full_check_age_seconds > 172800
        for: 2h
        annotations:
          summary: "the replicas of shard {{ $labels.shard }} were not found equal for two days"

      - alert: MeridianReplicaBehind
        expr: meridian_follower_lag_entries > 10000
        for: 10m
        annotations:
          summary: "node {{ $labels.node }} is {{ $value }} entries behind in shard {{ $labels.shard }}"

      - alert: MeridianMemoryHigh
        expr: meridian_node_data_bytes > 0.9 * meridian_node_data_limit_bytes
        for: 10m
        annotations:
          summary: "node {{ $labels.node }} has used {{ $value | humanize1024 }}B, more than 90 % of maxmemory"

      - alert: MeridianErrors
        expr: sum by (code) (rate(meridian_errors_total{code=~"CLUSTERDOWN|TIMEOUT|MISCONF|OOM"}[5m])) > 0
        for: 2m
        annotations:
          summary: "{{ $value | humanize }} errors {{ $labels.code }} per second"

      - alert: MeridianLatencyHigh
        expr: histogram_quantile(0.99, sum by (le) (rate(meridian_command_duration_seconds_bucket[5m]))) > 0.25
        for: 10m
        annotations:
          summary: "one of 100 commands takes longer than {{ $value | humanizeDuration }}"

      - alert: MeridianClockOff
        expr: abs(meridian_node_clock_offset_seconds) > 0.5
        for: 5m
        annotations:
          summary: "the clock of node {{ $labels.node }} is off by {{ $value | humanizeDuration }}"

      - alert: MeridianDiskFull
        expr: meridian_node_disk_full == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "the disk of node {{ $labels.node }} is full"

      - alert: MeridianCertificateExpires
        expr: meridian_node_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        annotations:
          summary: "the certificate of node {{ $labels.node }} expires in {{ $value | humanizeDuration }}"
