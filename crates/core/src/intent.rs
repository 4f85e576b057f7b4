//! Topic intents (workload profiles) and the settings that they imply.
//!
//! An [`Intent`] expands into [`StreamSettings`], which are stored with the topic. The topic
//! therefore behaves the same in every environment, regardless of client options and broker
//! configuration.

use crate::choice;
use crate::fault::Fault;
use crate::name::TopicName;
use crate::policy::FailurePolicy;
pub use crate::policy::PoisonPolicy;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The delivery guarantee of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Delivery {
    /// At most once: messages go from memory to the connected consumers and are never stored or
    /// redelivered.
    NonReliable,
    /// At least once: messages are written to the log and redelivered until acknowledged.
    Reliable,
}

impl Delivery {
    /// Returns the stored spelling: `NonReliable` or `Reliable`.
    pub fn as_str(self) -> &'static str {
        match self {
            Delivery::NonReliable => "NonReliable",
            Delivery::Reliable => "Reliable",
        }
    }

    /// Parses `NonReliable` or `Reliable`, ignoring case, `-` and `_`.
    ///
    /// # Errors
    /// Returns [`Invalid`](crate::FaultKind::Invalid) for any other value.
    pub fn parse(text: &str) -> Result<Delivery, Fault> {
        match choice::canonical(text, &["nonreliable", "reliable"]) {
            "nonreliable" => Ok(Delivery::NonReliable),
            "reliable" => Ok(Delivery::Reliable),
            _ => Err(Fault::invalid(format!(
                "unknown delivery `{}`; known are NonReliable and Reliable",
                text.escape_debug()
            ))),
        }
    }
}

/// How durably a message is written to the local write-ahead log before its publish is
/// acknowledged. Variants are ordered from least to most durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WalSyncMode {
    /// Acknowledges a publish once it is accepted and writes it shortly afterwards. A crash can
    /// lose it.
    Async,
    /// Acknowledges a publish once it is in the OS page cache. Survives a process crash or kill.
    OsCacheFlush,
    /// Acknowledges a publish after an `fdatasync` shared by a batch of writes. Survives a power
    /// loss.
    FsyncBatch,
}

impl WalSyncMode {
    pub fn as_str(self) -> &'static str {
        match self {
            WalSyncMode::Async => "async",
            WalSyncMode::OsCacheFlush => "os_cache_flush",
            WalSyncMode::FsyncBatch => "fsync_batch",
        }
    }

    /// Returns help text that says which failures a message survives once it is acknowledged in
    /// this sync mode. The text completes a sentence that begins with "survives".
    pub fn survives(self) -> &'static str {
        match self {
            WalSyncMode::Async => {
                "nothing for certain: it is acknowledged once the broker has accepted it, \
                 and written shortly afterwards"
            }
            WalSyncMode::OsCacheFlush => {
                "a crash or kill of the broker: it is acknowledged once the kernel has it; a \
                 power loss or kernel crash may lose the most recent writes"
            }
            WalSyncMode::FsyncBatch => "a power loss: it is acknowledged once it is synced to disk",
        }
    }

    /// Parses a WAL sync mode, ignoring case, `-` and `_`.
    ///
    /// # Errors
    /// Returns [`Invalid`](crate::FaultKind::Invalid), listing the valid modes.
    pub fn parse(text: &str) -> Result<WalSyncMode, Fault> {
        match choice::canonical(text, &["async", "os_cache_flush", "fsync_batch"]) {
            "async" => Ok(WalSyncMode::Async),
            "os_cache_flush" => Ok(WalSyncMode::OsCacheFlush),
            "fsync_batch" => Ok(WalSyncMode::FsyncBatch),
            _ => Err(Fault::invalid(format!(
                "unknown WAL sync mode `{}`; known are async, os_cache_flush, fsync_batch",
                text.escape_debug()
            ))),
        }
    }
}

/// Where a publish must be stored before it is acknowledged. [`WalSyncMode`] controls the local
/// write. Variants are ordered from least to most durable.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum Persistence {
    /// Messages are kept in memory only.
    None,
    /// A publish is acknowledged once it is in the local journal, synced according to
    /// `wal_sync_mode`.
    #[default]
    Wal,
    /// A publish is acknowledged once it is in the local journal, and is uploaded to the replicas
    /// or the object store in the background. The upload lag is bounded.
    WalShipped,
    /// A publish is acknowledged once it is in the local journal and in the external write buffer
    /// (such as Valkey), which keeps it until it is uploaded to the object store.
    WalBuffered,
    /// A publish is acknowledged once a majority of the replicas has synced it, or once it is in
    /// the object store if one is configured.
    Tier,
}

