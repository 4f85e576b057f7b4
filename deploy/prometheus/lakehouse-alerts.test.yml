# `promtool test rules lakehouse-alerts.test.yml`: each alert fires when it should and not before.
rule_files:
  - lakehouse-alerts.yml

evaluation_interval: 1m

tests:
  - name: DanubeLakehouseDown
    interval: 1m
    input_series:
      - {series: 'up{instance="b",job="danube-lakehouse"}', values: "1x5 0x90"}
    alert_rule_test:
      - {eval_time: 10m, alertname: DanubeLakehouseDown, exp_alerts: []}
      - eval_time: 12m
        alertname: DanubeLakehouseDown
        exp_alerts:
          - exp_labels: {severity: ticket, instance: b, job: danube-lakehouse}
            exp_annotations:
              summary: "Exporter b is unreachable"
              action: "Read its logs and restart it. It resumes at the offsets in each table."

  - name: DanubeLakehouseFailing
    interval: 1m
    input_series:
      - {series: 'danube_lakehouse_errors_total{instance="b",table="a.t"}', values: "0x5 1+1x90"}
    alert_rule_test:
      - {eval_time: 20m, alertname: DanubeLakehouseFailing, exp_alerts: []}
      - eval_time: 22m
        alertname: DanubeLakehouseFailing
        exp_alerts:
          - exp_labels: {severity: ticket, instance: b, table: a.t}
            exp_annotations:
              summary: "The export to a.t keeps failing"
              action: "The exporter's logs say whether the broker, the catalog or the store fails."

  - name: DanubeLakehouseStalled
    interval: 1m
    input_series:
      - {series: 'danube_lakehouse_lag{instance="b",table="a.t"}', values: "5x95"}
      - {series: 'danube_lakehouse_commits_total{instance="b",table="a.t"}', values: "0+1x10 10x85"}
    alert_rule_test:
      - {eval_time: 70m, alertname: DanubeLakehouseStalled, exp_alerts: []}
      - eval_time: 85m
        alertname: DanubeLakehouseStalled
        exp_alerts:
          - exp_labels: {severity: ticket, instance: b, table: a.t}
            exp_annotations:
              summary: "Table a.t is behind and has had no commit for an hour"
              action: "Read the exporter's logs, and check compaction.max_flush_interval_seconds."

  - name: DanubeLakehouseMissedMessages
    interval: 1m
    input_series:
      - {series: 'danube_lakehouse_removed_offsets_total{instance="b",table="a.t"}', values: "_x6 4x90"}
    alert_rule_test:
      - {eval_time: 5m, alertname: DanubeLakehouseMissedMessages, exp_alerts: []}
      - eval_time: 7m
        alertname: DanubeLakehouseMissedMessages
        exp_alerts:
          - exp_labels: {severity: page, instance: b, table: a.t}
            exp_annotations:
              summary: "Messages were removed before their export to a.t"
              action: "The exporter's logs name the offsets. Check the topic's retention, and whether it was purged."

  - name: DanubeLakehouseErrorRows
    interval: 1m
    input_series:
      - {series: 'danube_lakehouse_error_rows_total{instance="b",table="a.t"}', values: "0x5 1x90"}
    alert_rule_test:
      - {eval_time: 5m, alertname: DanubeLakehouseErrorRows, exp_alerts: []}
      - eval_time: 7m
        alertname: DanubeLakehouseErrorRows
        exp_alerts:
          - exp_labels: {severity: ticket, instance: b, table: a.t}
            exp_annotations:
              summary: "Table a.t has new rows that do not fit their schema"
              action: "Select the rows whose error column is not null. Their payload is kept."

  - name: DanubeLakehouseManyManifests
    interval: 1m
    input_series:
      - {series: 'danube_lakehouse_manifests{instance="b",table="a.t"}', values: "1000x5 1001x90"}
    alert_rule_test:
      - {eval_time: 65m, alertname: DanubeLakehouseManyManifests, exp_alerts: []}
      - eval_time: 67m
        alertname: DanubeLakehouseManyManifests
        exp_alerts:
          - exp_labels: {severity: ticket, instance: b, table: a.t}
            exp_annotations:
              summary: "Table a.t has over 1,000 manifests"
              action: "Compact the table and rewrite its manifests with your catalog or query engine."
