# Prometheus alerting rules. They assume a job named `dunlin` that scrapes /metrics on each node:
#
#   scrape_configs:
#     - job_name: dunlin
#       static_configs: [{targets: ["10.0.0.1:8101", "10.0.0.2:8101", "10.0.0.3:8101"]}]
#   rule_files: [prometheus-rules.yaml]
#
# prometheus-kubernetes.yaml has such a job for Kubernetes, with HTTPS and a token.

groups:
  - name: dunlin
    rules:
      - alert: DunlinClusterDown
        expr: absent(up{job="dunlin"} == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: no node can be scraped
          description: All nodes are down, are missing from service discovery, or reject the token. The job must be named dunlin.

      - alert: DunlinNodeMissing
        expr: max(dunlin_layout_nodes) - count(up{job="dunlin"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} of the cluster's nodes are not among the scrape targets"
          description: dunlin cluster status shows whether they are down. If they are up, check service discovery.

      - alert: DunlinNodeDown
        expr: up{job="dunlin"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is down"
          description: The other nodes keep serving and store hints for it. Restart it, or replace it if it is lost.

      - alert: DunlinNodesDown
        expr: |
          count(up{job="dunlin"} == 0) > 1
            or max(dunlin_layout_nodes) - max(dunlin_members{state="alive"}) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} nodes are down"
          description: Keys with several replicas on these nodes may be unreadable.

      - alert: DunlinPeersUnreachable
        expr: dunlin_members{state="alive"} < scalar(count(dunlin_ready))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach some nodes that are running"
          description: Run dunlin cluster status against that node. Check the network and the peer certificates.

      - alert: DunlinNotReady
        expr: dunlin_ready == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not ready"
          description: GET /readyz on the node lists the reasons.

      # Each operation has its own ratio, so that many reads do not hide failing writes. The window is shorter than
      # `for`, so that one burst of errors does not page.
      - alert: DunlinRequestsFail
        expr: |
          sum by (operation) (rate(dunlin_server_errors_total{code!="quota_exceeded"}[3m])) / sum by (operation) (
            rate(dunlin_http_requests_total{operation!~"admin|changes|cluster|commits|health|metrics|other"}[3m])
              or rate(dunlin_batch_operations_total[3m])
          ) > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the {{ $labels.operation }} operations fail"
          description: The label `code` of dunlin_server_errors_total gives the cause.

      - alert: DunlinSlow
        expr: |
          histogram_quantile(0.99,
            sum by (le, operation) (rate(dunlin_http_request_duration_seconds_bucket{operation=~"get|put|patch|delete"}[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "p99 latency of {{ $labels.operation }} is {{ $value | humanizeDuration }}"

      - alert: DunlinHintsUndelivered
        expr: dunlin_hints > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has stored hints for {{ $labels.target }} for over an hour"
          description: Hints are delivered when that node returns. If it is lost, declare it dead (dunlin cluster leave --dead).

      - alert: DunlinBootstrapStalled
        expr: dunlin_transfer_idle_seconds > 300
        labels: {severity: warning}
        annotations:
          summary: "bootstrapping on {{ $labels.instance }} has made no progress for {{ $value | humanizeDuration }}"
          description: Run dunlin cluster status against that node to see the cause.

      - alert: DunlinDiskFilling
        expr: |
          ((dunlin_disk_free_bytes and predict_linear(dunlin_disk_free_bytes[6h], 86400) < 0)
            or dunlin_disk_free_bytes < 1e9) unless dunlin_memory_limit_bytes > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "the disk of {{ $labels.instance }} is full, or will be within a day"
          description: "{{ $value | humanize1024 }}B are free. Below storage.reserve_bytes, puts are refused but deletes still work."

      - alert: DunlinMemoryNearlyFull
        expr: dunlin_memory_data_bytes > 0.9 * dunlin_memory_limit_bytes
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "the in-memory store of {{ $labels.instance }} uses more than 90% of its limit"
          description: Puts are refused at the limit. Delete keys, raise the limit or add nodes.

      - alert: DunlinKeysUnavailable
        expr: dunlin_unavailable_partitions > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "keys in {{ $value }} partitions are unavailable at {{ $labels.instance }}"
          description: >-
            dunlin cluster status names the partitions and the remedy. Start the nodes that are down, or remove lost
            ones (dunlin cluster leave --dead). If all nodes are up, strong keys need dunlin cluster recover.

      - alert: DunlinQuotaNearlyFull
        expr: |
          sum by (job, namespace) (dunlin_namespace_used_bytes)
            > 0.9 * max by (job, namespace) (dunlin_namespace_max_bytes)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "the namespace {{ $labels.namespace }} uses more than 90% of its quota"
          description: Writes get 507 once it is full. Delete keys or raise max_bytes.

      - alert: DunlinDiskStalled
        expr: dunlin_disk_stalled == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "a write, fsync or read hangs on the disk of {{ $labels.instance }}"
          description: The other replicas serve its keys. Check the device, and replace the node if it does not recover.

      - alert: DunlinCorruption
        expr: increase(dunlin_corrupt_records_total[1d]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} corrupt records on the disk of {{ $labels.instance }} within a day"
          description: They are restored from other replicas. Replace the disk if this happens again.

      - alert: DunlinRestartNeeded
        expr: dunlin_corruption_needs_restart == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has found corruption that only a restart can repair"

      - alert: DunlinCertificateExpires
        expr: dunlin_certificate_expiration_timestamp_seconds - time() < 21 * 86400
        labels: {severity: warning}
        annotations:
          summary: "the certificate {{ $labels.certificate }} of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "Renew a peer certificate with dunlin certs issue, and an http certificate with dunlin certs http or your own CA. Nodes load new files without a restart."

      - alert: DunlinClockSkew
        expr: max by (member) (abs(dunlin_clock_skew_seconds)) > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the clock of {{ $labels.member }} differs from the cluster time by {{ $value | humanizeDuration }}"
          description: "The node uses the median of all clocks instead, which is right only while most clocks are. Check NTP on that node."

      - alert: DunlinSettingsDiffer
        expr: max(dunlin_setting_differences) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: settings that should be equal differ between nodes
          description: "dunlin cluster status shows the settings and the nodes. Correct the settings and restart those nodes."

      - alert: DunlinRestoreUnfinished
        expr: max(dunlin_unfinished_restores) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: a restore is unfinished, so its keys are unavailable and backups are refused
          description: "If dunlin restore has stopped, run it again. To keep the partial data instead, run the command that dunlin cluster status shows."

      - alert: DunlinBackupOld
        expr: time() - max(dunlin_last_backup_timestamp_seconds{prefix=""}) > 26 * 3600
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "the last backup or restore point of all keys is {{ $value | humanizeDuration }} old"
          description: Check the job that runs dunlin backup. If it was stopped on purpose, use POST /admin/backups/forget.

      - alert: DunlinRestorePointOld
        expr: time() - max by (prefix) (dunlin_last_backup_timestamp_seconds{kind="restore_point"}) > 3 * 60
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: 'the last restore point of {{ or $labels.prefix "all keys" }} is {{ $value | humanizeDuration }} old'
          description: >-
            Check dunlin backup --follow. If it was stopped on purpose, send
            {"kind": "restore_point", "prefix": "{{ $labels.prefix }}"} to POST /admin/backups/forget.

      - alert: DunlinChangeWaits
        expr: max(dunlin_live_layouts) > 1 and on() (up{job="dunlin"} == 0 or dunlin_members{state="down"} > 0)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: a layout change is waiting for a node that is down
          description: "No data is lost, but the change cannot proceed. Start the node, or run dunlin cluster leave NODE --dead and remove it from the scrape targets."

      - alert: DunlinChangeUnfinished
        expr: max(dunlin_live_layouts) > 1
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: a layout change has been running for six hours
          description: "dunlin cluster layout shows each node's progress, and dunlin cluster status shows the time left. Transfers slow down under client load, and repair.bootstrap_rate limits them if it is set."

      - alert: DunlinLayoutsDiffer
        expr: max(dunlin_layout_version) != min(dunlin_layout_version)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: nodes have different layout versions
          description: A node is probably unreachable from the others.
