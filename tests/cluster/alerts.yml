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

  - name: a critical finding
    interval: 1m
    input_series:
      - { series: 'meridian_finding{job="meridian", instance="a", check="region_down", severity="critical", subject="region fra"}', values: _x3 1 stale }
    promql_expr_test:
      - { eval_time: 2m, expr: 'ALERTS{alertname="MeridianCritical", alertstate="firing"}' }
      - eval_time: 3m
        expr: 'ALERTS{alertname="MeridianCritical", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianCritical", alertstate="firing", job="meridian", severity="critical", check="region_down", subject="region fra"}' }
      - { eval_time: 5m, expr: 'ALERTS{alertname="MeridianCritical", alertstate="firing"}' }

  - name: a warning lasts while the meta leader changes
    interval: 1m
    input_series:
      - { series: 'meridian_finding{job="meridian", instance="a", check="throttled", severity="warning", subject="database shop", database="shop"}', values: 1x2 stale }
      - { series: 'meridian_finding{job="meridian", instance="b", check="throttled", severity="warning", subject="database shop", database="shop"}', values: _x3 1x2 stale }
    promql_expr_test:
      - { eval_time: 4m, expr: 'ALERTS{alertname="MeridianWarning", alertstate="firing"}' }
      - eval_time: 5m
        expr: 'ALERTS{alertname="MeridianWarning", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianWarning", alertstate="firing", job="meridian", severity="warning", check="throttled", subject="database shop", database="shop"}' }
      - { eval_time: 7m, expr: 'ALERTS{alertname="MeridianWarning", alertstate="firing"}' }

  - name: no node checks the health
    interval: 1m
    input_series:
      - { series: 'up{job="meridian", instance="a"}', values: 1x8 }
      - { series: 'meridian_health_check_age_seconds{job="meridian", instance="a"}', values: 3x2 stale _ _ 3 }
    promql_expr_test:
      - { eval_time: 4m, expr: 'ALERTS{alertname="MeridianHealthUnchecked", alertstate="firing"}' }
      - eval_time: 5m
        expr: 'ALERTS{alertname="MeridianHealthUnchecked", alertstate="firing"}'
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="MeridianHealthUnchecked", alertstate="firing", job="meridian", severity="critical"}' }
      - { eval_time: 6m, expr: 'ALERTS{alertname="MeridianHealthUnchecked", alertstate="firing"}' }
