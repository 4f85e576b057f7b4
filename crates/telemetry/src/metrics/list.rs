//! Defines every metric: name, type, labels, help text and the source of its value. The scrape, the
//! reference page and the golden file are generated from this list. Metrics shared with the
//! upstream Danube project keep their name, type and labels.
//!
//! Every listed metric has a value from the first scrape on, except series for errors that have not
//! occurred and certificate expiry without TLS.

use super::block::HistogramBuckets;
use super::broker_stats::{BrokerWideStats, Sample};
use danube_core::FaultKind;

/// The Prometheus type of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Counter,
    Gauge,
    Histogram,
}

impl Kind {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
        }
    }
}

/// The definition of one exported metric.
#[derive(Debug)]
pub(super) struct Metric {
    /// The metric name as Prometheus stores it; counters end with `_total`.
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) labels: &'static [&'static str],
    pub(super) help: &'static str,
    pub(super) source: Source,
}

impl Metric {
    /// Returns the name of the metric's Prometheus type.
    pub(super) fn kind(&self) -> &'static str {
        self.kind.as_str()
    }
}

/// Fixed labels of one series of a counter, in addition to the topic and subscription labels.
pub(super) type PartLabels = &'static [(&'static str, &'static str)];

/// The source from which a scrape reads a metric's values.
#[derive(Debug)]
pub(super) enum Source {
    /// The counter of completed RPCs, by service, method and result.
    Calls,
    /// A function of the broker-wide statistics.
    Broker(fn(&BrokerWideStats) -> Vec<Sample>),
    /// A counter summed over all topics.
    Sum(TopicCounter),
    /// A counter summed over all subscriptions.
    SubscriptionSum(SubscriptionCounter),
    /// A gauge summed over all subscriptions.
    SubscriptionTotal(SubscriptionGauge),
    TopicCounters(&'static [(PartLabels, TopicCounter)]),
    TopicGauge(TopicGauge),
    TopicHistogram(TopicHistogram),
    SubscriptionCounters(&'static [(PartLabels, SubscriptionCounter)]),
    SubscriptionGauge(SubscriptionGauge),
    SubscriptionHistogram(SubscriptionHistogram),
    QueueCounter(QueueCounter),
    QueueHistogram(QueueHistogram),
}

/// Defines an enum whose variants index the values of a metric block, and its variant count `LEN`.
macro_rules! index_enum {
    ($(#[$doc:meta])* $name:ident { $($variant:ident,)+ }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(super) enum $name { $($variant,)+ }

        impl $name {
            pub(super) const LEN: usize = [$($name::$variant,)+].len();
        }
    };
}

index_enum! {
    /// Indices of the per-topic counters.
    TopicCounter {
        RefusedRetry,
        RefusedExhausted,
        RefusedInvalid,
        RefusedNotFound,
        RefusedAlreadyExists,
        RefusedPrecondition,
        RefusedUnauthenticated,
        RefusedDenied,
        RefusedUnsupported,
        RefusedInternal,
        CheckedWarn,
        CheckedEnforce,
        MissingSchemaId,
        SubjectMismatch,
        UnknownVersion,
        PayloadInvalid,
        UnknownSubject,
        SchemaUnusable,
        HeartbeatPolls,
        UntakenSignals,
        // The counters updated for every message are adjacent, for cache locality.
        NotifierPolls,
        MessagesIn,
        BytesIn,
        Sent,
        Appends,
        AppendBytes,
    }
}
index_enum! {
    /// Indices of the per-topic gauges.
    TopicGauge { Producers, Consumers, Subscriptions, DeadLetters, }
}
index_enum! {
    /// Indices of the per-topic histograms.
    TopicHistogram { SendLatency, MessageSize, }
}
index_enum! {
    /// Indices of the per-subscription counters.
    SubscriptionCounter {
        MessagesOut,
        BytesOut,
        Acks,
        Nacks,
        Redeliveries,
        AckTimeouts,
        Exhausted,
        DeadLetters,
        Dropped,
        Unmatched,
        Stalls,
        Gaps,
        GapMessages,
        Extensions,
    }
}
index_enum! {
    /// Indices of the per-subscription gauges.
    SubscriptionGauge {
        ActiveConsumers, Lag, InFlight, PendingRedelivery, TerminalBlocked, OldestAt,
    }
}
index_enum! {
    /// Indices of the per-subscription histograms.
    SubscriptionHistogram { PublishToDeliver, }
}
index_enum! {
    /// Indices of the counters of a queue's subscription.
    QueueCounter { Attempts, Failures, }
}
index_enum! {
    /// Indices of the histograms of a queue's subscription.
    QueueHistogram { Wait, Run, }
}

impl TopicCounter {
    /// Returns the counter of publishes rejected with an error of `kind`.
    pub(super) fn refused(kind: FaultKind) -> TopicCounter {
        match kind {
            FaultKind::Retry => TopicCounter::RefusedRetry,
            FaultKind::Exhausted => TopicCounter::RefusedExhausted,
            FaultKind::Invalid => TopicCounter::RefusedInvalid,
            FaultKind::NotFound => TopicCounter::RefusedNotFound,
            FaultKind::AlreadyExists => TopicCounter::RefusedAlreadyExists,
            FaultKind::Precondition => TopicCounter::RefusedPrecondition,
            FaultKind::Unauthenticated => TopicCounter::RefusedUnauthenticated,
            FaultKind::Denied => TopicCounter::RefusedDenied,
            FaultKind::Unsupported => TopicCounter::RefusedUnsupported,
            FaultKind::Internal => TopicCounter::RefusedInternal,
        }
    }
}

/// Buckets for publish latency, recorded in microseconds and exported in milliseconds.
pub(super) static SEND_LATENCY: HistogramBuckets = HistogramBuckets {
    bounds: &[
        100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 1_000_000,
        5_000_000,
    ],
    units_per_exported: 1_000.0,
};
pub(super) static MESSAGE_SIZE: HistogramBuckets = HistogramBuckets {
    bounds: &[64, 256, 1 << 10, 4 << 10, 16 << 10, 64 << 10, 256 << 10, 1 << 20, 4 << 20],
    units_per_exported: 1.0,
};
/// Buckets for the time from publish to delivery, recorded in milliseconds and exported in seconds.
pub(super) static PUBLISH_TO_DELIVER: HistogramBuckets = HistogramBuckets {
    bounds: &[1, 5, 10, 25, 50, 100, 250, 1_000, 5_000, 30_000, 300_000, 3_600_000],
    units_per_exported: 1_000.0,
};
/// Buckets for the wait and run times of tasks, recorded in milliseconds and exported in seconds.
pub(super) static TASK_TIME: HistogramBuckets = HistogramBuckets {
    bounds: &[10, 50, 250, 1_000, 3_000, 10_000, 30_000, 120_000, 600_000, 3_600_000, 21_600_000],
    units_per_exported: 1_000.0,
};

/// Buckets of each per-topic histogram, indexed by [`TopicHistogram`].
pub(super) static TOPIC_BUCKETS: [&HistogramBuckets; TopicHistogram::LEN] =
    [&SEND_LATENCY, &MESSAGE_SIZE];
/// Buckets of each per-subscription histogram, indexed by [`SubscriptionHistogram`].
pub(super) static SUBSCRIPTION_BUCKETS: [&HistogramBuckets; SubscriptionHistogram::LEN] =
    [&PUBLISH_TO_DELIVER];
/// Buckets of each histogram of a queue's subscription, indexed by [`QueueHistogram`].
pub(super) static QUEUE_BUCKETS: [&HistogramBuckets; QueueHistogram::LEN] =
    [&TASK_TIME, &TASK_TIME];

const PLAIN: PartLabels = &[];

macro_rules! metric {
    ($kind:ident $name:literal [$($label:literal),*] $help:literal $source:expr) => {
        Metric {
            name: $name,
            kind: Kind::$kind,
            labels: &[$($label),*],
            help: $help,
            source: $source,
        }
    };
}

/// Builds the series of the publish counter: one for success and one per gRPC error code.
macro_rules! send_results {
    ($($code:literal $counter:ident,)+) => {
        &[
            (&[("result", "ok"), ("error_code", "")], TopicCounter::Sent),
            $((&[("result", "error"), ("error_code", $code)], TopicCounter::$counter),)+
        ]
    };
}

use Source::{Broker, Calls, Sum};

/// All metrics, in export order.
pub(super) static METRICS: &[Metric] = &[
    // The broker.
    metric!(
        Gauge "danube_build_info" ["version"] "Always 1; the version label holds the broker version"
            Broker(BrokerWideStats::build)
    ),
    metric!(
        Counter "danube_broker_rpc_total" ["service", "method", "result"]
        "RPCs completed; a streaming RPC is counted when it opens" Calls
    ),
    metric!(
        Gauge "danube_broker_topics_owned" []
        "Topics and topic partitions that this broker owns, loaded or not"
            Broker(BrokerWideStats::topics_owned)
    ),
    metric!(
        Gauge "danube_broker_topics_loaded" []
        "Topics and topic partitions loaded in memory because they are in use or have pending \
         messages" Broker(BrokerWideStats::topics_loaded)
    ),
    metric!(
        Counter "danube_broker_assignments_total" ["broker_id", "action"]
        "Topics loaded (assign) and unloaded (unassign) by this broker" Broker(
            BrokerWideStats::assignments
        )
    ),
    metric!(
        Counter "danube_broker_messages_in_total" []
        "Messages accepted by all topics, whether stored or passed directly to consumers"
            Sum(TopicCounter::MessagesIn)
    ),
    metric!(
        Counter "danube_broker_messages_out_total" []
        "Messages of all topics sent to consumer connections" Source::SubscriptionSum(
            SubscriptionCounter::MessagesOut
        )
    ),
    metric!(
        Counter "danube_broker_acks_total" [] "Messages of all topics acknowledged by consumers"
            Source::SubscriptionSum(SubscriptionCounter::Acks)
    ),
    metric!(
        Gauge "danube_broker_backlog_messages" []
        "Unacknowledged messages, summed over all subscriptions; a message counts once per \
         subscription" Source::SubscriptionTotal(SubscriptionGauge::Lag)
    ),
    metric!(
        Gauge "danube_connections" ["address"]
        "Open connections per listener: broker (clients), admin, http" Broker(
            BrokerWideStats::connections
        )
    ),
    metric!(
        Counter "danube_connections_refused_total" ["address"]
        "Connections refused because the listener reached its connection limit, which derives from \
         the open-file limit" Broker(BrokerWideStats::connections_refused)
    ),
    metric!(
        Gauge "danube_limit_capacity" ["limit"]
        "Size of each shared limit, which the setting `limits.LIMIT` gives, except for `peer_bytes`"
            Broker(BrokerWideStats::limit_capacity)
    ),
    metric!(
        Gauge "danube_limit_used" ["limit"]
        "Amount of each shared limit that is in use"
            Broker(BrokerWideStats::limit_used)
    ),
    metric!(
        Counter "danube_limit_refusals_total" ["limit"]
        "Requests refused because their caller had reached its share of a limit"
            Broker(BrokerWideStats::limit_refusals)
    ),
    metric!(
        Counter "danube_tls_handshakes_failed_total" ["reason"]
        "Failed TLS handshakes by reason: too_many (too many pending), timeout, closed (by the \
         client), refused (the client rejected the broker's certificate), protocol (invalid or \
         unsupported TLS)" Broker(BrokerWideStats::handshakes_failed)
    ),
    metric!(
        Gauge "danube_tls_certificate_days_left" []
        "Days until the broker's TLS certificate expires; absent without TLS" Broker(
            BrokerWideStats::certificate_days
        )
    ),
    metric!(
        Counter "danube_tls_certificates_refused_total" []
        "Failed reloads of a changed TLS certificate or key; the previous certificate stays in \
         use" Broker(BrokerWideStats::certificates_refused)
    ),
    metric!(
        Counter "danube_dispatcher_heartbeat_polls_total" []
        "Iterations of topic event loops triggered by a timer" Sum(TopicCounter::HeartbeatPolls)
    ),
    metric!(
        Counter "danube_dispatcher_notifier_polls_total" []
        "Iterations of topic event loops triggered by a request or a completed operation"
            Sum(TopicCounter::NotifierPolls)
    ),
    // Topics.
    metric!(
        Counter "danube_topic_messages_in_total" ["topic"]
        "Messages accepted by the topic, including dead letters" Source::TopicCounters(
            &[(PLAIN, TopicCounter::MessagesIn)]
        )
    ),
    metric!(
        Counter "danube_topic_bytes_in_total" ["topic"]
        "Bytes of messages accepted by the topic, in their stored encoding" Source::TopicCounters(
            &[(PLAIN, TopicCounter::BytesIn)]
        )
    ),
    metric!(
        Histogram "danube_topic_message_size_bytes" ["topic"]
        "Size of accepted messages in bytes; each message of a batch is recorded with the batch's \
         mean size" Source::TopicHistogram(TopicHistogram::MessageSize)
    ),
    metric!(
        Gauge "danube_topic_active_producers" ["topic"] "Producers attached to the topic"
            Source::TopicGauge(TopicGauge::Producers)
    ),
    metric!(
        Gauge "danube_topic_active_consumers" ["topic"] "Consumers of the topic with an open stream"
            Source::TopicGauge(TopicGauge::Consumers)
    ),
    metric!(
        Gauge "danube_topic_active_subscriptions" ["topic"] "Subscriptions of the topic"
            Source::TopicGauge(TopicGauge::Subscriptions)
    ),
    metric!(
        Gauge "danube_topic_dead_letters" ["topic"]
        "Retained messages of a dead-letter topic that have not been replayed; 0 for other topics"
            Source::TopicGauge(TopicGauge::DeadLetters)
    ),
    metric!(Counter "danube_producer_send_total" ["topic", "result", "error_code"] "Published \
        messages by result; error_code is the gRPC status of a rejected publish"
       Source::TopicCounters(send_results! {
        "UNAVAILABLE" RefusedRetry,
        "RESOURCE_EXHAUSTED" RefusedExhausted,
        "INVALID_ARGUMENT" RefusedInvalid,
        "NOT_FOUND" RefusedNotFound,
        "ALREADY_EXISTS" RefusedAlreadyExists,
        "FAILED_PRECONDITION" RefusedPrecondition,
        "UNAUTHENTICATED" RefusedUnauthenticated,
        "PERMISSION_DENIED" RefusedDenied,
        "UNIMPLEMENTED" RefusedUnsupported,
        "INTERNAL" RefusedInternal,
    })),
    metric!(
        Histogram "danube_producer_send_latency_ms" ["topic"]
        "Time from receiving a publish or batch to its response, in milliseconds"
            Source::TopicHistogram(TopicHistogram::SendLatency)
    ),
    metric!(Counter "danube_schema_validation_total" ["topic", "policy"] "Messages validated \
        against their topic's schema" Source::TopicCounters(&[
        (&[("policy", "warn")], TopicCounter::CheckedWarn),
        (&[("policy", "enforce")], TopicCounter::CheckedEnforce),
    ])),
    metric!(Counter "danube_schema_validation_failures_total" ["topic", "reason"] "Messages that \
        failed schema validation" Source::TopicCounters(&[
        (&[("reason", "missing_schema_id")], TopicCounter::MissingSchemaId),
        (&[("reason", "subject_mismatch")], TopicCounter::SubjectMismatch),
        (&[("reason", "unknown_version")], TopicCounter::UnknownVersion),
        (&[("reason", "payload_invalid")], TopicCounter::PayloadInvalid),
        (&[("reason", "unknown_subject")], TopicCounter::UnknownSubject),
        (&[("reason", "schema_unusable")], TopicCounter::SchemaUnusable),
    ])),
    // Subscriptions.
    metric!(
        Counter "danube_consumer_messages_out_total" ["topic", "subscription"]
        "Messages sent to consumer connections" Source::SubscriptionCounters(
            &[(PLAIN, SubscriptionCounter::MessagesOut)]
        )
    ),
    metric!(
        Counter "danube_consumer_bytes_out_total" ["topic", "subscription"]
        "Bytes of messages sent to consumer connections" Source::SubscriptionCounters(
            &[(PLAIN, SubscriptionCounter::BytesOut)]
        )
    ),
    metric!(
        Histogram "danube_subscription_publish_to_deliver_seconds" ["topic", "subscription"]
        "Time from the producer's publish timestamp to the first delivery, in seconds; includes \
         clock skew between producer and broker"
        Source::SubscriptionHistogram(SubscriptionHistogram::PublishToDeliver)
    ),
    metric!(
        Gauge "danube_subscription_active_consumers" ["topic", "subscription"]
        "Consumers of the subscription with an open stream" Source::SubscriptionGauge(
            SubscriptionGauge::ActiveConsumers
        )
    ),
    metric!(
        Gauge "danube_subscription_lag_messages" ["topic", "subscription"]
        "Backlog: messages not yet acknowledged, dead-lettered or dropped"
            Source::SubscriptionGauge(SubscriptionGauge::Lag)
    ),
    metric!(
        Gauge "danube_depth_messages" ["topic", "subscription", "state"]
        "Unfinished messages by state: ready, running, delayed, parked, blocked or paused. The \
         subscription is empty for a task queue that has none yet"
            Broker(BrokerWideStats::depth_messages)
    ),
    metric!(
        Gauge "danube_depth_unattended_messages" ["topic", "subscription"]
        "Ready messages of a subscription that has no consumer and no running message"
            Broker(BrokerWideStats::depth_unattended)
    ),
    metric!(
        Gauge "danube_depth_held_messages" ["topic", "subscription"]
        "Tasks that are held, because their code has left their recorded steps"
            Broker(BrokerWideStats::depth_held)
    ),
    metric!(
        Gauge "danube_depth_oldest_ready_seconds" ["topic", "subscription"]
        "The longest time for which one of the ready messages has been ready; 0 if there is none"
            Broker(BrokerWideStats::depth_oldest_ready)
    ),
    metric!(
        Gauge "danube_depth_incomplete" ["topic", "subscription"]
        "1 if the depth is an estimate, in which messages that were not examined count as ready"
            Broker(BrokerWideStats::depth_incomplete)
    ),
    metric!(
        Gauge "danube_subscription_in_flight_messages" ["topic", "subscription"]
        "Messages dispatched to consumers and awaiting an ack or nack"
            Source::SubscriptionGauge(SubscriptionGauge::InFlight)
    ),
    metric!(
        Gauge "danube_subscription_oldest_unacked_age_seconds" ["topic", "subscription"]
        "Time since the first unacknowledged message was published, in seconds; 0 if there is \
         none" Source::SubscriptionGauge(SubscriptionGauge::OldestAt)
    ),
    metric!(
        Gauge "danube_subscription_pending_redelivery" ["topic", "subscription"]
        "Messages waiting for redelivery" Source::SubscriptionGauge(
            SubscriptionGauge::PendingRedelivery
        )
    ),
    metric!(
        Gauge "danube_subscription_terminal_blocked" ["topic", "subscription"]
        "Messages that exhausted their retries and block later messages" Source::SubscriptionGauge(
            SubscriptionGauge::TerminalBlocked
        )
    ),
    metric!(
        Counter "danube_subscription_ack_total" ["topic", "subscription"] "Messages acknowledged"
            Source::SubscriptionCounters(&[(PLAIN, SubscriptionCounter::Acks)])
    ),
    metric!(
        Counter "danube_subscription_nack_total" ["topic", "subscription"]
        "Negative acknowledgements" Source::SubscriptionCounters(
            &[(PLAIN, SubscriptionCounter::Nacks)]
        )
    ),
    metric!(
        Counter "danube_subscription_redelivery_total" ["topic", "subscription"]
        "Redeliveries: delivery attempts after the first" Source::SubscriptionCounters(
            &[(PLAIN, SubscriptionCounter::Redeliveries)]
        )
    ),
    metric!(
        Counter "danube_subscription_ack_timeout_total" ["topic", "subscription"]
        "Deliveries that got no ack or nack within the ack timeout" Source::SubscriptionCounters(
            &[(PLAIN, SubscriptionCounter::AckTimeouts)]
        )
    ),
    metric!(
        Counter "danube_subscription_lease_extension_total" ["topic", "subscription"]
        "Lease extensions granted to consumers" Source::SubscriptionCounters(
            &[(PLAIN, SubscriptionCounter::Extensions)]
        )
    ),
    metric!(
        Counter "danube_subscription_retry_exhausted_total" ["topic", "subscription"]
        "Messages that exhausted their retries" Source::SubscriptionCounters(
            &[(PLAIN, SubscriptionCounter::Exhausted)]
        )
    ),
    metric!(
        Counter "danube_subscription_dlq_total" [
            "topic", "subscription", "poison_policy"
        ] "Messages moved to the dead-letter topic" Source::SubscriptionCounters(
            &[(&[("poison_policy", "dead_letter")], SubscriptionCounter::DeadLetters)]
        )
    ),
    metric!(
        Counter "danube_subscription_dropped_total" ["topic", "subscription"]
        "Messages dropped because of a full queue, no connected consumer, a rate limit, or the \
         poison policy drop" Source::SubscriptionCounters(&[(PLAIN, SubscriptionCounter::Dropped)])
    ),
    metric!(
        Counter "danube_subscription_unmatched_total" ["topic", "subscription"]
        "Messages skipped because no consumer's key filter matched" Source::SubscriptionCounters(
            &[(PLAIN, SubscriptionCounter::Unmatched)]
        )
    ),
    metric!(
        Counter "danube_subscription_stall_total" ["topic", "subscription"]
        "Times the subscription was found stalled although it could make progress; this indicates \
         a broker bug, and the broker log has details"
        Source::SubscriptionCounters(&[(PLAIN, SubscriptionCounter::Stalls)])
    ),
    metric!(
        Counter "danube_subscription_gap_total" ["topic", "subscription"]
        "Ranges of unacknowledged messages missing from the log because of corruption, retention \
         or a power loss" Source::SubscriptionCounters(&[(PLAIN, SubscriptionCounter::Gaps)])
    ),
    metric!(
        Counter "danube_subscription_gap_messages_total" ["topic", "subscription"]
        "Unacknowledged messages missing from the log because of corruption, retention or a power \
         loss" Source::SubscriptionCounters(&[(PLAIN, SubscriptionCounter::GapMessages)])
    ),
    // Metrics of task attempts: wait times, run times and failures.
    metric!(
        Histogram "danube_task_wait_seconds" ["topic", "subscription"]
        "Time from when a task became ready to the start of its attempt, in seconds; leaves out \
         delays, backoffs and parks" Source::QueueHistogram(QueueHistogram::Wait)
    ),
    metric!(
        Histogram "danube_task_run_seconds" ["topic", "subscription"]
        "Duration of the attempts that succeeded or failed, in seconds"
            Source::QueueHistogram(QueueHistogram::Run)
    ),
    metric!(
        Counter "danube_task_failures_total" ["topic", "subscription"]
        "Attempts that failed by an error, a timeout or a lost worker; divide by the count of \
         danube_task_run_seconds for the failure rate" Source::QueueCounter(QueueCounter::Failures)
    ),
    metric!(
        Counter "danube_task_signals_untaken_total" ["topic"]
        "Signals that a finished task has neither taken nor passed on"
            Source::TopicCounters(&[(PLAIN, TopicCounter::UntakenSignals)])
    ),
    // The log.
    metric!(
        Counter "danube_wal_append_total" ["topic"] "Messages written to the log"
            Source::TopicCounters(&[(PLAIN, TopicCounter::Appends)])
    ),
    metric!(
        Counter "danube_wal_append_bytes_total" ["topic"] "Bytes of messages written to the log"
            Source::TopicCounters(&[(PLAIN, TopicCounter::AppendBytes)])
    ),
    metric!(
        Counter "danube_wal_flush_total" []
        "Group commits; each covers all topics with pending writes" Broker(BrokerWideStats::flushes)
    ),
    metric!(
        Histogram "danube_wal_flush_latency_ms" []
        "Duration of a group commit, including its fsync if one was requested, in milliseconds"
            Broker(BrokerWideStats::flush_latency)
    ),
    metric!(
        Counter "danube_wal_sync_total" [] "Fsyncs that a publish or an ack waited for"
            Broker(BrokerWideStats::syncs)
    ),
    metric!(
        Counter "danube_wal_written_bytes_total" []
        "Bytes written to the journal: messages, subscription progress and framing" Broker(
            BrokerWideStats::written_bytes
        )
    ),
    metric!(
        Counter "danube_wal_frames_total" [] "Frames written to the journal"
            Broker(BrokerWideStats::frames)
    ),
    metric!(
        Counter "danube_wal_failures_total" [] "Group commits that failed"
            Broker(BrokerWideStats::failures)
    ),
    metric!(
        Gauge "danube_wal_failing" [] "1 while writes to the log fail or hang, 0 otherwise"
            Broker(BrokerWideStats::log_failing)
    ),
    metric!(
        Gauge "danube_upload_failing" []
        "1 while the log is not being uploaded to remote storage or its replicas in time, 0 \
         otherwise" Broker(BrokerWideStats::upload_failing)
    ),
    metric!(
        Gauge "danube_backup_age_seconds" []
        "Seconds since the last good backup began; absent if there has been none"
            Broker(BrokerWideStats::backup_age)
    ),
    metric!(
        Gauge "danube_backup_interval_seconds" []
        "Interval of the backup schedule; absent without one" Broker(
            BrokerWideStats::backup_interval
        )
    ),
    metric!(
        Gauge "danube_backup_failing" []
        "1 if a backup has failed since the last good one; `danube ctl cluster backup` gives the \
         cause" Broker(BrokerWideStats::backup_failing)
    ),
    metric!(
        Gauge "danube_backup_warnings" []
        "Warnings of the last good backup, such as that old backups no longer expire"
            Broker(BrokerWideStats::backup_warnings)
    ),
    metric!(
        Counter "danube_wal_refused_total" [] "Appends rejected because the write queue was full"
            Broker(BrokerWideStats::refused)
    ),
    metric!(
        Gauge "danube_wal_queued_bytes" [] "Bytes queued for writing to the log"
            Broker(BrokerWideStats::queued_bytes)
    ),
    metric!(
        Counter "danube_wal_file_rotate_total" ["reason"]
        "Journal file rotations because the previous file was full" Broker(
            BrokerWideStats::rotations
        )
    ),
    metric!(
        Counter "danube_wal_delete_total" ["reason"]
        "Log files deleted because their messages are no longer retained"
            Broker(BrokerWideStats::deletions)
    ),
    metric!(
        Counter "danube_wal_reads_total" ["mode"]
        "Log reads served from memory (cache) or from files (disk)" Broker(BrokerWideStats::reads)
    ),
    metric!(Gauge "danube_wal_files" [] "Number of journal files" Broker(BrokerWideStats::files)),
    metric!(
        Gauge "danube_wal_segments" [] "Number of segments: full log files that are retained"
            Broker(BrokerWideStats::segments)
    ),
    metric!(
        Gauge "danube_wal_segment_bytes" [] "Bytes of topic messages in full log files" Broker(
            BrokerWideStats::segment_bytes
        )
    ),
    metric!(
        Gauge "danube_wal_cache_bytes" [] "Bytes of recent messages cached in memory"
            Broker(BrokerWideStats::cache_bytes)
    ),
    metric!(
        Counter "danube_wal_background_failures_total" []
        "Failed runs of background maintenance (segments, checkpoints, retention)" Broker(
            BrokerWideStats::maintenance_failures
        )
    ),
    metric!(
        Gauge "danube_wal_damaged_topics" []
        "Topics that are unavailable because their log is damaged" Broker(
            BrokerWideStats::damaged_topics
        )
    ),
    // Replication.
    metric!(
        Gauge "danube_under_replicated" []
        "1 while this broker's log is replicated and has fewer than three complete copies in sync, \
         0 otherwise" Broker(BrokerWideStats::under_replicated)
    ),
    metric!(
        Gauge "danube_replication_copies" ["state"]
        "Copies of this broker's log that are in_sync, catching_up or unavailable; all 0 without \
         replication" Broker(BrokerWideStats::copies)
    ),
    metric!(
        Gauge "danube_replication_copy_lag_entries" ["broker_id", "zone", "state"]
        "Committed Raft entries that each copy of this broker's log lacks; 0 for an unavailable \
         copy, and absent without replication" Broker(BrokerWideStats::copy_lag)
    ),
    metric!(
        Gauge "danube_replication_lag_seconds" []
        "Upper bound on the age of the oldest write that a majority of the copies lacks; absent \
         until the existing log is copied, and 0 without replication"
        Broker(BrokerWideStats::replication_lag)
    ),
    metric!(
        Gauge "danube_replica_disk_bytes" [] "Disk space of the replicas on this broker, in bytes"
            Broker(BrokerWideStats::replica_disk_bytes)
    ),
    metric!(
        Counter "danube_replica_scrubbed_bytes_total" []
        "Bytes of the replicas on this broker whose checksums the scrub has verified" Broker(
            BrokerWideStats::replica_scrubbed_bytes
        )
    ),
    metric!(
        Counter "danube_replica_repairs_total" []
        "Damaged replica files on this broker that were fetched again or discarded to be rebuilt"
            Broker(BrokerWideStats::replica_repairs)
    ),
    // The forwarder of an edge.
    metric!(
        Gauge "danube_edge_connected" []
        "1 while this edge has a session with its cluster, 0 otherwise" Broker(
            BrokerWideStats::edge_connected
        )
    ),
    metric!(
        Gauge "danube_edge_failing" [] "1 while `edge status` shows a `last_error`, 0 otherwise"
            Broker(BrokerWideStats::edge_failing)
    ),
    metric!(
        Gauge "danube_edge_backlog_messages" []
        "Messages on this edge that the cluster has not acknowledged" Broker(
            BrokerWideStats::edge_backlog
        )
    ),
    metric!(
        Gauge "danube_edge_backlog_bytes" []
        "Stored size of this edge's backlog, which `edge.max_bytes` limits" Broker(
            BrokerWideStats::edge_backlog_bytes
        )
    ),
    metric!(
        Gauge "danube_edge_oldest_seconds" []
        "Age of the oldest message in this edge's backlog; 0 if there is none"
            Broker(BrokerWideStats::edge_oldest)
    ),
    metric!(
        Counter "danube_edge_forwarded_total" []
        "Messages for which this edge has received the cluster's ack" Broker(
            BrokerWideStats::edge_forwarded
        )
    ),
    metric!(
        Counter "danube_edge_sent_bytes_total" []
        "Bytes of the messages that this edge has sent to the cluster, including retries" Broker(
            BrokerWideStats::edge_sent_bytes
        )
    ),
    metric!(
        Counter "danube_edge_dropped_total" []
        "Messages that left the backlog unacknowledged: by `drop_oldest`, a purge or the deletion \
         of their topic" Broker(BrokerWideStats::edge_dropped)
    ),
    metric!(
        Counter "danube_edge_dead_lettered_total" []
        "Messages that the cluster refused as invalid, and that this edge keeps as dead letters"
            Broker(BrokerWideStats::edge_dead_lettered)
    ),
    // The catalog.
    metric!(
        Gauge "danube_health_problems" ["problem"]
        "Problems of each kind that `cluster status` reports at this broker; all 0 while the \
         cluster is healthy" Broker(BrokerWideStats::health_problems)
    ),
    metric!(
        Gauge "danube_leader_election_state" []
        "1 if this broker is the catalog's Raft leader, 0 otherwise" Broker(
            BrokerWideStats::is_leader_sample
        )
    ),
    metric!(
        Gauge "danube_raft_term" [] "Current Raft term of the catalog" Broker(BrokerWideStats::term)
    ),
    metric!(
        Counter "danube_raft_elections_total" []
        "Raft elections since this broker started, including the one at startup"
            Broker(BrokerWideStats::elections)
    ),
    metric!(
        Gauge "danube_raft_commit_index" []
        "Index of the last entry of the catalog's Raft log that this broker knows to be committed"
            Broker(BrokerWideStats::commit_index)
    ),
    metric!(
        Gauge "danube_raft_apply_lag_entries" []
        "Entries of the catalog's Raft log that this broker has stored but not yet applied"
            Broker(BrokerWideStats::apply_lag)
    ),
    metric!(
        Gauge "danube_raft_snapshot_bytes" []
        "Size of the catalog's latest snapshot in bytes; 0 if there is none" Broker(
            BrokerWideStats::snapshot_bytes
        )
    ),
    // MQTT.
    metric!(
        Gauge "danube_mqtt_connections" [] "Connected MQTT clients" Broker(
            BrokerWideStats::mqtt_connections
        )
    ),
    metric!(
        Counter "danube_mqtt_messages_total" ["result"]
        "MQTT messages and wills: stored, unmapped, invalid, dead_lettered, denied or \
         failed" Broker(BrokerWideStats::mqtt_messages)
    ),
    metric!(
        Counter "danube_mqtt_closed_total" ["reason"]
        "MQTT connections that ended or were refused: client, protocol, too_large, denied, \
         exhausted, timeout, replaced or stopping" Broker(BrokerWideStats::mqtt_closed)
    ),
    // The process.
    metric!(
        Counter "process_cpu_seconds_total" []
        "User and system CPU time of the broker process, in seconds" Broker(
            BrokerWideStats::cpu_seconds
        )
    ),
    metric!(
        Gauge "process_resident_memory_bytes" [] "Resident memory of the broker process, in bytes"
            Broker(BrokerWideStats::resident_bytes)
    ),
    metric!(
        Gauge "process_open_fds" [] "Open file descriptors, including sockets"
            Broker(BrokerWideStats::open_files)
    ),
    metric!(
        Gauge "process_start_time_seconds" []
        "Start time of the broker process, in seconds since the Unix epoch"
            Broker(BrokerWideStats::start_time)
    ),
];

/// Metrics for which the broker keeps an hour of history. Each must be a gauge, a single counter
/// or a histogram of queues, of which the sum and the count are kept.
pub(super) const HISTORY_METRICS: &[&str] = &[
    "danube_broker_messages_in_total",
    "danube_broker_messages_out_total",
    "danube_broker_acks_total",
    "danube_broker_backlog_messages",
    "danube_broker_topics_loaded",
    "danube_connections",
    "danube_topic_messages_in_total",
    "danube_consumer_messages_out_total",
    "danube_subscription_ack_total",
    "danube_subscription_lag_messages",
    "danube_task_wait_seconds",
    "danube_task_run_seconds",
    "danube_task_failures_total",
    "danube_wal_written_bytes_total",
    "process_cpu_seconds_total",
    "process_resident_memory_bytes",
];
