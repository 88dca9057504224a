# Alerts for Prometheus. `job="dunlin"` is whatever scrapes /metrics of each node:
#
#   scrape_configs:
#     - job_name: dunlin
#       static_configs: [{targets: ["10.0.0.1:8101", "10.0.0.2:8101", "10.0.0.3:8101"]}]
#   rule_files: [prometheus-rules.yaml]

groups:
  - name: dunlin
    rules:
      - alert: DunlinNodeDown
        expr: up{job="dunlin"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: The others hold writes for it and go on. Start it again, or replace it if it is lost.

      - alert: DunlinNodesDown
        expr: count(up{job="dunlin"} == 0) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} nodes do not answer"
          description: Keys whose replicas are among them may not be readable.

      - alert: DunlinNotReady
        expr: dunlin_ready == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not ready"
          description: GET /readyz of the node says why.

      - alert: DunlinRequestsFail
        expr: |
          sum(rate(dunlin_http_requests_total{operation!="health", status=~"5.."}[5m]))
            / sum(rate(dunlin_http_requests_total{operation!="health"}[5m])) > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of all requests fail"
          description: "503: too few replicas in reach, or overload. 504: too few answers in time. 507: disks are full."

      - alert: DunlinSlow
        expr: |
          histogram_quantile(0.99,
            sum by (le, operation) (rate(dunlin_http_request_duration_seconds_bucket{operation=~"get|put|delete"}[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "one {{ $labels.operation }} in a hundred takes more than {{ $value | humanizeDuration }}"

      - alert: DunlinHintsStay
        expr: dunlin_hints > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has held writes for {{ $labels.target }} for over an hour"
          description: They go when that node is back. If it is lost, declare it dead (dunlin cluster leave --dead).

      - alert: DunlinTransferStands
        expr: dunlin_transfer_idle_seconds > 300
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has copied nothing for {{ $value | humanizeDuration }}, although it should"
          description: dunlin cluster status at that node says what stands in the way.

      - alert: DunlinDiskFills
        expr: |
          (dunlin_disk_free_bytes and predict_linear(dunlin_disk_free_bytes[6h], 86400) < 0)
            or dunlin_disk_free_bytes < 1e9
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "the disk of {{ $labels.instance }} is full, or will be within a day"
          description: "{{ $value | humanize1024 }}B are free. At storage.reserve_bytes puts are refused; deletes still go."

      - alert: DunlinDamage
        expr: increase(dunlin_corrupt_records_total[1d]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} damaged records on the disk of {{ $labels.instance }} within a day"
          description: They are copied from the other replicas. A disk that does it again is dying.

      - alert: DunlinRestartNeeded
        expr: dunlin_corruption_needs_restart == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has met damage that only a restart repairs"

      - alert: DunlinCertificateExpires
        expr: dunlin_certificate_expiration_timestamp_seconds - time() < 21 * 86400
        labels: {severity: warning}
        annotations:
          summary: "the certificate {{ $labels.certificate }} of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "peer: dunlin certs issue. http: dunlin certs http, or whoever has signed it. Nodes take new files without a restart."

      - alert: DunlinChangeWaits
        expr: max(dunlin_live_layouts) > 1 and on() count(up{job="dunlin"} == 0) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: a change of the layout waits for a node that is down
          description: "Nothing is lost, and nothing moves. Start the node, or declare it dead: dunlin cluster leave NODE --dead. If that is done, scrape it no longer."

      - alert: DunlinChangeUnfinished
        expr: max(dunlin_live_layouts) > 1
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: a change of the layout has been under way for six hours
          description: "dunlin cluster layout says how far each node is and whom the change waits for; dunlin cluster status, what has come from whom. Much data takes long: repair.bootstrap_rate is the pace."

      - alert: DunlinLayoutsDiffer
        expr: max(dunlin_layout_version) != min(dunlin_layout_version)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: nodes do not agree about the layout
          description: Some node cannot be reached by the others.
