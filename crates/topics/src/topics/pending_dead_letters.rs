//! Tells which archived records a pending dead letter may still need for its retry.
//!
//! Each dead-letter topic has a *retry horizon*: the time of its oldest dead letter that is pending
//! or was replayed recently. The archives' age limits count back from that time instead of the
//! present. A retry reads the archives only when it runs, which is why a replay journals the time
//! of its dead letters.

use super::Topics;
use crate::step_retry::DEAD_KEPT_MS_MAX;
use crate::wall_time;
use danube_catalog::{Catalog, Companion, DEAD_LETTERS_KEPT_MS, Topic};
use danube_core::delivery::ProgressStep;
use danube_core::delivery::records::{DedupEntry, TaskStep};
use danube_core::task::KeyHash;
use danube_core::{Fault, Offset, SubscriptionId, TopicId, TopicName, WallMs};
use danube_store::TopicLog;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::timeout;

/// The keys of the entries in [`SubscriptionId::REPLAY`] that describe the replays of even and odd
/// periods of [`DEAD_LETTERS_KEPT_MS`]. An entry has the time of the oldest dead letter as its
/// offset, and the time of the latest replay.
const REPLAYED_KEYS: [KeyHash; 2] = [KeyHash([0xdd; 16]), KeyHash([0xde; 16])];
/// For how long the answers of other brokers are reused, in milliseconds.
const REMOTE_KEPT_MS: u64 = 3_600_000;
const REMOTE_TIMEOUT: Duration = Duration::from_secs(5);
/// The horizon of a dead-letter topic that cannot be examined.
const UNKNOWN: Option<WallMs> = Some(WallMs(0));

/// The retry horizons of the dead-letter topics at other brokers.
#[derive(Default)]
pub(super) struct RemoteHorizons {
    since: WallMs,
    by_topic: HashMap<TopicId, Option<WallMs>>,
}

impl RemoteHorizons {
    fn current(&mut self, now: WallMs) -> &mut HashMap<TopicId, Option<WallMs>> {
        if self.since.0.abs_diff(now.0) >= REMOTE_KEPT_MS {
            *self = RemoteHorizons { since: now, by_topic: HashMap::new() };
        }
        &mut self.by_topic
    }
}

/// Returns the step to journal in [`SubscriptionId::REPLAY`] with a replay whose oldest dead letter
/// is at the offset `oldest` of `log`.
pub fn replay_horizon_step(log: &TopicLog, oldest: Offset) -> ProgressStep {
    let now = wall_time::now();
    let period = |time: WallMs| time.0 / DEAD_LETTERS_KEPT_MS;
    let key = REPLAYED_KEYS[(period(now) % 2) as usize];
    let earlier = log.read_entries(SubscriptionId::REPLAY, |entries| {
        let entry = entries.get(&key).filter(|entry| period(entry.until) == period(now))?;
        Some(entry.offset.0)
    });
    let stored_at = log.stored_between(oldest).start().0.min(earlier.unwrap_or(u64::MAX));
    let entry = DedupEntry { offset: Offset(stored_at), after: None, until: now };
    TaskStep::Dedup(key, Some(entry)).into()
}

/// Returns the retry horizon of a dead-letter topic's `log`, or `None` if no retry is expected.
fn horizon_of(log: &TopicLog) -> Option<WallMs> {
    if log.damage().is_some() {
        return UNKNOWN;
    }
    let bounds = log.bounds();
    let gaps = log.gaps();
    let first = log.read_subscription(SubscriptionId::REPLAY, Offset(0), |replayed| {
        let mut first = replayed.first_unfinished(bounds.start.max(replayed.cursor()));
        // A replay never finishes the offsets that a failover has skipped.
        while let Some(gap) = gaps.iter().find(|gap| gap.contains(&first)) {
            first = replayed.first_unfinished(gap.end);
        }
        first
    });
    let pending = (first < bounds.next).then(|| *log.stored_between(first).start());
    let recent = wall_time::horizon().expired_before(DEAD_LETTERS_KEPT_MS);
    log.read_entries(SubscriptionId::REPLAY, |entries| {
        let replays = REPLAYED_KEYS.iter().filter_map(|key| entries.get(key));
        let replays = replays.filter(|entry| entry.until >= recent);
        replays.map(|entry| WallMs(entry.offset.0)).chain(pending).min()
    })
}