impl Persistence {
    /// The persistence levels that a user can select.
    pub const SELECTABLE: [Persistence; 4] =
        [Persistence::Wal, Persistence::WalShipped, Persistence::WalBuffered, Persistence::Tier];

    pub fn as_str(self) -> &'static str {
        match self {
            Persistence::None => "none",
            Persistence::Wal => "wal",
            Persistence::WalShipped => "wal_shipped",
            Persistence::WalBuffered => "wal_buffered",
            Persistence::Tier => "tier",
        }
    }

    /// Parses a selectable persistence level, ignoring case and treating `-` as `_`. `none` is not
    /// accepted, because it follows from the topic's delivery mode. `replicated` means `tier`.
    ///
    /// # Errors
    /// Returns [`Invalid`](crate::FaultKind::Invalid), listing the valid levels.
    pub fn parse(text: &str) -> Result<Persistence, Fault> {
        // Applying a storage change calls this, so the accepted spellings must not change.
        let normalized = text.to_ascii_lowercase().replace('-', "_");
        if normalized == "replicated" {
            return Ok(Persistence::Tier);
        }
        Persistence::SELECTABLE.into_iter().find(|level| level.as_str() == normalized).ok_or_else(
            || {
                Fault::invalid(format!(
                    "unknown persistence `{}`; known are wal, wal_shipped, wal_buffered, tier",
                    text.escape_debug()
                ))
            },
        )
    }

    /// Maps a storage mode of the upstream Danube project (`local` or `cloud_tiered`) to a
    /// persistence level.
    ///
    /// # Errors
    /// Returns [`Invalid`](crate::FaultKind::Invalid), listing the valid modes.
    pub fn from_storage_mode(text: &str) -> Result<Persistence, Fault> {
        match choice::canonical(text, &["local", "cloud_tiered"]) {
            "local" => Ok(Persistence::Wal),
            "cloud_tiered" => Ok(Persistence::WalShipped),
            other => Err(Fault::invalid(format!(
                "unknown storage mode `{}`; known are local, cloud_tiered",
                other.escape_debug()
            ))),
        }
    }

    /// Returns whether this persistence level requires replication or an object store.
    pub fn needs_object_store(self) -> bool {
        self >= Persistence::WalShipped
    }

    /// Returns help text that says which failures a message survives once it is acknowledged at
    /// this persistence level and sync mode. The text completes a sentence that begins with
    /// "survives".
    pub fn survives(self, mode: WalSyncMode) -> String {
        match self {
            Persistence::None | Persistence::Wal => mode.survives().to_owned(),
            Persistence::WalShipped => format!(
                "{}; if the broker's machine is lost, writes acknowledged in its last \
                 seconds may be lost",
                mode.survives()
            ),
            Persistence::WalBuffered => {
                "the loss of the broker's machine: it is acknowledged once it is in the \
                 write buffer, which keeps it until it is in the object store"
                    .to_owned()
            }
            Persistence::Tier => {
                "the loss of the broker's machine: it is acknowledged once a majority of the \
                 replicas has synced it, or once it is in the object store if one is configured"
                    .to_owned()
            }
        }
    }
}

/// The workload profile of a topic, which determines its durability, retry and retention defaults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Intent {
    /// Live metrics and heartbeats: messages are not stored, because only current values matter.
    Realtime,
    /// An event bus: every subscription gets every event, at least once.
    EventStream,
    /// A durable work queue: each task is either completed or dead-lettered.
    TaskQueue,
    /// A ledger: no message is ever skipped, and one that keeps failing blocks delivery.
    AuditLog,
}

/// The names by which users can select each intent (workload profile): its canonical name and its
/// aliases.
pub const INTENT_NAMES: [(Intent, &str, &[&str]); 4] = [
    (Intent::Realtime, "realtime", &["telemetry_firehose", "firehose", "telemetry", "ephemeral"]),
    (
        Intent::EventStream,
        "event_stream",
        &["agent_event_mesh", "event_mesh", "events", "lakehouse_feed", "lakehouse", "custom"],
    ),
    (Intent::TaskQueue, "task_queue", &["agent_task_queue", "tasks", "work_queue"]),
    (Intent::AuditLog, "audit_log", &["tool_invocation_log", "tool_log", "audit", "state_log"]),
];

impl Intent {
    /// Parses a canonical intent name or an alias, ignoring case, `-` and `_`.
    ///
    /// # Errors
    /// Returns [`Invalid`](crate::FaultKind::Invalid), listing all accepted names.
    pub fn parse(text: &str) -> Result<Intent, Fault> {
        INTENT_NAMES
            .iter()
            .find(|(_, name, aliases)| {
                aliases.iter().chain([name]).any(|name| choice::matches(text, name))
            })
            .map(|(intent, ..)| *intent)
            .ok_or_else(|| {
                let names: Vec<String> = INTENT_NAMES
                    .iter()
                    .map(|(_, name, aliases)| format!("{name} ({})", aliases.join(", ")))
                    .collect();
                Fault::invalid(format!(
                    "unknown intent `{}`; known are {}",
                    text.escape_debug(),
                    names.join("; ")
                ))
            })
    }

