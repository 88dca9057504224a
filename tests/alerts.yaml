# Tests of the alert rules, for `promtool test rules`. Each check lists all alerts that fire at its time.
rule_files: [../configs/prometheus-rules.yaml]
evaluation_interval: 1m

tests:
  - name: all nodes vanish from service discovery
    interval: 1m
    input_series:
      - {series: 'up{job="dunlin", instance="a"}', values: 1 1 stale}
      - {series: 'up{job="dunlin", instance="b"}', values: 1 1 stale}
      - {series: 'up{job="dunlin", instance="c"}', values: 1 1 stale}
    promql_expr_test:
      - expr: &firing group by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="DunlinClusterDown", severity="critical"}', value: 1}

  - name: the only node is down
    interval: 1m
    input_series:
      - {series: 'up{job="dunlin", instance="a"}', values: 1 0x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="DunlinClusterDown", severity="critical"}', value: 1}
          - {labels: '{alertname="DunlinNodeDown", severity="warning"}', value: 1}

  - name: one node is down
    interval: 1m
    input_series:
      - {series: 'up{job="dunlin", instance="a"}', values: 1x30}
      - {series: 'up{job="dunlin", instance="b"}', values: 1x30}
      - {series: 'up{job="dunlin", instance="c"}', values: 1 0x30}
      - {series: 'dunlin_layout_nodes', values: 3x30}
      - {series: 'dunlin_members{state="alive"}', values: 3 2x30}
    promql_expr_test:
      - {expr: *firing, eval_time: 2m, exp_samples: []}
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="DunlinNodeDown", severity="warning"}', value: 1}

  - name: one node stops and vanishes
    interval: 1m
    input_series:
      - {series: 'up{job="dunlin", instance="a"}', values: 1x30}
      - {series: 'up{job="dunlin", instance="b"}', values: 1x30}
      - {series: 'up{job="dunlin", instance="c"}', values: 1 1 stale}
      - {series: 'dunlin_layout_nodes', values: 3x30}
      - {series: 'dunlin_members{state="alive"}', values: 3 3 2x30}
    promql_expr_test:
      - {expr: *firing, eval_time: 3m, exp_samples: []}
      - expr: *firing
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="DunlinNodeMissing", severity="warning"}', value: 1}

  - name: two nodes stop and vanish
    interval: 1m
    input_series:
      - {series: 'up{job="dunlin", instance="a"}', values: 1x30}
      - {series: 'up{job="dunlin", instance="b"}', values: 1 1 stale}
      - {series: 'up{job="dunlin", instance="c"}', values: 1 1 stale}
      - {series: 'dunlin_layout_nodes', values: 3x30}
      - {series: 'dunlin_members{state="alive"}', values: 3 3 1x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="DunlinNodeMissing", severity="warning"}', value: 1}
          - {labels: '{alertname="DunlinNodesDown", severity="critical"}', value: 1}

  - name: one of three nodes survives
    interval: 1m
    input_series:
      - {series: 'up{job="dunlin", instance="a"}', values: 1x30}
      - {series: 'up{job="dunlin", instance="b"}', values: 1 0x30}
      - {series: 'up{job="dunlin", instance="c"}', values: 1 0x30}
      - {series: 'dunlin_unavailable_partitions{instance="a"}', values: 0 256x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="DunlinKeysUnavailable", severity="critical"}', value: 1}
          - {labels: '{alertname="DunlinNodeDown", severity="warning"}', value: 1}
          - {labels: '{alertname="DunlinNodesDown", severity="critical"}', value: 1}

  - name: two running nodes vanish
    interval: 1m
    input_series:
      - {series: 'up{job="dunlin", instance="a"}', values: 1x30}
      - {series: 'up{job="dunlin", instance="b"}', values: 1 1 stale}
      - {series: 'up{job="dunlin", instance="c"}', values: 1 1 stale}
      - {series: 'dunlin_layout_nodes', values: 3x30}
      - {series: 'dunlin_members{state="alive"}', values: 3x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="DunlinNodeMissing", severity="warning"}', value: 1}

  - name: a node is removed from the cluster
    interval: 1m
    input_series:
      - {series: 'up{job="dunlin", instance="a"}', values: 1x30}
      - {series: 'up{job="dunlin", instance="b"}', values: 1x30}
      - {series: 'up{job="dunlin", instance="c"}', values: 1 1 stale}
      - {series: 'dunlin_layout_nodes', values: 3 2x30}
      - {series: 'dunlin_members{state="alive"}', values: 3 3 2x30}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: []}

  - name: running nodes cannot reach each other
    interval: 1m
    input_series:
      - {series: 'up{job="dunlin", instance="a"}', values: 1x30}
      - {series: 'up{job="dunlin", instance="b"}', values: 1x30}
      - {series: 'dunlin_ready{instance="a"}', values: 1x30}
      - {series: 'dunlin_ready{instance="b"}', values: 1x30}
      - {series: 'dunlin_members{state="alive"}', values: 2 1x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="DunlinPeersUnreachable", severity="warning"}', value: 1}

  - name: the writes of batches fail among many reads
    interval: 1m
    input_series:
      - {series: 'up{job="dunlin", instance="a"}', values: 1x30}
      - {series: 'dunlin_http_requests_total{operation="batch", status="200"}', values: 0+60x30}
      - {series: 'dunlin_batch_operations_total{operation="batch_read"}', values: 0+60000x30}
      - {series: 'dunlin_batch_operations_total{operation="batch_write"}', values: 0+60x30}
      - {series: 'dunlin_server_errors_total{operation="batch_write", code="too_few_replicas"}', values: 0+60x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="DunlinRequestsFail", severity="critical"}', value: 1}

  - name: disks are full
    interval: 1m
    input_series:
      - {series: 'up{job="dunlin", instance="a"}', values: 1x30}
      - {series: 'dunlin_http_requests_total{operation="put", status="507"}', values: 0+60x30}
      - {series: 'dunlin_server_errors_total{operation="put", code="disk_full"}', values: 0+60x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="DunlinRequestsFail", severity="critical"}', value: 1}

  - name: a tenant reaches its quota
    interval: 1m
    input_series:
      - {series: 'up{job="dunlin", instance="a"}', values: 1x30}
      - {series: 'dunlin_http_requests_total{operation="put", status="507"}', values: 0+60x30}
      - {series: 'dunlin_server_errors_total{operation="put", code="quota_exceeded"}', values: 0+60x30}
      - {series: 'dunlin_batch_operations_total{operation="batch_write"}', values: 0+60x30}
      - {series: 'dunlin_server_errors_total{operation="batch_write", code="quota_exceeded"}', values: 0+60x30}
      - {series: 'dunlin_namespace_used_bytes{namespace="a/"}', values: 100x30}
      - {series: 'dunlin_namespace_max_bytes{namespace="a/"}', values: 100x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="DunlinQuotaNearlyFull", severity="warning"}', value: 1}

  - name: requests fail for two minutes
    interval: 1m
    input_series:
      - {series: 'up{job="dunlin", instance="a"}', values: 1x30}
      - {series: 'dunlin_http_requests_total{operation="put", status="504"}', values: 0 60 120x30}
      - {series: 'dunlin_server_errors_total{operation="put", code="outcome_unknown"}', values: 0 60 120x30}
    promql_expr_test:
      - {expr: *firing, eval_time: 6m, exp_samples: []}

  - name: clients and health checks get expected errors
    interval: 1m
    input_series:
      - {series: 'up{job="dunlin", instance="a"}', values: 1x30}
      - {series: 'dunlin_http_requests_total{operation="get", status="404"}', values: 0+60x30}
      - {series: 'dunlin_http_requests_total{operation="health", status="503"}', values: 0+60x30}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: []}

  - name: an in-memory store fills up
    interval: 1m
    input_series:
      - {series: 'up{job="dunlin", instance="a"}', values: 1x30}
      - {series: 'dunlin_disk_free_bytes', values: 5x30}
      - {series: 'dunlin_memory_data_bytes', values: 95x30}
      - {series: 'dunlin_memory_limit_bytes', values: 100x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="DunlinMemoryNearlyFull", severity="warning"}', value: 1}

  - name: the full backup is 26 hours old after ten minutes, and that of a prefix is new
    interval: 1m
    input_series:
      - {series: 'up{job="dunlin", instance="a"}', values: 1x30}
      - {series: 'dunlin_last_backup_timestamp_seconds{kind="file"}', values: -93000x30}
      - {series: 'dunlin_last_backup_timestamp_seconds{kind="file", prefix="a/"}', values: 0+60x30}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: []}
      - expr: *firing
        eval_time: 13m
        exp_samples:
          - {labels: '{alertname="DunlinBackupOld", severity="warning"}', value: 1}

  - name: restore points have replaced backup files
    interval: 1m
    input_series:
      - {series: 'up{job="dunlin", instance="a"}', values: 1x30}
      - {series: 'dunlin_last_backup_timestamp_seconds{kind="file"}', values: -900000x30}
      - {series: 'dunlin_last_backup_timestamp_seconds{kind="file", prefix="a/"}', values: -900000x30}
      - {series: 'dunlin_last_backup_timestamp_seconds{kind="restore_point"}', values: 0+60x30}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: []}

  - name: restore points stop, and their record is removed
    interval: 1m
    input_series:
      - {series: 'up{job="dunlin", instance="a"}', values: 1x30}
      - {series: 'dunlin_last_backup_timestamp_seconds{kind="restore_point"}', values: 0x10 stale}
      - {series: 'dunlin_last_backup_timestamp_seconds{kind="restore_point", prefix="a/"}', values: 0+60x30}
    promql_expr_test:
      - {expr: *firing, eval_time: 3m, exp_samples: []}
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="DunlinRestorePointOld", severity="warning"}', value: 1}
      - {expr: *firing, eval_time: 11m, exp_samples: []}