/// Returns the dead-letter topics of `queue` that may keep a pending dead letter for longer than
/// `age_ms`.
fn lasting_targets(view: &Catalog, name: &TopicName, queue: &Topic, age_ms: u64) -> Vec<TopicId> {
    let lasts = |target: &&Topic| {
        let limit_ms = target.overrides.retention_time_ms;
        view.has_safe_defaults() && limit_ms.is_none_or(|ms| ms == 0 || ms > age_ms)
    };
    view.dead_letter_targets(name, queue).filter(lasts).map(|target| target.id).collect()
}

impl Topics {
    /// Returns the retry horizon of this broker's dead-letter topic `name`.
    ///
    /// # Errors
    /// Fails if the topic was deleted, or its log is not complete here.
    pub fn retry_horizon(&self, name: &TopicName) -> Result<Option<WallMs>, Fault> {
        let view = self.deps.catalog.view();
        let deleted = || Fault::not_found(format!("topic `{name}` was deleted"));
        let topic = view.topic(name).ok_or_else(deleted)?;
        if !self.is_settled_here(topic) {
            return Err(Fault::retry(format!("topic `{name}` is moving; try again")));
        }
        Ok(horizon_of(&self.log_of(name, topic)?))
    }

    /// Returns the retry horizon for the archived step logs of `queue`.
    pub(super) async fn dead_logs_horizon(
        &self,
        view: &Catalog,
        name: &TopicName,
        queue: &Topic,
    ) -> Option<WallMs> {
        self.earliest_horizon(view, lasting_targets(view, name, queue, DEAD_KEPT_MS_MAX)).await
    }

    /// Returns the retry horizon for the archived outcomes of children. A child's queue does not
    /// know the queue of its parent, so any queue with dead steps counts.
    pub(super) async fn outcomes_horizon(&self, view: &Catalog) -> Option<WallMs> {
        let targets: Vec<TopicId> = view
            .queues_with(Companion::DeadSteps)
            .flat_map(|(name, queue)| lasting_targets(view, name, queue, DEAD_LETTERS_KEPT_MS))
            .collect();
        self.earliest_horizon(view, targets).await
    }

    async fn earliest_horizon(&self, view: &Catalog, targets: Vec<TopicId>) -> Option<WallMs> {
        let mut earliest = None;
        for target in targets {
            let horizon = self.horizon_at_owner(view, target).await;
            if horizon == UNKNOWN {
                return UNKNOWN;
            }
            earliest = [earliest, horizon].into_iter().flatten().min();
        }
        earliest
    }

    async fn horizon_at_owner(&self, view: &Catalog, target: TopicId) -> Option<WallMs> {
        let (name, topic) = view.topic_by_id(target)?;
        let is_local = topic.owner == self.deps.catalog.node();
        let Some(remote) = self.remote.as_ref().filter(|_| !is_local) else {
            return self.retry_horizon(name).unwrap_or(UNKNOWN);
        };
        let now = wall_time::now();
        let cached = self.remote_horizons.lock().current(now).get(&target).copied();
        if let Some(horizon) = cached {
            return horizon;
        }
        let answer = timeout(REMOTE_TIMEOUT, remote.retry_horizon(topic.owner, name.clone())).await;
        let horizon = answer.ok().and_then(Result::ok).unwrap_or(UNKNOWN);
        self.remote_horizons.lock().current(now).insert(target, horizon);
        horizon
    }
}
