# `promtool test rules alerts.test.yml`: each alert fires when it should and not before.
rule_files:
  - alerts.yml

evaluation_interval: 15s

tests:
  - name: a healthy broker triggers no alerts
    interval: 15s
    input_series:
      - {series: 'up{job="danube",instance="b"}', values: "1x80"}
      - {series: 'danube_leader_election_state{job="danube",instance="b"}', values: "1x80"}
      - {series: 'danube_leader_election_state{job="danube",instance="follower"}', values: "0x80"}
      - {series: 'danube_wal_damaged_topics{instance="b"}', values: "0x80"}
      - {series: 'danube_wal_failures_total{instance="b"}', values: "0x80"}
      # Its only tasks are due next week, and an autoscaler has stopped the workers.
      - {series: 'danube_subscription_lag_messages{topic="/a/t",subscription="s"}', values: "7x80"}
      - {series: 'danube_subscription_active_consumers{topic="/a/t",subscription="s"}', values: "0x80"}
      - {series: 'danube_subscription_oldest_unacked_age_seconds{topic="/a/t",subscription="s"}', values: "3600+15x80"}
      - {series: 'danube_depth_oldest_ready_seconds{topic="/a/t",subscription="s"}', values: "0x80"}
      - {series: 'danube_depth_unattended_messages{topic="/a/t",subscription="s"}', values: "0x80"}
      - {series: 'danube_producer_send_total{instance="b",topic="/a/t",result="ok"}', values: "0+1000x80"}
      - {series: 'danube_producer_send_total{instance="b",topic="/a/t",result="error",error_code="INVALID_ARGUMENT"}', values: "0+1x80"}
    alert_rule_test:
      - {eval_time: 20m, alertname: DanubeDown, exp_alerts: []}
      - {eval_time: 20m, alertname: DanubeCatalogWithoutLeader, exp_alerts: []}
      - {eval_time: 20m, alertname: DanubeTopicDamaged, exp_alerts: []}
      - {eval_time: 20m, alertname: DanubeWritesFail, exp_alerts: []}
      - {eval_time: 20m, alertname: DanubeNobodyConsumes, exp_alerts: []}
      - {eval_time: 20m, alertname: DanubeOldMessages, exp_alerts: []}
      - {eval_time: 20m, alertname: DanubePublishesRefused, exp_alerts: []}

  - name: broker down, corrupt log, write failures and no leader
    interval: 15s
    input_series:
      - {series: 'up{job="danube",instance="b"}', values: "1x3 0x20"}
      - {series: 'danube_wal_damaged_topics{instance="b"}', values: "0x3 2x20"}
      - {series: 'danube_wal_failures_total{instance="b"}', values: "0x3 1x20"}
      - {series: 'danube_upload_failing{instance="b"}', values: "0x3 1x20"}
      - {series: 'danube_leader_election_state{job="danube",instance="b"}', values: "1x3 0x20"}
    alert_rule_test:
      - eval_time: 1m
        alertname: DanubeDown
        exp_alerts: []
      - eval_time: 3m
        alertname: DanubeDown
        exp_alerts:
          - exp_labels: {severity: page, job: danube, instance: b}
            exp_annotations:
              summary: "Broker b is unreachable"
              action: "Check that the process is running, and read its logs. Restart it with the same data directory, which holds the acknowledged messages."
      - eval_time: 3m
        alertname: DanubeTopicDamaged
        exp_alerts:
          - exp_labels: {severity: page, instance: b}
            exp_annotations:
              summary: "2 topics on b are unavailable because the message log is corrupt"
              action: "The broker's logs give the file, position and topic. Stop the broker and run `danube doctor DATA_DIR`."
      - eval_time: 3m
        alertname: DanubeWritesFail
        exp_alerts:
          - exp_labels: {severity: page, instance: b}
            exp_annotations:
              summary: "Broker b cannot write to its message log"
              action: "Check whether the disk is full or failing. Publishing resumes automatically once space is available."
      - eval_time: 3m
        alertname: DanubeUploadsFail
        exp_alerts:
          - exp_labels: {severity: page, instance: b}
            exp_annotations:
              summary: "Broker b cannot upload its log to its replicas or shared storage"
              action: "Run `danube ctl cluster status` for the cause. Topics that depend on replication or shared storage reject publishes until it is fixed."
      - eval_time: 3m
        alertname: DanubeCatalogWithoutLeader
        exp_alerts:
          - exp_labels: {severity: page, job: danube}
            exp_annotations:
              summary: "No broker of job danube is the Raft leader of the catalog"
              action: "Metadata cannot be changed without a leader. Run `danube ctl cluster status` to see which brokers are reachable, and check their logs for Raft errors."

  - name: health problems alert once per cluster, and a failing log alerts without traffic
    interval: 15s
    input_series:
      - {series: 'danube_health_problems{job="danube",instance="a",problem="no_quorum"}', values: "0x3 1x80"}
      - {series: 'danube_health_problems{job="danube",instance="b",problem="no_quorum"}', values: "0x3 1x80"}
      - {series: 'danube_health_problems{job="danube",instance="b",problem="disk_full"}', values: "0x84"}
      - {series: 'danube_health_problems{job="danube",instance="b",problem="log_failing"}', values: "1x84"}
      - {series: 'danube_health_problems{job="danube",instance="b",problem="recovering"}', values: "1x84"}
      - {series: 'danube_wal_failures_total{instance="b"}', values: "1x84"}
      - {series: 'danube_wal_failing{instance="b"}', values: "1x84"}
    alert_rule_test:
      - {eval_time: 1m, alertname: DanubeClusterDegraded, exp_alerts: []}
      - {eval_time: 10m, alertname: DanubeRecoveryIsSlow, exp_alerts: []}
      - eval_time: 3m
        alertname: DanubeClusterDegraded
        exp_alerts:
          - exp_labels: {severity: page, job: danube, problem: no_quorum}
            exp_annotations:
              summary: "The cluster of job danube is not healthy: no_quorum"
              action: "Run `danube ctl cluster status`, which names the broker, the cause and the remedy."
      - eval_time: 20m
        alertname: DanubeRecoveryIsSlow
        exp_alerts:
          - exp_labels: {severity: ticket, job: danube}
            exp_annotations:
              summary: "A broker of job danube has not finished republishing messages after a failover"
              action: "Run `danube ctl cluster status`, which names the broker, the cause and the remedy."
      - eval_time: 20m
        alertname: DanubeWritesFail
        exp_alerts:
          - exp_labels: {severity: page, instance: b}
            exp_annotations:
              summary: "Broker b cannot write to its message log"
              action: "Check whether the disk is full or failing. Publishing resumes automatically once space is available."

  - name: an estimated depth and a hung consumer
    interval: 1m
    input_series:
      - {series: 'danube_depth_oldest_ready_seconds{instance="b",topic="/a/cold"}', values: "960x40"}
      - {series: 'danube_depth_unattended_messages{instance="b",topic="/a/cold"}', values: "9x40"}
      - {series: 'danube_depth_incomplete{instance="b",topic="/a/cold"}', values: "1x40"}
      - {series: 'danube_subscription_oldest_unacked_age_seconds{instance="b",topic="/a/hung"}', values: "960x40"}
      - {series: 'danube_subscription_in_flight_messages{instance="b",topic="/a/hung"}', values: "3x40"}
      - {series: 'danube_subscription_lag_messages{instance="b",topic="/a/hung"}', values: "3x40"}
    alert_rule_test:
      - {eval_time: 20m, alertname: DanubeNobodyConsumes, exp_alerts: []}
      - eval_time: 20m
        alertname: DanubeOldMessages
        exp_alerts:
          - exp_labels: {severity: ticket, instance: b, topic: /a/hung}
            exp_annotations:
              summary: "A message of /a/hung has waited for 16m 0s"
              action: "Run `danube ctl topics why TOPIC -s SUBSCRIPTION` to see why delivery is not progressing."
      - eval_time: 31m
        alertname: DanubeDepthIncomplete
        exp_alerts:
          - exp_labels: {severity: ticket, instance: b, topic: /a/cold}
            exp_annotations:
              summary: "The backlog of /a/cold cannot be counted completely"
              action: "Run `danube ctl topics why TOPIC -s SUBSCRIPTION`, and check the use of limits.delivery_bytes. The alerts on old and unconsumed messages do not cover this queue meanwhile."

  - name: lost messages, blocked or stalled subscriptions, backlog and dead letters
    interval: 15s
    input_series:
      - {series: 'danube_subscription_gap_messages_total{topic="/a/t",subscription="s"}', values: "0x3 4x100"}
      - {series: 'danube_subscription_terminal_blocked{topic="/a/t",subscription="s"}', values: "0x3 1x100"}
      - {series: 'danube_subscription_stall_total{topic="/a/t",subscription="s"}', values: "0x3 1x100"}
      - {series: 'danube_depth_oldest_ready_seconds{topic="/a/t",subscription="s"}', values: "0+15x100"}
      - {series: 'danube_depth_unattended_messages{topic="/a/t",subscription="s"}', values: "9x100"}
      - {series: 'danube_depth_unattended_messages{topic="/a/misspelt"}', values: "50x100"}
      - {series: 'danube_subscription_dlq_total{topic="/a/t",subscription="s"}', values: "0x3 2x100"}
    alert_rule_test:
      - eval_time: 2m
        alertname: DanubeMessagesLost
        exp_alerts:
          - exp_labels: {severity: page, topic: /a/t, subscription: s}
            exp_annotations:
              summary: "Subscription s of /a/t skipped messages that are missing from the log"
              action: "The broker's logs give the offsets. Run `danube doctor` to find the cause: retention that is too short, a power loss or corruption."
      - {eval_time: 2m, alertname: DanubeSubscriptionBlocked, exp_alerts: []}
      - eval_time: 7m
        alertname: DanubeSubscriptionBlocked
        exp_alerts:
          - exp_labels: {severity: page, topic: /a/t, subscription: s}
            exp_annotations:
              summary: "Subscription s of /a/t is blocked by 1 permanently failed messages"
              action: "Run `danube ctl topics why TOPIC -s SUBSCRIPTION` to see the blocking message and its failure reason."
      - eval_time: 2m
        alertname: DanubeSubscriptionStalled
        exp_alerts:
          - exp_labels: {severity: page, topic: /a/t, subscription: s}
            exp_annotations:
              summary: "Subscription s of /a/t stalled although it had deliverable messages"
              action: "This is a broker bug. Run `danube ctl topics unload TOPIC` to resume delivery, and include the broker's log line in a bug report."
      - {eval_time: 16m, alertname: DanubeOldMessages, exp_alerts: []}
      - eval_time: 21m
        alertname: DanubeOldMessages
        exp_alerts:
          - exp_labels: {severity: ticket, topic: /a/t, subscription: s}
            exp_annotations:
              summary: "A message of /a/t has waited for 21m 0s in subscription s"
              action: "Run `danube ctl topics why TOPIC -s SUBSCRIPTION` to see why delivery is not progressing."
      - eval_time: 16m
        alertname: DanubeNobodyConsumes
        exp_alerts:
          - exp_labels: {severity: ticket, topic: /a/t, subscription: s}
            exp_annotations:
              summary: "/a/t has 9 ready messages and no consumer in subscription s"
              action: "Start a consumer, correct the topic's name in its producer, or delete the subscription with `danube ctl topics unsubscribe TOPIC -s SUBSCRIPTION`."
          - exp_labels: {severity: ticket, topic: /a/misspelt}
            exp_annotations:
              summary: "/a/misspelt has 50 ready messages and no consumer"
              action: "Start a consumer, correct the topic's name in its producer, or delete the subscription with `danube ctl topics unsubscribe TOPIC -s SUBSCRIPTION`."
      - eval_time: 3m
        alertname: DanubeDeadLetters
        exp_alerts:
          - exp_labels: {severity: ticket, topic: /a/t, subscription: s}
            exp_annotations:
              summary: "Subscription s of /a/t moved messages to the dead-letter topic"
              action: "Run `danube ctl topics peek TOPIC-dlq` to see the messages and their failure reasons. Fix the consumer, then run `danube ctl topics replay-dlq TOPIC-dlq`."

  - name: held tasks, unless a rolling deploy soon continues them
    interval: 15s
    input_series:
      - {series: 'danube_depth_held_messages{topic="/a/t",subscription="s"}', values: "7x40"}
      - {series: 'danube_depth_held_messages{topic="/a/rolling",subscription="s"}', values: "7x16 0x24"}
    alert_rule_test:
      - {eval_time: 4m, alertname: DanubeTasksHeld, exp_alerts: []}
      - eval_time: 6m
        alertname: DanubeTasksHeld
        exp_alerts:
          - exp_labels: {severity: page, topic: /a/t, subscription: s}
            exp_annotations:
              summary: "7 tasks of /a/t are held, because their code has left their recorded steps"
              action: "Run `danube ctl tasks list --topic TOPIC --state held` for the reasons. Roll back or fix the workers' code, or run `danube ctl tasks accept` if the change is safe."

  - name: high latency, rejected publishes and background failures
    interval: 15s
    input_series:
      - {series: 'danube_producer_send_total{instance="b",topic="/a/t",result="ok"}', values: "0+90x100"}
      - {series: 'danube_producer_send_total{instance="b",topic="/a/t",result="error",error_code="RESOURCE_EXHAUSTED"}', values: "0+10x100"}
      - {series: 'danube_producer_send_latency_ms_bucket{instance="b",topic="/a/t",le="250.0"}', values: "0+50x100"}
      - {series: 'danube_producer_send_latency_ms_bucket{instance="b",topic="/a/t",le="1000.0"}', values: "0+100x100"}
      - {series: 'danube_producer_send_latency_ms_bucket{instance="b",topic="/a/t",le="+Inf"}', values: "0+100x100"}
      - {series: 'danube_wal_flush_latency_ms_bucket{instance="b",le="100.0"}', values: "0+50x100"}
      - {series: 'danube_wal_flush_latency_ms_bucket{instance="b",le="500.0"}', values: "0+100x100"}
      - {series: 'danube_wal_flush_latency_ms_bucket{instance="b",le="+Inf"}', values: "0+100x100"}
      - {series: 'danube_wal_background_failures_total{instance="b"}', values: "0+1x200"}
    alert_rule_test:
      - eval_time: 15m
        alertname: DanubePublishesRefused
        exp_alerts:
          - exp_labels: {severity: ticket, instance: b, topic: /a/t}
            exp_annotations:
              summary: "10% of publishes to /a/t are rejected"
              action: "Check the error_code label of danube_producer_send_total for the cause. Producers receive the full error message."
      - eval_time: 15m
        alertname: DanubeSlowPublishes
        exp_alerts:
          - exp_labels: {severity: ticket, instance: b}
            exp_annotations:
              summary: "p99 publish latency on b is 985 ms"
              action: "Check danube_wal_flush_latency_ms to see whether the disk is slow."
      - eval_time: 15m
        alertname: DanubeSlowDisk
        exp_alerts:
          - exp_labels: {severity: ticket, instance: b}
            exp_annotations:
              summary: "p99 group commit latency on b is 492 ms"
              action: "Run `danube bench log` to measure the disk independently of the network."
      - eval_time: 40m
        alertname: DanubeBackgroundFails
        exp_alerts:
          - exp_labels: {severity: ticket, instance: b}
            exp_annotations:
              summary: "Log maintenance (segments, checkpoints or retention) keeps failing on b"
              action: "The broker's logs name the affected file. Disk usage grows until the problem is fixed."

  - name: a missing copy and a damaged one
    interval: 15s
    input_series:
      - {series: 'danube_under_replicated{instance="b"}', values: "1+0x60"}
      - {series: 'danube_health_problems{job="danube",problem="under_replicated"}', values: "1+0x60"}
      - {series: 'danube_replica_repairs_total{instance="b"}', values: "0+0x10 1+0x50"}
    alert_rule_test:
      - {eval_time: 5m, alertname: DanubeUnderReplicated, exp_alerts: []}
      - {eval_time: 5m, alertname: DanubeClusterDegraded, exp_alerts: []}
      - eval_time: 12m
        alertname: DanubeUnderReplicated
        exp_alerts:
          - exp_labels: {severity: page, instance: b}
            exp_annotations:
              summary: "The log of broker b has fewer than three copies in sync"
              action: "Run `danube ctl cluster status`, which lists each copy and why it is not in sync. Start the missing broker or add another one."
      - eval_time: 5m
        alertname: DanubeReplicaDamaged
        exp_alerts:
          - exp_labels: {severity: ticket, instance: b}
            exp_annotations:
              summary: "Broker b found damage in a replica"
              action: "The damaged data is fetched again from another copy. Check that broker's disk, and replace it if this repeats."

  - name: DanubeEdgeFailing
    interval: 1m
    input_series:
      - {series: 'danube_edge_failing{instance="b"}', values: "0x5 1x90"}
    alert_rule_test:
      - {eval_time: 20m, alertname: DanubeEdgeFailing, exp_alerts: []}
      - eval_time: 22m
        alertname: DanubeEdgeFailing
        exp_alerts:
          - exp_labels: {severity: ticket, instance: b}
            exp_annotations:
              summary: "Edge b cannot forward to its cluster"
              action: "Run `danube ctl edge status` for the error. Messages wait on the edge, up to edge.max_bytes."

  - name: DanubeEdgeBacklogOld
    interval: 1m
    input_series:
      - {series: 'danube_edge_oldest_seconds{instance="b"}', values: "0+60x90"}
    alert_rule_test:
      - {eval_time: 60m, alertname: DanubeEdgeBacklogOld, exp_alerts: []}
      - eval_time: 67m
        alertname: DanubeEdgeBacklogOld
        exp_alerts:
          - exp_labels: {severity: page, instance: b}
            exp_annotations:
              summary: "Messages have waited on edge b for over an hour"
              action: "Run `danube ctl edge status`. If it is connected, check the uplink and edge.max_bytes_per_second."

  - name: DanubeEdgeDropsMessages
    interval: 1m
    input_series:
      - {series: 'danube_edge_dropped_total{instance="b"}', values: "0x5 1x90"}
    alert_rule_test:
      - {eval_time: 5m, alertname: DanubeEdgeDropsMessages, exp_alerts: []}
      - eval_time: 7m
        alertname: DanubeEdgeDropsMessages
        exp_alerts:
          - exp_labels: {severity: page, instance: b}
            exp_annotations:
              summary: "Edge b dropped messages before the cluster acknowledged them"
              action: "Unless a topic was purged or deleted, the backlog is full. Restore the link or raise edge.max_bytes."

  - name: DanubeEdgeDeadLetters
    interval: 1m
    input_series:
      - {series: 'danube_edge_dead_lettered_total{instance="b"}', values: "0x5 1x90"}
    alert_rule_test:
      - {eval_time: 5m, alertname: DanubeEdgeDeadLetters, exp_alerts: []}
      - eval_time: 7m
        alertname: DanubeEdgeDeadLetters
        exp_alerts:
          - exp_labels: {severity: ticket, instance: b}
            exp_annotations:
              summary: "The cluster refused messages of edge b as invalid"
              action: "Run `danube ctl topics peek TOPIC-dlq` on the edge to see them."

  - name: DanubeMqttMessagesRejected
    interval: 1m
    input_series:
      - {series: 'danube_mqtt_messages_total{instance="b",result="unmapped"}', values: "0x5 1+1x90"}
      - {series: 'danube_mqtt_messages_total{instance="b",result="stored"}', values: "0+100x90"}
    alert_rule_test:
      - {eval_time: 15m, alertname: DanubeMqttMessagesRejected, exp_alerts: []}
      - eval_time: 17m
        alertname: DanubeMqttMessagesRejected
        exp_alerts:
          - exp_labels: {severity: ticket, instance: b, result: unmapped}
            exp_annotations:
              summary: "MQTT messages on b are unmapped"
              action: "Check the mappings (unmapped), the schema (invalid, dead_lettered), the device's token (denied) or the broker's logs (failed)."

  - name: DanubeMqttExhausted
    interval: 1m
    input_series:
      - {series: 'danube_mqtt_closed_total{instance="b",reason="exhausted"}', values: "0x5 1+1x90"}
    alert_rule_test:
      - {eval_time: 10m, alertname: DanubeMqttExhausted, exp_alerts: []}
      - eval_time: 12m
        alertname: DanubeMqttExhausted
        exp_alerts:
          - exp_labels: {severity: page, instance: b, reason: exhausted}
            exp_annotations:
              summary: "Broker b disconnects MQTT clients for lack of capacity"
              action: "Check the disk, mqtt.max_connections and, on an edge, the backlog in `danube ctl edge status`."

  - name: DanubeBackupOld
    interval: 1m
    input_series:
      - {series: 'danube_backup_age_seconds{job="danube",instance="a"}', values: "0+60x60"}
      - {series: 'danube_backup_interval_seconds{job="danube",instance="a"}', values: "600x60"}
      - {series: 'danube_backup_age_seconds{job="danube",instance="b"}', values: "0+60x60"}
      - {series: 'danube_backup_interval_seconds{job="danube",instance="b"}', values: "600x60"}
      - {series: 'danube_backup_age_seconds{job="unscheduled",instance="c"}', values: "900000+60x60"}
    alert_rule_test:
      - {eval_time: 30m, alertname: DanubeBackupOld, exp_alerts: []}
      - eval_time: 32m
        alertname: DanubeBackupOld
        exp_alerts:
          - exp_labels: {severity: ticket, job: danube}
            exp_annotations:
              summary: "The last good backup is older than two intervals of its schedule"
              action: "Run `danube ctl cluster backup`, which shows its age, a backup in progress and the last failure."

  - name: DanubeBackupFailing
    interval: 1m
    input_series:
      - {series: 'danube_backup_failing{job="danube",instance="b"}', values: "1 1 0x3 1x60"}
    alert_rule_test:
      - {eval_time: 20m, alertname: DanubeBackupFailing, exp_alerts: []}
      - eval_time: 22m
        alertname: DanubeBackupFailing
        exp_alerts:
          - exp_labels: {severity: ticket, job: danube}
            exp_annotations:
              summary: "The last backup has failed"
              action: "Run `danube ctl cluster backup` for the cause. Earlier backups and publishing are not affected."

  - name: DanubeBackupWarning
    interval: 1m
    input_series:
      - {series: 'danube_backup_warnings{job="danube",instance="b"}', values: "0x4 1x60"}
    alert_rule_test:
      - {eval_time: 15m, alertname: DanubeBackupWarning, exp_alerts: []}
      - eval_time: 22m
        alertname: DanubeBackupWarning
        exp_alerts:
          - exp_labels: {severity: ticket, job: danube}
            exp_annotations:
              summary: "The last good backup has a warning"
              action: "Run `danube ctl cluster backup`, which shows it. Backups that no longer expire fill their location."

  - name: DanubeLimitReached
    interval: 1m
    input_series:
      - {series: 'danube_limit_refusals_total{instance="b",limit="watchers"}', values: "0+5x30"}
      - {series: 'danube_limit_refusals_total{instance="b",limit="request_bytes"}', values: "0 9x30"}
    alert_rule_test:
      - {eval_time: 9m, alertname: DanubeLimitReached, exp_alerts: []}
      - eval_time: 12m
        alertname: DanubeLimitReached
        exp_alerts:
          - exp_labels: {severity: ticket, instance: b, limit: watchers}
            exp_annotations:
              summary: "Broker b keeps refusing a caller at its share of the limit watchers"
              action: "Other callers are still served. The broker's log names the caller (`refused a request at a shared limit`). Fix it, or raise the setting."
