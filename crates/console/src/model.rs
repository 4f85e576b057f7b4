//! The parts of the operations' JSON results that the pages use.

use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct BrokerOverview {
    pub(crate) broker_id: String,
    pub(crate) version: String,
    pub(crate) started_at: u64,
    pub(crate) now: u64,
    pub(crate) topics: u64,
    pub(crate) total: TopicStats,
    pub(crate) oldest: Option<OldestUnacked>,
    pub(crate) attention: Vec<AttentionItem>,
    pub(crate) attention_total: u64,
    pub(crate) log: LogUsage,
    pub(crate) found: u64,
    pub(crate) fleet: Option<TopicRow>,
    pub(crate) rows: Vec<TopicRow>,
}

#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct TopicStats {
    pub(crate) in_per_s: f64,
    pub(crate) out_per_s: f64,
    pub(crate) backlog: u64,
    pub(crate) in_flight: u64,
    pub(crate) waiting: u64,
    pub(crate) blocked: u64,
    pub(crate) subscriptions: u64,
    pub(crate) consumers: u64,
    pub(crate) producers: u64,
    pub(crate) messages: u64,
    pub(crate) wait_ms: Option<u64>,
    pub(crate) run_ms: Option<u64>,
    pub(crate) failure_rate: Option<f64>,
    pub(crate) drain_ms: Option<u64>,
    pub(crate) depth: Option<Depth>,
    #[serde(default)]
    pub(crate) unknown_partitions: u64,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct OldestUnacked {
    pub(crate) topic: String,
    pub(crate) subscription: String,
    pub(crate) offset: u64,
    pub(crate) publish_time: u64,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct AttentionItem {
    pub(crate) code: String,
    pub(crate) topic: String,
    pub(crate) subscription: Option<String>,
    pub(crate) why: String,
    pub(crate) backlog: u64,
    pub(crate) next: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct LogUsage {
    pub(crate) files: u64,
    pub(crate) bytes: u64,
    pub(crate) failures: u64,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct TopicRow {
    pub(crate) topic: String,
    pub(crate) topics: u32,
    pub(crate) partitions: u32,
    pub(crate) delivery: String,
    pub(crate) intent: Option<String>,
    pub(crate) wal_sync_mode: String,
    pub(crate) persistence: String,
    pub(crate) figures: TopicStats,
    pub(crate) dead_letters: u64,
    #[serde(default)]
    pub(crate) is_paused: bool,
}

/// What is paused on a topic, and since when.
#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Pause {
    pub(crate) since: Option<u64>,
    pub(crate) subscriptions: BTreeMap<String, u64>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Topic {
    pub(crate) topic: String,
    pub(crate) delivery: String,
    pub(crate) intent: Option<Intent>,
    pub(crate) wal_sync_mode: String,
    pub(crate) persistence: String,
    pub(crate) schema_subject: Option<String>,
    pub(crate) schema_version: Option<u32>,
    pub(crate) schema_type: Option<String>,
    pub(crate) validation_policy: Option<String>,
    pub(crate) replication: Option<TopicReplication>,
    pub(crate) partitions: Vec<Partition>,
    #[serde(default)]
    pub(crate) pause: Pause,
    pub(crate) subscriptions: Vec<Subscription>,
}

impl Topic {
    /// Returns the name of this topic's dead-letter topic, taken from the topic's intent (its
    /// settings preset) or from a subscription's failure policy. For a dead-letter topic, returns
    /// that topic's own name.
    pub(crate) fn dead_letter_topic(&self) -> Option<String> {
        if self.topic.ends_with("-dlq") {
            return Some(self.topic.clone());
        }
        let of_intent = self.intent.as_ref().and_then(|intent| intent.dead_letter_topic.clone());
        let policies = || self.subscriptions.iter().filter_map(|one| one.failure_policy.as_ref());
        of_intent.or_else(|| policies().find_map(|policy| policy.dead_letter_topic.clone()))
    }

    pub(crate) fn has_task_intent(&self) -> bool {
        self.intent.as_ref().is_some_and(|entry| entry.intent == "task_queue")
    }

    /// Checks whether the topic stores its messages (reliable delivery).
    pub(crate) fn is_reliable(&self) -> bool {
        self.delivery == "Reliable"
    }
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Intent {
    pub(crate) intent: String,
    pub(crate) dead_letter_topic: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Partition {
    pub(crate) name: String,
    pub(crate) start_offset: u64,
    #[serde(default)]
    pub(crate) gaps: Vec<[u64; 2]>,
    pub(crate) next_offset: u64,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Subscription {
    pub(crate) name: String,
    pub(crate) topic: String,
    pub(crate) r#type: String,
    pub(crate) cursor: u64,
    pub(crate) backlog: u64,
    pub(crate) in_flight: u64,
    pub(crate) waiting: u64,
    pub(crate) blocked: u64,
    pub(crate) unmatched: u64,
    pub(crate) dropped: u64,
    pub(crate) max_unacked_messages: u32,
    pub(crate) push_url: Option<String>,
    pub(crate) why: String,
    pub(crate) why_code: String,
    pub(crate) failing: Vec<FailingMessage>,
    pub(crate) failure_policy: Option<FailurePolicy>,
    pub(crate) consumers: Vec<Consumer>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct FailingMessage {
    pub(crate) offset: u64,
    pub(crate) key: Option<String>,
    pub(crate) attempts: u32,
    pub(crate) reason: String,
    pub(crate) blocked: bool,
    pub(crate) blocked_since: Option<u64>,
    pub(crate) due_at: Option<u64>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct FailurePolicy {
    pub(crate) dead_letter_topic: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Consumer {
    pub(crate) name: String,
    pub(crate) connected: bool,
    pub(crate) in_flight: u64,
    pub(crate) key_filters: Vec<String>,
    pub(crate) pattern: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct TopicExplanation {
    pub(crate) publish: String,
    pub(crate) ack: String,
    pub(crate) settings: Vec<Setting>,
    pub(crate) subscriptions: BTreeMap<String, SubscriptionExplanation>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct SubscriptionExplanation {
    pub(crate) failures: Option<String>,
    pub(crate) settings: Vec<Setting>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Setting {
    pub(crate) name: String,
    pub(crate) value: String,
    pub(crate) unit: String,
    pub(crate) origin: String,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Message {
    pub(crate) topic: String,
    pub(crate) offset: u64,
    pub(crate) routing_key: Option<String>,
    pub(crate) attributes: BTreeMap<String, String>,
    pub(crate) publish_time: u64,
    pub(crate) producer_name: String,
    pub(crate) schema_id: Option<u64>,
    pub(crate) schema_version: Option<u32>,
    pub(crate) size: u64,
    pub(crate) payload: Value,
    pub(crate) encoding: String,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ReplayPreview {
    pub(crate) replayed_before: u64,
    pub(crate) letters: Vec<DeadLetterEntry>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct DeadLetterEntry {
    pub(crate) offset: u64,
    pub(crate) to: String,
    pub(crate) key: Option<String>,
    pub(crate) subscription: Option<String>,
    pub(crate) reason: Option<String>,
    pub(crate) replay_count: u32,
    pub(crate) task: Option<String>,
    pub(crate) error: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct SeekPreview {
    pub(crate) partitions: Vec<PartitionSeekPreview>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct PartitionSeekPreview {
    pub(crate) topic: String,
    pub(crate) old_offset: u64,
    pub(crate) new_offset: u64,
    pub(crate) error: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Subject {
    pub(crate) subject: String,
    pub(crate) schema_type: String,
    pub(crate) latest_version: u32,
    pub(crate) compatibility_mode: String,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ListedVersion {
    pub(crate) version: u32,
    pub(crate) created_at: u64,
    pub(crate) created_by: String,
    pub(crate) description: String,
    pub(crate) fingerprint: String,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Version {
    pub(crate) version: u32,
    pub(crate) schema_type: String,
    pub(crate) compatibility_mode: String,
    pub(crate) definition: String,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Plan {
    pub(crate) owner: String,
    pub(crate) refused: bool,
    pub(crate) summary: Summary,
    pub(crate) items: Vec<PlanItem>,
    pub(crate) undeclared: Vec<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Summary {
    pub(crate) create: u64,
    pub(crate) update: u64,
    pub(crate) unchanged: u64,
    pub(crate) prune: u64,
    pub(crate) conflict: u64,
    pub(crate) blocked: u64,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct PlanItem {
    pub(crate) action: String,
    pub(crate) kind: String,
    pub(crate) name: String,
    pub(crate) at: Option<String>,
    pub(crate) fields: Vec<Field>,
    pub(crate) why: Option<String>,
    pub(crate) warnings: Vec<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Field {
    pub(crate) field: String,
    #[serde(default)]
    pub(crate) old: Option<Value>,
    #[serde(default)]
    pub(crate) new: Option<Value>,
}

impl Partition {
    /// Returns the number of messages stored in the partition, excluding gaps in its offsets.
    pub(crate) fn messages(&self) -> u64 {
        self.count_in(self.start_offset..self.next_offset)
    }

    /// Returns the number of stored messages at `offsets`.
    pub(crate) fn count_in(&self, offsets: std::ops::Range<u64>) -> u64 {
        let from = offsets.start.max(self.start_offset);
        let to = offsets.end.min(self.next_offset);
        let within = |[first, end]: &[u64; 2]| to.min(*end).saturating_sub(from.max(*first));
        to.saturating_sub(from).saturating_sub(self.gaps.iter().map(within).sum())
    }

    /// Returns the offset at which the last `count` messages before `end` begin.
    pub(crate) fn back_from(&self, end: u64, count: u64) -> u64 {
        let step = |end, _| self.before_gap(end).saturating_sub(1);
        (0..count).fold(end, step).max(self.start_offset)
    }

    /// Returns the first offset from `offset` on that is in no gap.
    pub(crate) fn after_gap(&self, offset: u64) -> u64 {
        let skip_gap = |offset, [first, end]: &[u64; 2]| {
            if (*first..*end).contains(&offset) { *end } else { offset }
        };
        self.gaps.iter().fold(offset, skip_gap)
    }

    /// Adjusts the exclusive end offset of a backwards read so that it skips a gap (a range of
    /// offsets without messages): if `end` lies in a gap, returns the start of that gap. The result
    /// is never below the partition's first offset.
    pub(crate) fn before_gap(&self, end: u64) -> u64 {
        let skip_gap = |end, [first, last]: &[u64; 2]| {
            if (*first..=*last).contains(&end) { *first } else { end }
        };
        self.gaps.iter().rev().fold(end, skip_gap).max(self.start_offset)
    }
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Cluster {
    pub(crate) health: String,
    pub(crate) findings: Vec<Finding>,
    pub(crate) members: Vec<MemberStatusRow>,
    pub(crate) mode: String,
    pub(crate) brokers: Vec<BrokerAddresses>,
    pub(crate) replication: Option<ClusterReplication>,
    pub(crate) backup: Option<Backups>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Backups {
    pub(crate) last_good: Option<GoodBackup>,
    pub(crate) last_failure: Option<FailedBackup>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct GoodBackup {
    pub(crate) location: String,
    pub(crate) age_ms: u64,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct FailedBackup {
    pub(crate) why: String,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ClusterReplication {
    pub(crate) enabled: bool,
    pub(crate) why_inactive: Option<String>,
    pub(crate) logs: Vec<ReplicatedLog>,
    pub(crate) hosts: Vec<ReplicaHost>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct TopicReplication {
    pub(crate) survives: String,
    pub(crate) warning: Option<String>,
    pub(crate) logs: Vec<ReplicatedLog>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ReplicatedLog {
    pub(crate) owner: u64,
    pub(crate) lag_ms: Option<u64>,
    pub(crate) survives: String,
    pub(crate) copies: Vec<LogCopy>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct LogCopy {
    pub(crate) broker_id: u64,
    pub(crate) zone: Option<String>,
    pub(crate) state: String,
    pub(crate) why: Option<String>,
    pub(crate) lag_entries: u64,
    pub(crate) missing_bytes: u64,
    pub(crate) disk_bytes: Option<u64>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ReplicaHost {
    pub(crate) broker_id: u64,
    pub(crate) zone: Option<String>,
    pub(crate) replicas: u64,
    pub(crate) disk_bytes: u64,
    pub(crate) scrubbed_bytes: u64,
    pub(crate) repairs: u64,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Finding {
    pub(crate) what: String,
    pub(crate) next: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct MemberStatusRow {
    pub(crate) broker_id: u64,
    pub(crate) address: String,
    pub(crate) state: String,
    pub(crate) reason: String,
    pub(crate) role: String,
    pub(crate) topics: u64,
    pub(crate) pinned: u64,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct LoadDistribution {
    pub(crate) brokers: Vec<Load>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Load {
    pub(crate) broker_id: u64,
    pub(crate) load: f64,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Moves {
    pub(crate) total: u64,
    pub(crate) moves: Vec<Move>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Move {
    pub(crate) topic: String,
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) waits_for: String,
    pub(crate) since: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct BrokerAddresses {
    pub(crate) broker_id: String,
    pub(crate) broker_status: String,
    pub(crate) broker_addr: String,
    pub(crate) admin_addr: String,
    pub(crate) metrics_addr: String,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Series {
    pub(crate) name: String,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) points: Vec<Point>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Point {
    pub(crate) at: u64,
    pub(crate) value: f64,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct LogLine {
    pub(crate) at: u64,
    pub(crate) level: String,
    pub(crate) message: String,
    pub(crate) fields: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ConnectionList {
    pub(crate) connections: Vec<Connection>,
    pub(crate) total: u64,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Connection {
    pub(crate) address: String,
    pub(crate) client: String,
    pub(crate) wire: String,
    pub(crate) principal: String,
    pub(crate) since: u64,
    pub(crate) in_flight: u64,
    pub(crate) publishes: Vec<String>,
    pub(crate) publishes_total: u64,
    pub(crate) consumes: Vec<ConsumedSubscription>,
    pub(crate) consumes_total: u64,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ConsumedSubscription {
    pub(crate) topic: String,
    pub(crate) subscription: String,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Limits {
    pub(crate) policies: Vec<Setting>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Identity {
    pub(crate) principal: Option<String>,
    pub(crate) may_do_everything: bool,
    pub(crate) grants: Vec<Grant>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Grant {
    pub(crate) scope: String,
    pub(crate) resource: String,
    pub(crate) permissions: Vec<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Role {
    pub(crate) name: String,
    pub(crate) permissions: Vec<String>,
    pub(crate) system: bool,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Binding {
    pub(crate) id: String,
    pub(crate) principal_type: String,
    pub(crate) principal_name: String,
    pub(crate) role_names: Vec<String>,
    pub(crate) scope: String,
    pub(crate) resource_name: String,
}

/// The backlog by state.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Depth {
    pub(crate) ready: u64,
    pub(crate) running: u64,
    pub(crate) delayed: u64,
    pub(crate) parked: u64,
    #[serde(default)]
    pub(crate) held: u64,
    pub(crate) blocked: u64,
    pub(crate) paused: u64,
    pub(crate) retrying: u64,
    pub(crate) unattended: u64,
    pub(crate) oldest_ready_ms: u64,
    pub(crate) is_estimate: bool,
}

/// The result of `tasks depth`.
#[derive(Debug, Deserialize)]
pub(crate) struct QueueDepth {
    pub(crate) ready: u64,
    pub(crate) running: u64,
    pub(crate) delayed: u64,
    pub(crate) parked: u64,
    #[serde(default)]
    pub(crate) held: u64,
    pub(crate) blocked: u64,
    pub(crate) paused: u64,
    pub(crate) retrying: u64,
    pub(crate) is_estimate: bool,
    pub(crate) unknown_partitions: u64,
}

/// The result of `tasks list` and `tasks tree`.
#[derive(Debug, Deserialize)]
pub(crate) struct Tasks {
    pub(crate) tasks: Vec<Task>,
    pub(crate) states: BTreeMap<String, u64>,
    pub(crate) total: Option<u64>,
    #[serde(default)]
    pub(crate) hold_reasons: Vec<HoldReason>,
    pub(crate) gaps: Vec<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct HoldReason {
    pub(crate) reason: String,
    pub(crate) count: u64,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Task {
    pub(crate) id: String,
    pub(crate) subscription: Option<String>,
    pub(crate) state: String,
    pub(crate) detail: Option<String>,
    pub(crate) worker: Option<String>,
    pub(crate) since: Option<u64>,
    pub(crate) until: Option<u64>,
    pub(crate) attempts: u32,
    pub(crate) status: Option<String>,
    pub(crate) reported: Option<u64>,
    pub(crate) root: Option<String>,
    pub(crate) depth: usize,
    pub(crate) parent: Option<String>,
    pub(crate) key: Option<String>,
    pub(crate) routing_key: Option<String>,
    pub(crate) dedup_key: Option<String>,
    pub(crate) priority: Option<String>,
    pub(crate) published: Option<u64>,
    pub(crate) waited_ms: Option<u64>,
    pub(crate) ran_ms: Option<u64>,
    pub(crate) spans: Vec<TaskSpan>,
    pub(crate) error: Option<TaskError>,
    pub(crate) duplicate_of: Option<String>,
    #[serde(default)]
    pub(crate) is_retried: bool,
    pub(crate) retried_as: Option<String>,
    pub(crate) retry_of: Option<String>,
    #[serde(default)]
    pub(crate) yes_or_no: bool,
    pub(crate) awaits: Option<String>,
    pub(crate) held_since: Option<u64>,
    pub(crate) deferred_by: Option<String>,
    pub(crate) parent_end: Option<String>,
    #[serde(default)]
    pub(crate) signals: Vec<String>,
    #[serde(default)]
    pub(crate) output_records: u32,
    /// Only `tasks get` returns this field and the following ones.
    pub(crate) steps: Option<TaskSteps>,
    pub(crate) result: Option<TaskResult>,
    #[serde(default)]
    pub(crate) history: Vec<TaskAttempt>,
    #[serde(default)]
    pub(crate) events: Vec<TaskEvent>,
    #[serde(default)]
    pub(crate) is_expired: bool,
}

impl Task {
    /// Returns whether the task cannot continue without an answer or a signal.
    pub(crate) fn needs_input(&self) -> bool {
        danube_ops::tasks::needs_input(&self.state, self.awaits.as_deref())
    }

    /// Returns whether the task is parked with a question.
    pub(crate) fn needs_answer(&self) -> bool {
        self.needs_input() && self.awaits.is_none()
    }

    pub(crate) fn needs_signal(&self) -> bool {
        self.needs_input() && self.awaits.is_some()
    }

    /// Returns why the task is held, while it is parked for that reason.
    pub(crate) fn hold_reason(&self) -> Option<&str> {
        self.detail.as_deref().filter(|_| self.awaits.as_deref() == Some("code"))
    }

    /// Returns the step whose error has put the task in its state.
    pub(crate) fn failed_step(&self) -> Option<&str> {
        self.error.as_ref()?.step.as_deref().filter(|_| danube_ops::tasks::is_failing(&self.state))
    }

    /// Returns the topic partition that holds the task.
    pub(crate) fn topic(&self) -> &str {
        self.id.rsplit_once('@').unwrap_or_default().0
    }
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct TaskSpan {
    pub(crate) kind: String,
    pub(crate) started: u64,
    pub(crate) ended: u64,
}

/// The result of `tasks get`: one task in each subscription of its topic.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct TaskDetails {
    pub(crate) tasks: Vec<Task>,
    #[serde(default)]
    pub(crate) gaps: Vec<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct TaskResult {
    pub(crate) payload: String,
    pub(crate) encoding: String,
    pub(crate) content_type: String,
    pub(crate) bytes: u64,
    pub(crate) is_truncated: bool,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct TaskError {
    pub(crate) r#type: Option<String>,
    pub(crate) message: String,
    pub(crate) traceback: Option<String>,
    pub(crate) is_permanent: bool,
    pub(crate) step: Option<String>,
}

impl TaskError {
    pub(crate) fn summary(&self) -> String {
        match &self.r#type {
            Some(kind) => format!("{kind}: {}", self.message),
            None => self.message.clone(),
        }
    }
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct TaskAttempt {
    pub(crate) number: u32,
    pub(crate) worker: Option<String>,
    pub(crate) started: Option<u64>,
    pub(crate) ended: Option<u64>,
    pub(crate) error: Option<TaskError>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct TaskSteps {
    pub(crate) entries: Vec<TaskStep>,
    pub(crate) omitted: u64,
    pub(crate) gap: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct TaskStep {
    pub(crate) kind: String,
    pub(crate) name: String,
    pub(crate) at: u64,
    pub(crate) duration_ms: Option<u64>,
    pub(crate) is_failure: bool,
    pub(crate) detail: Option<String>,
    pub(crate) value: Option<TaskResult>,
    pub(crate) principal: Option<String>,
    pub(crate) children: Option<TaskChildren>,
    #[serde(default)]
    pub(crate) is_cause: bool,
    #[serde(default)]
    pub(crate) is_tolerated: bool,
    pub(crate) try_number: Option<u64>,
    pub(crate) traceback: Option<String>,
    pub(crate) deferred: Option<DeferredTask>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct DeferredTask {
    pub(crate) topic: String,
    pub(crate) on: Vec<String>,
    pub(crate) is_started: Option<bool>,
    #[serde(default)]
    pub(crate) is_pending: bool,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct TaskChildren {
    pub(crate) topic: String,
    pub(crate) count: u64,
    pub(crate) states: BTreeMap<String, u64>,
    pub(crate) listed: Vec<TaskChild>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct TaskChild {
    pub(crate) task: Option<String>,
    pub(crate) state: String,
    pub(crate) detail: Option<String>,
    pub(crate) value: Option<TaskResult>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct TaskOutput {
    pub(crate) parts: Vec<OutputPart>,
    pub(crate) has_gap: bool,
    pub(crate) is_truncated: bool,
    pub(crate) last_event: String,
    pub(crate) has_ended: bool,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct OutputPart {
    pub(crate) name: String,
    pub(crate) begins: bool,
    pub(crate) text: String,
}

/// A park, an answer, a cancellation or a retry.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct TaskEvent {
    pub(crate) kind: String,
    pub(crate) at: u64,
    pub(crate) principal: Option<String>,
    pub(crate) detail: Option<String>,
    pub(crate) worker: Option<String>,
    pub(crate) started: Option<u64>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Schedules {
    pub(crate) schedules: Vec<Schedule>,
    pub(crate) gaps: Vec<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Schedule {
    pub(crate) topic: String,
    pub(crate) name: String,
    pub(crate) when: String,
    pub(crate) next: u64,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct EdgeStatus {
    pub(crate) edge_name: Option<String>,
    pub(crate) cluster_url: String,
    pub(crate) connected: bool,
    pub(crate) backlog: u64,
    pub(crate) backlog_bytes: u64,
    pub(crate) max_bytes: u64,
    pub(crate) oldest_ms: u64,
    pub(crate) last_error: Option<String>,
    pub(crate) forwarded: u64,
    pub(crate) dropped: u64,
    pub(crate) dead_lettered: u64,
    pub(crate) mqtt: Option<MqttStatus>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct MqttStatus {
    pub(crate) address: String,
    pub(crate) connections: u64,
    pub(crate) stored: u64,
    pub(crate) unmapped: u64,
    pub(crate) refused: u64,
    pub(crate) last_error: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct LakehouseStatus {
    pub(crate) exports: Vec<TopicExport>,
    pub(crate) total: u64,
    pub(crate) lag: u64,
    pub(crate) exporters: Vec<ExporterProcess>,
    pub(crate) unresponsive_brokers: Vec<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct TopicExport {
    pub(crate) topic: String,
    pub(crate) subscription: String,
    pub(crate) cursor: u64,
    pub(crate) lag: u64,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ExporterProcess {
    pub(crate) broker_id: String,
    pub(crate) state: String,
    pub(crate) restarts: u64,
    pub(crate) last_exit: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_and_neighbours_skip_the_jump_of_a_failover() {
        let jump = 1 << 32;
        let gaps = vec![[5, jump]];
        let part = Partition { name: String::new(), start_offset: 1, gaps, next_offset: jump + 2 };
        assert_eq!(part.count_in(3..jump + 1), 3);
        assert_eq!([1, 2, 9].map(|count| part.back_from(jump + 1, count)), [jump, 4, 1]);
        assert_eq!([4, 5].map(|offset| part.after_gap(offset)), [4, jump]);
    }
}
