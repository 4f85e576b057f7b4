//! Loaded topics. One actor per topic partition owns its state; other code uses a [`TopicHandle`].
//!
//! The actor handles its mailbox in order, and the log assigns offsets to publishes.
//! [`crate::topics`] maps topic names to actors.
//!
//! Invariant: only the actor accesses a topic's state, except for publish admission, and it waits
//! only for its own inputs. A topic finishes unloading only after all its log writes have
//! completed.

mod actor;
mod admission;
mod completion_tasks;
mod consumer_stream;
mod deps;
mod describe;
mod dispatch;
mod durations;
mod fanout;
mod feature_marks;
mod follow;
mod gauges;
mod handle;
mod inheritance;
mod kept_memory;
mod last_retries;
mod log_entries;
mod mailbox;
mod message;
mod message_rules;
mod ownership;
mod pacing;
mod posted_offer;
mod producers;
mod publish;
mod pull;
mod rate_meter;
mod ready_queue;
mod receipts;
mod reliable;
mod replayed;
mod schedule_marks;
mod selection;
mod sequenced;
pub mod sessions;
mod settlement;
mod stream;
mod survey;
mod task_logs;
mod tasks;
mod unread_expiry;
mod withdrawals;
mod workers;

pub(crate) use completion_tasks::CompletionTasks;
pub use consumer_stream::ConsumerStream;
pub use deps::PublishLimit;
pub(crate) use deps::{TopicDeps, TopicRouter};
pub use describe::{SubscriptionDescription, TopicDescription};
pub use durations::{has_durations, resolve_durations};
pub(crate) use fanout::{VolatileOffsets, ephemeral};
pub use feature_marks::{FeatureMark, task_keys};
pub use follow::FollowedBatch;
pub use gauges::TopicGaugeSnapshot;
pub use handle::{AttachedClients, ClientHandle, TopicClientKind, TopicHandle};
pub use kept_memory::stored_state_bytes;
pub(crate) use kept_memory::{KeptMemory, dedup_memory};
pub use log_entries::{emit, record, refuse};
pub use message::{AccessMode, BatchFault, OpenedProducer, OpenedStream, PublishBatch, Subscribe};
pub use message_rules::{Candidate, MessageRules};
pub(crate) use pacing::PublishPacing;
pub use producers::ANONYMOUS_NAME;
pub use pull::{PullOrigin, PulledMessage};
pub(crate) use ready_queue::ReadyQueue;
pub use receipts::StoredOrigins;
pub use replayed::ReplayedCopy;
pub use schedule_marks::ScheduleMark;
pub(crate) use schedule_marks::last_firings;
pub use settlement::{
    ClientDisposition, ClientSettlement, OperatorCommand, SETTLED_LEN_MAX, SettlementDetail,
    SettlementOutcome, park, shared_reason,
};
pub use stream::{
    ConsumerProtocol, DeliveryTerms, FANOUT_LEN_MAX, QueueNotice, QueueReader, StreamEndReason,
};
pub(crate) use survey::SharedSurvey;
pub(crate) use task_logs::{OrphanId, companion_of};
pub use tasks::{InspectedTask, PendingHandover, TaskInspection, TaskSelector, parse_task};
pub use workers::RunningTasks;

use arc_swap::ArcSwap;
use danube_catalog as catalog;
use danube_catalog::settings::{Limit, TopicSettings};
use danube_core::intent::Persistence;
use danube_core::receipts::PendingReceipts;
use danube_core::{Delivery, Epoch, Fault, SubscriptionName, TopicId, TopicName, WalSyncMode};
use parking_lot::Mutex;
pub use reliable::check_target;
use sessions::SessionState;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use tokio_util::task::TaskTracker;

/// The identity and settings of a loaded topic, shared by all its components.
#[derive(Debug)]
pub struct TopicIdentity {
    pub name: TopicName,
    pub id: TopicId,
    /// See [`catalog::Topic::original_id`].
    pub original_id: TopicId,
    pub epoch: Epoch,
    pub delivery: Delivery,
    /// The topic's current settings, which can change while messages are being published.
    settings: ArcSwap<TopicSettings>,
    /// Tracks pending log writes. Unloading waits for them, so that the topic's next actor sees
    /// every write that this one accepted.
    writes: TaskTracker,
    /// The dead letters that are being written to this topic.
    pending_receipts: Mutex<PendingReceipts>,
    /// The state for named tasks and their successors. Set before a task is published with a name
    /// or an initial step log.
    sessions: OnceLock<Arc<SessionState>>,
    /// Whether other brokers hold copies of the topic, from which it fails over if its log is
    /// damaged.
    is_replicated: AtomicBool,
    /// Whether a former owner had a copy when the settings were last applied. It repairs damage.
    has_former_copy: AtomicBool,
    /// Set when a write of subscription progress fails, and cleared once all progress has been
    /// rewritten. Meanwhile even a successful write may depend on state that the log lacks.
    is_progress_unwritten: AtomicBool,
}

impl TopicIdentity {
    fn sessions(&self) -> &Arc<SessionState> {
        self.sessions.get_or_init(Arc::default)
    }

    fn new(
        name: &TopicName,
        topic: &catalog::Topic,
        settings: Arc<TopicSettings>,
    ) -> TopicIdentity {
        TopicIdentity {
            name: name.clone(),
            id: topic.id,
            original_id: topic.original_id(),
            epoch: topic.epoch,
            delivery: topic.delivery,
            settings: ArcSwap::new(settings),
            writes: TaskTracker::new(),
            pending_receipts: Mutex::default(),
            sessions: OnceLock::new(),
            is_replicated: AtomicBool::new(false),
            has_former_copy: AtomicBool::new(false),
            is_progress_unwritten: AtomicBool::new(false),
        }
    }

    /// Returns the current value of one of the topic's limits; 0 means unlimited.
    fn limit(&self, limit: Limit) -> u32 {
        self.settings.load().limit(limit).value
    }

    /// Returns the topic's current fsync policy for writes to the local log.
    pub fn wal_sync_mode(&self) -> WalSyncMode {
        self.settings.load().wal_sync_mode.value
    }

    /// Returns the topic's current persistence level, which decides where a write must be stored
    /// before it is acknowledged.
    pub(crate) fn persistence(&self) -> Persistence {
        self.settings.load().persistence.value
    }

    fn no_subscription(&self, name: &SubscriptionName) -> Fault {
        Fault::not_found(format!(
            "topic `{}` has no subscription `{name}`; subscribe first",
            self.name
        ))
    }
}