    /// Returns the canonical name, which is also the stored spelling.
    pub fn as_str(self) -> &'static str {
        match self {
            Intent::Realtime => "realtime",
            Intent::EventStream => "event_stream",
            Intent::TaskQueue => "task_queue",
            Intent::AuditLog => "audit_log",
        }
    }

    /// Returns the delivery guarantee of topics with this workload profile.
    pub fn delivery(self) -> Delivery {
        match self {
            Intent::Realtime => Delivery::NonReliable,
            Intent::EventStream | Intent::TaskQueue | Intent::AuditLog => Delivery::Reliable,
        }
    }

    /// Returns whether a topic with this workload profile must keep the messages published before
    /// it has any subscription, and deliver them once one is created.
    pub fn waits_for_subscription(self) -> bool {
        matches!(self, Intent::TaskQueue | Intent::AuditLog)
    }

    /// Returns the concrete durability and retry settings that this workload profile implies for
    /// `topic`. If `topic` is itself a dead-letter topic, poison messages block delivery instead of
    /// being dead-lettered again.
    pub fn expand(self, topic: &TopicName) -> StreamSettings {
        use PoisonPolicy::{Block, DeadLetter};
        use WalSyncMode::{Async, FsyncBatch, OsCacheFlush};
        let delivery = self.delivery();
        let (wal_sync_mode, max_retries, backoff_ms, poison_policy) = match self {
            Intent::Realtime => (Async, 0, 0, PoisonPolicy::None),
            Intent::EventStream => (OsCacheFlush, 3, 500, DeadLetter),
            Intent::TaskQueue => (FsyncBatch, 5, 1000, DeadLetter),
            Intent::AuditLog => (FsyncBatch, 10, 500, Block),
        };
        let poison_policy = match poison_policy {
            DeadLetter if topic.is_dead_letter() => Block,
            other => other,
        };
        StreamSettings {
            intent: self,
            delivery,
            wal_sync_mode,
            max_retries,
            backoff_ms,
            poison_policy,
            dlq_suffix: (poison_policy == DeadLetter).then(|| "-dlq".to_owned()),
            persistence: match delivery {
                Delivery::NonReliable => Persistence::None,
                Delivery::Reliable => Persistence::Wal,
            },
        }
    }
}

impl fmt::Display for Intent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The durability and retry settings derived from a topic's intent (workload profile), exposed at
/// `/topics/{ns}/{topic}/intent`. The owning broker reads them each time it loads the topic and
/// cannot override them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamSettings {
    pub intent: Intent,
    pub delivery: Delivery,
    pub wal_sync_mode: WalSyncMode,
    /// Number of redeliveries before a message is treated as poison.
    pub max_retries: u32,
    /// Delay before the first redelivery, in milliseconds.
    pub backoff_ms: u64,
    pub poison_policy: PoisonPolicy,
    /// Name suffix of the dead-letter topic, if the topic has one.
    pub dlq_suffix: Option<String>,
    pub persistence: Persistence,
}

impl StreamSettings {
    /// Raises the persistence level to `level` if it is the local-only default, `wal`. Used when
    /// the broker has replicas or an object store.
    pub fn upgrade_persistence(&mut self, level: Persistence) {
        if self.persistence == Persistence::Wal {
            self.persistence = level;
        }
    }

    /// Returns the dead-letter topic of `topic`, if these settings give it one.
    pub fn dead_letter_topic(&self, topic: &TopicName) -> Option<TopicName> {
        self.dlq_suffix.as_ref().and_then(|_| topic.dead_letter().ok())
    }

    /// Returns the failure policy that a new subscription of `topic` inherits, or `None` for a
    /// `NonReliable` topic, which never redelivers.
    pub fn failure_policy(&self, topic: &TopicName) -> Option<FailurePolicy> {
        (self.delivery == Delivery::Reliable).then(|| FailurePolicy {
            max_redelivery_count: self.max_retries,
            base_redelivery_delay_ms: self.backoff_ms,
            poison_policy: self.poison_policy,
            dead_letter_topic: self.dead_letter_topic(topic),
            ..FailurePolicy::default()
        })
    }

