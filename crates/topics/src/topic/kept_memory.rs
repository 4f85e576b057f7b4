//! Counts what topics keep in memory against their namespaces: the state of tasks, subscriptions
//! and producers, and the attached producers and consumers that the catalog does not store.

use super::{TopicDeps, TopicHandle, TopicIdentity};
use danube_broker_access::AccessControl;
use danube_broker_access::shares::{Resource, TopicMemory};
use danube_broker_telemetry::Clock;
use danube_core::delivery::progress::Progress;
use danube_core::delivery::{DeliveryEngine, StateLimit};
use danube_core::sequence::{PRODUCER_BYTES, PRODUCERS_MAX};
use danube_core::task::TaskOptions;
use danube_core::{Fault, ProducerId, SubscriptionId, TopicName};
use danube_store::TopicLog;

/// The estimated memory of a message that has been read, a lease, a failure or a saved state,
/// without its texts.
const ENTRY_BYTES: usize = 128;
/// The estimated memory of a range of acknowledged messages above the cursor.
const RANGE_BYTES: usize = 64;
/// How many idempotent producers a topic tracks even if its namespace exceeds its memory share.
const EXEMPT_PRODUCERS: usize = 8;
/// The estimated memory of a deduplication key, or of the reason why a task ended.
pub(super) const KEY_BYTES: usize = 96;
/// The memory of a task that waits for its delivery time.
const DELAYED_BYTES: u64 = 16;
/// The memory of a journaled delivery or retry time, in the engine and in the log.
const DUE_TIME_BYTES: usize = 32;
/// A subscription stops reading at this many delayed tasks.
const DELAYED_TASKS: u64 = 4_000_000;
/// How many deduplication keys of a subscription are searched for an expired one.
const SAMPLED_KEYS: usize = 8;

pub(crate) struct KeptMemory {
    /// The state of tasks, subscriptions and producers. It stays counted while a topic is unloaded,
    /// because the log keeps it in memory.
    pub(crate) state: TopicMemory,
    /// The attached producers and consumers of loaded topics.
    pub(super) clients: TopicMemory,
}

impl KeptMemory {
    /// Returns `None` for a broker that requires no token, where every caller is an administrator.
    pub(crate) fn new(access: &AccessControl) -> Option<KeptMemory> {
        access.security().tokens.as_ref()?;
        let shares = access.shares();
        Some(KeptMemory {
            state: TopicMemory::new(
                shares,
                Resource::StateBytes,
                "finish or cancel tasks, reuse the names of producers, delete what it no longer \
                 needs",
            ),
            clients: TopicMemory::new(
                shares,
                Resource::SubscriptionBytes,
                "reuse the names of producers and consumers, delete what it no longer needs",
            ),
        })
    }
}

/// Returns the count of deduplication keys for a broker without [`KeptMemory`]. They last for their
/// window whatever their number, so they need a bound there too.
pub(crate) fn dedup_memory(access: &AccessControl) -> Option<TopicMemory> {
    let remedy = "wait for deduplication keys to expire, shorten `dedup_window`";
    let is_open = access.security().tokens.is_none();
    is_open.then(|| TopicMemory::new(access.shares(), Resource::StateBytes, remedy))
}

/// Returns the estimated memory of a subscription's deduplication keys.
pub(super) fn dedup_bytes(progress: &Progress) -> u64 {
    (progress.tasks().keys.len() * KEY_BYTES) as u64
}

/// Estimates the memory of the subscription and producer state that `log` has stored.
pub fn stored_state_bytes(log: &TopicLog) -> u64 {
    let mut bytes = log.producer_bytes() as u64 + name_bytes(log);
    log.visit_subscriptions(|id, progress| {
        bytes += if id.is_reserved() {
            progress.tasks().limited_bytes() as u64
        } else {
            progress_bytes(progress)
        };
    });
    bytes
}

/// Returns the estimated memory of a subscription's journaled state.
pub(super) fn progress_bytes(progress: &Progress) -> u64 {
    let tasks = progress.tasks();
    let failed = progress.failure_totals();
    let failures = failed.messages * ENTRY_BYTES + failed.reason_bytes;
    let times = tasks.due_times.len() * DUE_TIME_BYTES;
    let entries = (tasks.leases.len() + tasks.saved.len()) * ENTRY_BYTES;
    let keys = (tasks.keys.len() + tasks.end_reasons.len()) * KEY_BYTES;
    let texts = tasks.limited_bytes() + tasks.lease_text_bytes + tasks.notes.bytes();
    let ranges = progress.finished_range_count() * RANGE_BYTES;
    (failures + times + entries + keys + texts + ranges) as u64
}

/// Returns the estimated memory of the unfinished messages that a subscription has read, without
/// their bodies.
pub(super) fn read_ahead_bytes(engine: &DeliveryEngine) -> u64 {
    (engine.tracked_len() * ENTRY_BYTES + engine.key_bytes()) as u64
}

