//! Counts what topics keep in memory against their namespaces: the state of tasks, and the
//! consumers that the catalog does not store.

use super::{TopicDeps, TopicHandle, TopicIdentity};
use danube_broker_access::AccessControl;
use danube_broker_access::shares::{Resource, TopicMemory};
use danube_broker_telemetry::Clock;
use danube_core::delivery::progress::Progress;
use danube_core::task::TaskOptions;
use danube_core::{Fault, TopicName};
use danube_store::TopicLog;

/// The estimated memory of a lease, a failure or a saved state, without its texts.
const ENTRY_BYTES: usize = 128;
/// The estimated memory of a deduplication key, or of the reason why a task ended.
const KEY_BYTES: usize = 96;
/// The memory of a task that waits for its delivery time.
const DELAYED_BYTES: u64 = 16;
/// A subscription stops reading at this many delayed tasks.
const DELAYED_TASKS: u64 = 4_000_000;
/// How many deduplication keys of a subscription are searched for an expired one.
const SAMPLED_KEYS: usize = 8;

pub(crate) struct KeptMemory {
    /// Stays counted while a topic is unloaded, because the log keeps it.
    pub(crate) tasks: TopicMemory,
    pub(super) consumers: TopicMemory,
}

impl KeptMemory {
    /// Returns `None` for a broker that requires no token, where every caller is an administrator.
    pub(crate) fn new(access: &AccessControl) -> Option<KeptMemory> {
        access.security().tokens.as_ref()?;
        let shares = access.shares();
        Some(KeptMemory {
            tasks: TopicMemory::new(
                shares,
                Resource::StateBytes,
                "finish or cancel tasks, delete what it no longer needs",
            ),
            consumers: TopicMemory::new(
                shares,
                Resource::SubscriptionBytes,
                "reuse the names of consumers, delete what it no longer needs",
            ),
        })
    }
}

/// Returns the estimated memory of a subscription's journaled task state.
pub(super) fn progress_bytes(progress: &Progress) -> u64 {
    let tasks = progress.tasks();
    let failures: usize =
        progress.failures().map(|(_, attempts)| ENTRY_BYTES + attempts.reason.len()).sum();
    let entries = (tasks.leases.len() + tasks.saved.len()) * ENTRY_BYTES;
    let keys = (tasks.keys.len() + tasks.end_reasons.len()) * KEY_BYTES;
    let texts = tasks.limited_bytes() + tasks.lease_text_bytes + tasks.notes.bytes();
    (failures + entries + keys + texts) as u64
}

/// Returns the memory that a backlog needs if all its tasks are delayed. Reading them cannot be
/// refused, so they count from the start.
pub(super) fn delayed_bytes(backlog: u64) -> u64 {
    backlog.min(DELAYED_TASKS) * DELAYED_BYTES
}

/// Returns whether each subscription has an expired deduplication key. Only a new key evicts those.
fn has_expired_keys(log: &TopicLog) -> bool {
    let now = Clock::wall();
    let mut has_expired = true;
    log.visit_subscriptions(|id, progress| {
        let mut sample = progress.tasks().keys.values().take(SAMPLED_KEYS);
        has_expired &= id.is_reserved() || sample.any(|entry| entry.until <= now);
    });
    has_expired
}

impl TopicDeps {
    /// Counts the task state that the log has of a topic that is not loaded.
    pub(crate) fn count_stored_tasks(&self, name: &TopicName, log: &TopicLog) {
        let Some(kept) = &self.kept else { return };
        let mut bytes = 0;
        log.visit_subscriptions(|id, progress| {
            bytes += if id.is_reserved() {
                progress.tasks().limited_bytes() as u64
            } else {
                progress_bytes(progress)
            };
        });
        kept.tasks.report(&self.catalog.view(), log.id(), name, bytes);
    }

    /// Reserves `bytes` of task state until the topic's actor next counts it.
    pub(super) fn reserve_task_state(
        &self,
        topic: &TopicIdentity,
        bytes: usize,
    ) -> Result<(), Fault> {
        let Some(kept) = &self.kept else { return Ok(()) };
        kept.tasks.reserve(&self.catalog.view(), topic.id, &topic.name, bytes as u64)
    }
}

impl TopicHandle {
    /// Refuses a delayed or deduplicated task while its namespace keeps more than its share.
    pub(super) fn check_task_memory(&self, task: &TaskOptions) -> Result<(), Fault> {
        let deps = &self.0.deps;
        let is_exceeded = deps.kept.as_ref().is_some_and(|kept| kept.tasks.is_exceeded());
        let Some(log) = self.0.log.as_ref().filter(|_| is_exceeded) else { return Ok(()) };
        let is_delayed = task.deliver_at.is_some_and(|at| Clock::wall() < at);
        if is_delayed || (task.dedup_key.is_some() && !has_expired_keys(log)) {
            return deps.reserve_task_state(&self.0.topic, 0);
        }
        Ok(())
    }
}