    /// Returns the one-line summary that `describe` prints, for example
    /// `task_queue (delivery=reliable, …)`.
    pub fn summary(&self, dead_letters: Option<&TopicName>) -> String {
        let delivery = self.delivery.as_str().to_ascii_lowercase();
        let delivery = if delivery == "nonreliable" { "non_reliable" } else { &delivery };
        let mut line = format!(
            "{} (delivery={delivery}, wal_sync={}, max_retries={}, backoff_ms={}, poison_policy={}",
            self.intent,
            self.wal_sync_mode.as_str(),
            self.max_retries,
            self.backoff_ms,
            self.poison_policy.as_str(),
        );
        if let Some(dead_letter) = dead_letters {
            line.push_str(&format!(", dlq={dead_letter}"));
        }
        line.push(')');
        line
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    fn topic(name: &str) -> TopicName {
        TopicName::parse(name).expect("well formed")
    }

    #[test]
    fn all_intent_names_parse_in_any_spelling() {
        let mut count = 0;
        for (intent, name, aliases) in INTENT_NAMES {
            assert_eq!(intent.as_str(), name);
            for alias in std::iter::once(&name).chain(aliases) {
                count += 1;
                for spelling in [(*alias).to_owned(), alias.to_uppercase(), alias.replace('_', "-")]
                {
                    assert_eq!(Intent::parse(&spelling), Ok(intent), "{spelling}");
                }
            }
        }
        assert_eq!(count, 21);
    }

    #[test]
    fn an_unknown_intent_lists_the_known_ones() {
        for text in ["", "queue", "task queue", "tâsks"] {
            let fault = Intent::parse(text).expect_err(text);
            assert!(fault.message.contains("task_queue (agent_task_queue, tasks, work_queue)"));
        }
    }

    #[test]
    fn intent_profiles_are_pinned() {
        let documents: Vec<String> = INTENT_NAMES
            .iter()
            .map(|(intent, ..)| {
                serde_json::to_string(&intent.expand(&topic("/default/t"))).expect("plain data")
            })
            .collect();
        expect![[r#"
            {"intent":"realtime","delivery":"NonReliable","wal_sync_mode":"async","max_retries":0,"backoff_ms":0,"poison_policy":"none","dlq_suffix":null,"persistence":"none"}
            {"intent":"event_stream","delivery":"Reliable","wal_sync_mode":"os_cache_flush","max_retries":3,"backoff_ms":500,"poison_policy":"dead_letter","dlq_suffix":"-dlq","persistence":"wal"}
            {"intent":"task_queue","delivery":"Reliable","wal_sync_mode":"fsync_batch","max_retries":5,"backoff_ms":1000,"poison_policy":"dead_letter","dlq_suffix":"-dlq","persistence":"wal"}
            {"intent":"audit_log","delivery":"Reliable","wal_sync_mode":"fsync_batch","max_retries":10,"backoff_ms":500,"poison_policy":"block","dlq_suffix":null,"persistence":"wal"}"#]]
        .assert_eq(&documents.join("\n"));
    }

    #[test]
    fn the_summary_line_is_pinned() {
        let jobs = topic("/default/agent-jobs");
        expect!["task_queue (delivery=reliable, wal_sync=fsync_batch, max_retries=5, backoff_ms=1000, poison_policy=dead_letter, dlq=/default/agent-jobs-dlq)"]
            .assert_eq(&Intent::TaskQueue.expand(&jobs).summary(jobs.dead_letter().ok().as_ref()));
        expect!["realtime (delivery=non_reliable, wal_sync=async, max_retries=0, backoff_ms=0, poison_policy=none)"]
            .assert_eq(&Intent::Realtime.expand(&jobs).summary(None));
        // All partitions of a topic share one dead-letter topic.
        let partition = topic("/default/agent-jobs-part-2");
        assert!(
            Intent::TaskQueue
                .expand(&partition)
                .summary(
                    Intent::TaskQueue.expand(&partition).dead_letter_topic(&partition).as_ref()
                )
                .ends_with("dlq=/default/agent-jobs-dlq)")
        );
    }

    #[test]
    fn a_dead_letter_topic_has_no_dead_letter_topic() {
        let settings = Intent::TaskQueue.expand(&topic("/default/jobs-dlq"));
        assert_eq!(settings.poison_policy, PoisonPolicy::Block);
        assert_eq!(settings.dlq_suffix, None);
    }

    #[test]
    fn a_subscription_inherits_from_the_intent() {
        let jobs = topic("/default/jobs-part-1");
        let policy = Intent::TaskQueue.expand(&jobs).failure_policy(&jobs).expect("reliable");
        expect![[r#"{"max_redelivery_count":5,"ack_timeout_ms":30000,"base_redelivery_delay_ms":1000,"max_redelivery_delay_ms":60000,"backoff_strategy":"exponential","dead_letter_topic":"/default/jobs-dlq","poison_policy":"dead_letter"}"#]]
            .assert_eq(&serde_json::to_string(&policy).expect("plain data"));
        assert_eq!(Intent::Realtime.expand(&jobs).failure_policy(&jobs), None);
    }
}