/// Returns the estimated memory of a queue's name table.
pub(super) fn name_bytes(log: &TopicLog) -> u64 {
    log.read_entries(SubscriptionId::NAMES, |names| names.len() * KEY_BYTES) as u64
}

/// Returns the memory that a backlog needs if all its tasks are delayed. It is charged in advance,
/// because a subscription cannot refuse to read tasks that are already published.
pub(super) fn delayed_bytes(backlog: u64) -> u64 {
    backlog.min(DELAYED_TASKS) * DELAYED_BYTES
}

/// Returns whether each subscription has an expired deduplication key. Expired keys are evicted
/// only when a new key is added.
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
    /// Charges the in-memory state of an unloaded topic's log to its namespace.
    pub(crate) fn count_stored_state(&self, name: &TopicName, log: &TopicLog) {
        if let Some(memory) = &self.dedup_memory {
            let mut bytes = 0;
            log.visit_subscriptions(|id, progress| {
                bytes += if id.is_reserved() { 0 } else { dedup_bytes(progress) };
            });
            memory.report(&self.catalog.view(), log.id(), name, bytes);
        }
        let Some(kept) = &self.kept else { return };
        kept.state.report(&self.catalog.view(), log.id(), name, stored_state_bytes(log));
    }

    /// Returns the limit that applies to the topic, given how far its namespace exceeds its memory
    /// share.
    pub(super) fn state_limit(&self, topic: &TopicIdentity) -> StateLimit {
        self.kept.as_ref().map_or(StateLimit::None, |kept| kept.state.limit_of(&topic.name))
    }

    /// Reserves memory for a new producer's deduplication state in `log`. Its ranges of sequence
    /// numbers are charged only as they arise, because a known producer is never refused.
    ///
    /// # Errors
    /// `Exhausted` if the producer is new and the namespace has its share.
    pub(super) fn reserve_producer(
        &self,
        topic: &TopicIdentity,
        log: &TopicLog,
        producer: ProducerId,
    ) -> Result<(), Fault> {
        if self.kept.is_none() || log.producer_epoch(producer).is_some() {
            return Ok(());
        }
        // Reserve no memory for a topic's first few producers, or at `PRODUCERS_MAX`, where a new
        // producer evicts an old one.
        if !(EXEMPT_PRODUCERS..PRODUCERS_MAX).contains(&log.producer_count()) {
            return Ok(());
        }
        self.reserve_state(topic, PRODUCER_BYTES)
    }

    /// Reserves `bytes` of state until the topic's actor next counts it.
    pub(super) fn reserve_state(&self, topic: &TopicIdentity, bytes: usize) -> Result<(), Fault> {
        let Some(kept) = &self.kept else { return Ok(()) };
        kept.state.reserve(&self.catalog.view(), topic.id, &topic.name, bytes as u64)
    }
}

impl TopicHandle {
    /// Admits a client's `producer` before it [publishes](Self::publish_sequenced) without a
    /// stream.
    ///
    /// # Errors
    /// `Exhausted` if the producer is new and the namespace has its share of `limits.state_bytes`.
    pub fn admit_sequenced(&self, producer: ProducerId) -> Result<(), Fault> {
        let deps = &self.0.deps;
        let is_new =
            |log: &&TopicLog| deps.kept.is_some() && log.producer_epoch(producer).is_none();
        let Some(log) = self.0.log.as_ref().filter(is_new) else { return Ok(()) };
        // Fail if the topic is stopping: memory that is reserved after its deletion would never be
        // released.
        let _write = self.write_token()?;
        deps.reserve_producer(&self.0.topic, log, producer)
    }

    /// Refuses a delayed or deduplicated task while its namespace keeps more than its share.
    pub(super) fn check_task_memory(&self, task: &TaskOptions) -> Result<(), Fault> {
        let deps = &self.0.deps;
        if let Some(memory) = deps.dedup_memory.as_ref().filter(|memory| memory.is_exceeded())
            && task.dedup_key.is_some()
            && self.0.log.as_ref().is_some_and(|log| !has_expired_keys(log))
        {
            return memory.reserve(&deps.catalog.view(), self.0.topic.id, &self.0.topic.name, 0);
        }
        let is_exceeded = deps.kept.as_ref().is_some_and(|kept| kept.state.is_exceeded());
        let Some(log) = self.0.log.as_ref().filter(|_| is_exceeded) else { return Ok(()) };
        let is_delayed = task.deliver_at.is_some_and(|at| Clock::wall() < at);
        if is_delayed || (task.dedup_key.is_some() && !has_expired_keys(log)) {
            return deps.reserve_state(&self.0.topic, 0);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_core::Offset;
    use danube_core::delivery::ProgressStep;

    #[test]
    fn acknowledged_ranges_count_until_the_cursor_passes_them() {
        let mut progress = Progress::default();
        let mut bytes_after_ack = |offset: u64| {
            let first = Offset(offset);
            progress.apply(&ProgressStep::Finished { first, end: first.next() });
            progress_bytes(&progress)
        };
        assert_eq!([1, 3, 2, 0].map(&mut bytes_after_ack), [64, 128, 64, 0]);
    }
}
