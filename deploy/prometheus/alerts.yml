# Alert rules for Danube. Severity `page` needs immediate action, and `ticket` can wait for working
# hours. The `action` annotation gives the first step. `alerts.test.yml` tests every rule.
groups:
  - name: danube
    rules:
      - alert: DanubeDown
        expr: up{job="danube"} == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "Broker {{ $labels.instance }} is unreachable"
          action: "Check that the process is running, and read its logs. Restart it with the same data directory, which holds the acknowledged messages."

      # Fires for every health problem that has no alert of its own below.
      - alert: DanubeClusterDegraded
        expr: max by (job, problem) (danube_health_problems{problem!~"damaged|log_failing|upload_failing|under_replicated|recovering"}) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "The cluster of job {{ $labels.job }} is not healthy: {{ $labels.problem }}"
          action: "Run `danube ctl cluster status`, which names the broker, the cause and the remedy."

      - alert: DanubeTopicDamaged
        expr: danube_wal_damaged_topics > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} topics on {{ $labels.instance }} are unavailable because the message log is corrupt"
          action: "The broker's logs give the file, position and topic. Stop the broker and run `danube doctor DATA_DIR`."

      - alert: DanubeWritesFail
        # An unready broker gets no writes, so the counter alone would let the alert resolve.
        expr: increase(danube_wal_failures_total[5m]) > 0 or danube_wal_failing > 0
        labels: {severity: page}
        annotations:
          summary: "Broker {{ $labels.instance }} cannot write to its message log"
          action: "Check whether the disk is full or failing. Publishing resumes automatically once space is available."

      - alert: DanubeUploadsFail
        expr: danube_upload_failing > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "Broker {{ $labels.instance }} cannot upload its log to its replicas or shared storage"
          action: "Run `danube ctl cluster status` for the cause. Topics that depend on replication or shared storage reject publishes until it is fixed."

      - alert: DanubeMessagesLost
        expr: increase(danube_subscription_gap_messages_total[10m]) > 0
        labels: {severity: page}
        annotations:
          summary: "Subscription {{ $labels.subscription }} of {{ $labels.topic }} skipped messages that are missing from the log"
          action: "The broker's logs give the offsets. Run `danube doctor` to find the cause: retention that is too short, a power loss or corruption."

      - alert: DanubeSubscriptionBlocked
        expr: danube_subscription_terminal_blocked > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "Subscription {{ $labels.subscription }} of {{ $labels.topic }} is blocked by {{ $value }} permanently failed messages"
          action: "Run `danube ctl topics why TOPIC -s SUBSCRIPTION` to see the blocking message and its failure reason."

      - alert: DanubeSubscriptionStalled
        expr: increase(danube_subscription_stall_total[15m]) > 0
        labels: {severity: page}
        annotations:
          summary: "Subscription {{ $labels.subscription }} of {{ $labels.topic }} stalled although it had deliverable messages"
          action: "This is a broker bug. Run `danube ctl topics unload TOPIC` to resume delivery, and include the broker's log line in a bug report."

      - alert: DanubeCatalogWithoutLeader
        expr: max by (job) (danube_leader_election_state) == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "No broker of job {{ $labels.job }} is the Raft leader of the catalog"
          action: "Metadata cannot be changed without a leader. Run `danube ctl cluster status` to see which brokers are reachable, and check their logs for Raft errors."

      # A restarted broker needs time to catch up. A lost majority fires DanubeUploadsFail.
      - alert: DanubeUnderReplicated
        expr: danube_under_replicated > 0
        for: 10m
        labels: {severity: page}
        annotations:
          summary: "The log of broker {{ $labels.instance }} has fewer than three copies in sync"
          action: "Run `danube ctl cluster status`, which lists each copy and why it is not in sync. Start the missing broker or add another one."

      # Every broker of a cluster reports the same backups. Each alert fires once for the job.
      - alert: DanubeBackupOld
        expr: max by (job) (danube_backup_age_seconds - 2 * danube_backup_interval_seconds) > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "The last good backup is older than two intervals of its schedule"
          action: "Run `danube ctl cluster backup`, which shows its age, a backup in progress and the last failure."

      - alert: DanubeBackupFailing
        expr: max by (job) (danube_backup_failing) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "The last backup has failed"
          action: "Run `danube ctl cluster backup` for the cause. Earlier backups and publishing are not affected."

      - alert: DanubeBackupWarning
        expr: max by (job) (danube_backup_warnings) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "The last good backup has a warning"
          action: "Run `danube ctl cluster backup`, which shows it. Backups that no longer expire fill their location."

      - alert: DanubeReplicaDamaged
        expr: increase(danube_replica_repairs_total[1h]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "Broker {{ $labels.instance }} found damage in a replica"
          action: "The damaged data is fetched again from another copy. Check that broker's disk, and replace it if this repeats."

      - alert: DanubeRecoveryIsSlow
        expr: max by (job) (danube_health_problems{problem="recovering"}) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "A broker of job {{ $labels.job }} has not finished republishing messages after a failover"
          action: "Run `danube ctl cluster status`, which names the broker, the cause and the remedy."

      # Delayed, parked and paused messages are not ready. A queue without a subscription has no such label.
      # The second case is a consumer that holds its whole backlog.
      - alert: DanubeOldMessages
        expr: >-
          (danube_depth_oldest_ready_seconds > 900 unless danube_depth_incomplete == 1)
          or (danube_subscription_oldest_unacked_age_seconds > 900 and danube_subscription_in_flight_messages >= danube_subscription_lag_messages)
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "A message of {{ $labels.topic }} has waited for {{ $value | humanizeDuration }}{{ with $labels.subscription }} in subscription {{ . }}{{ end }}"
          action: "Run `danube ctl topics why TOPIC -s SUBSCRIPTION` to see why delivery is not progressing."

      - alert: DanubeNobodyConsumes
        expr: >-
          (danube_depth_unattended_messages > 0 unless danube_depth_incomplete == 1)
          or ((danube_subscription_lag_messages > 0 and danube_subscription_active_consumers == 0) unless on (job, instance) danube_depth_unattended_messages)
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.topic }} has {{ $value }} ready messages and no consumer{{ with $labels.subscription }} in subscription {{ . }}{{ end }}"
          action: "Start a consumer, correct the topic's name in its producer, or delete the subscription with `danube ctl topics unsubscribe TOPIC -s SUBSCRIPTION`."

      - alert: DanubeDepthIncomplete
        expr: danube_depth_incomplete == 1
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: "The backlog of {{ $labels.topic }} cannot be counted completely"
          action: "Run `danube ctl topics why TOPIC -s SUBSCRIPTION`, and check the use of limits.delivery_bytes. The alerts on old and unconsumed messages do not cover this queue meanwhile."

      - alert: DanubeTasksHeld
        expr: danube_depth_held_messages > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} tasks of {{ $labels.topic }} are held, because their code has left their recorded steps"
          action: "Run `danube ctl tasks list --topic TOPIC --state held` for the reasons. Roll back or fix the workers' code, or run `danube ctl tasks accept` if the change is safe."

      - alert: DanubeDeadLetters
        expr: increase(danube_subscription_dlq_total[15m]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "Subscription {{ $labels.subscription }} of {{ $labels.topic }} moved messages to the dead-letter topic"
          action: "Run `danube ctl topics peek TOPIC-dlq` to see the messages and their failure reasons. Fix the consumer, then run `danube ctl topics replay-dlq TOPIC-dlq`."

      - alert: DanubePublishesRefused
        expr: |
          sum by (instance, topic) (rate(danube_producer_send_total{result="error"}[5m]))
            / sum by (instance, topic) (rate(danube_producer_send_total[5m])) > 0.01
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value | humanizePercentage }} of publishes to {{ $labels.topic }} are rejected"
          action: "Check the error_code label of danube_producer_send_total for the cause. Producers receive the full error message."

      - alert: DanubeSlowPublishes
        expr: |
          histogram_quantile(0.99, sum by (instance, le) (rate(danube_producer_send_latency_ms_bucket[5m]))) > 250
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "p99 publish latency on {{ $labels.instance }} is {{ $value | humanize }} ms"
          action: "Check danube_wal_flush_latency_ms to see whether the disk is slow."

      - alert: DanubeSlowDisk
        expr: |
          histogram_quantile(0.99, sum by (instance, le) (rate(danube_wal_flush_latency_ms_bucket[5m]))) > 100
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "p99 group commit latency on {{ $labels.instance }} is {{ $value | humanize }} ms"
          action: "Run `danube bench log` to measure the disk independently of the network."

      - alert: DanubeBackgroundFails
        expr: increase(danube_wal_background_failures_total[30m]) > 0
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: "Log maintenance (segments, checkpoints or retention) keeps failing on {{ $labels.instance }}"
          action: "The broker's logs name the affected file. Disk usage grows until the problem is fixed."

      - alert: DanubeEdgeFailing
        expr: danube_edge_failing > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "Edge {{ $labels.instance }} cannot forward to its cluster"
          action: "Run `danube ctl edge status` for the error. Messages wait on the edge, up to edge.max_bytes."

      - alert: DanubeEdgeBacklogOld
        expr: danube_edge_oldest_seconds > 3600
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "Messages have waited on edge {{ $labels.instance }} for over an hour"
          action: "Run `danube ctl edge status`. If it is connected, check the uplink and edge.max_bytes_per_second."

      - alert: DanubeEdgeDropsMessages
        expr: increase(danube_edge_dropped_total[15m]) > 0
        labels: {severity: page}
        annotations:
          summary: "Edge {{ $labels.instance }} dropped messages before the cluster acknowledged them"
          action: "Unless a topic was purged or deleted, the backlog is full. Restore the link or raise edge.max_bytes."

      - alert: DanubeEdgeDeadLetters
        expr: increase(danube_edge_dead_lettered_total[15m]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "The cluster refused messages of edge {{ $labels.instance }} as invalid"
          action: "Run `danube ctl topics peek TOPIC-dlq` on the edge to see them."

      - alert: DanubeMqttMessagesRejected
        expr: rate(danube_mqtt_messages_total{result!="stored"}[5m]) > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "MQTT messages on {{ $labels.instance }} are {{ $labels.result }}"
          action: "Check the mappings (unmapped), the schema (invalid, dead_lettered), the device's token (denied) or the broker's logs (failed)."

      - alert: DanubeMqttExhausted
        expr: rate(danube_mqtt_closed_total{reason="exhausted"}[5m]) > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "Broker {{ $labels.instance }} disconnects MQTT clients for lack of capacity"
          action: "Check the disk, mqtt.max_connections and, on an edge, the backlog in `danube ctl edge status`."

      - alert: DanubeLimitReached
        expr: rate(danube_limit_refusals_total[5m]) > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "Broker {{ $labels.instance }} keeps refusing a caller at its share of the limit {{ $labels.limit }}"
          action: "Other callers are still served. The broker's log names the caller (`refused a request at a shared limit`). Fix it, or raise the setting."
