# Alert rules for danube-lakehouse, with the conventions of alerts.yml. Add this file to `rule_files`,
# and scrape the exporter's `metrics_addr` as the job `danube-lakehouse`.
groups:
  - name: danube-lakehouse
    rules:
      - alert: DanubeLakehouseDown
        expr: up{job="danube-lakehouse"} == 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Exporter {{ $labels.instance }} is unreachable"
          action: "Read its logs and restart it. It resumes at the offsets in each table."

      - alert: DanubeLakehouseFailing
        expr: increase(danube_lakehouse_errors_total[10m]) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "The export to {{ $labels.table }} keeps failing"
          action: "The exporter's logs say whether the broker, the catalog or the store fails."

      - alert: DanubeLakehouseStalled
        expr: danube_lakehouse_lag > 0 and increase(danube_lakehouse_commits_total[10m]) == 0
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "Table {{ $labels.table }} is behind and has had no commit for an hour"
          action: "Read the exporter's logs, and check compaction.max_flush_interval_seconds."

      # The second term covers a gap that the exporter finds before its first scrape.
      - alert: DanubeLakehouseMissedMessages
        expr: |
          increase(danube_lakehouse_removed_offsets_total[1h]) > 0
            or (danube_lakehouse_removed_offsets_total > 0 unless danube_lakehouse_removed_offsets_total offset 1h)
        labels: {severity: page}
        annotations:
          summary: "Messages were removed before their export to {{ $labels.table }}"
          action: "The exporter's logs name the offsets. Check the topic's retention, and whether it was purged."

      - alert: DanubeLakehouseErrorRows
        expr: increase(danube_lakehouse_error_rows_total[30m]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "Table {{ $labels.table }} has new rows that do not fit their schema"
          action: "Select the rows whose error column is not null. Their payload is kept."

      - alert: DanubeLakehouseManyManifests
        expr: danube_lakehouse_manifests > 1000
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "Table {{ $labels.table }} has over 1,000 manifests"
          action: "Compact the table and rewrite its manifests with your catalog or query engine."
