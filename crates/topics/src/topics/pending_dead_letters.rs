//! Tells whether a pending dead letter may still need what was archived for its retry.
//!
//! The archives are deleted oldest first, so one pending dead letter keeps all of an archive. A
//! retry reads them only when it runs, so they also outlast the replay: the sweep journals when it
//! last found a pending dead letter, and the archives' age limit counts from then.

use super::Topics;
use super::step_sweep::{DueQueue, record};
use crate::step_retry::DEAD_KEPT_MS_MAX;
use crate::{scan, wall_time};
use danube_catalog::{Catalog, Companion, DEAD_LETTERS_KEPT_MS, Topic};
use danube_core::delivery::ProgressRecord;
use danube_core::delivery::records::{DedupEntry, TaskStep};
use danube_core::task::KeyHash;
use danube_core::{Fault, Offset, SubscriptionId, TopicName, WallMs};
use danube_store::TopicLog;

/// The key of the entry in a [`Companion::DeadSteps`] log that has the time of that sweep.
const LAST_PENDING_KEY: KeyHash = KeyHash([0xdd; 16]);
/// How often that time is journaled at most.
const LAST_PENDING_INTERVAL_MS: u64 = 24 * 3_600_000;

fn was_pending_within(dead_steps: &TopicLog, age_ms: u64) -> bool {
    let last: Option<WallMs> = dead_steps.read_entries(SubscriptionId::TASKS, |stored| {
        stored.get(&LAST_PENDING_KEY).map(|entry| entry.until)
    });
    last.is_some_and(|last| last >= wall_time::horizon().expired_before(age_ms))
}

/// Returns the dead-letter topics of `queue` that may keep a pending dead letter for longer than
/// `age_ms`.
fn lasting_targets<'a>(
    view: &'a Catalog,
    name: &TopicName,
    queue: &'a Topic,
    age_ms: u64,
) -> Vec<&'a Topic> {
    let lasts = |target: &&Topic| {
        let limit_ms = target.overrides.retention_time_ms;
        view.has_safe_defaults() && limit_ms.is_none_or(|ms| ms == 0 || ms > age_ms)
    };
    view.dead_letter_targets(name, queue).filter(lasts).collect()
}

impl Topics {
    /// Returns whether the archived step logs of `queue` must be kept regardless of their age.
    pub(super) fn needs_dead_logs(&self, view: &Catalog, name: &TopicName, queue: &Topic) -> bool {
        self.may_retry_later_than(view, name, queue, DEAD_KEPT_MS_MAX)
    }

    /// Returns whether the archived outcomes of children must be kept regardless of their age. A
    /// child's queue does not know the queue of its parent, so any queue with dead steps counts.
    pub(super) fn needs_archived_outcomes(&self, view: &Catalog) -> bool {
        view.queues_with(Companion::DeadSteps)
            .any(|(name, queue)| self.may_retry_later_than(view, name, queue, DEAD_LETTERS_KEPT_MS))
    }

    /// Journals the time in the `dead_steps` log of `queue`, if that has a pending dead letter.
    pub(super) async fn note_pending_dead_letters(
        &self,
        view: &Catalog,
        queue: &DueQueue<'_>,
        dead_steps: &TopicLog,
    ) -> Result<(), Fault> {
        let targets = lasting_targets(view, queue.name, queue.topic, DEAD_LETTERS_KEPT_MS);
        if dead_steps.count() == 0
            || was_pending_within(dead_steps, LAST_PENDING_INTERVAL_MS)
            || !targets.iter().any(|target| self.may_have_pending(view, target))
        {
            return Ok(());
        }
        let entry = DedupEntry { offset: Offset(0), after: None, until: wall_time::now() };
        let step = TaskStep::Dedup(LAST_PENDING_KEY, Some(entry)).into();
        record(dead_steps, vec![ProgressRecord { subscription: SubscriptionId::TASKS, step }]).await
    }

    /// Returns whether a task of `queue` may be retried more than `age_ms` after its failure.
    fn may_retry_later_than(
        &self,
        view: &Catalog,
        name: &TopicName,
        queue: &Topic,
        age_ms: u64,
    ) -> bool {
        let targets = lasting_targets(view, name, queue, age_ms);
        if targets.is_empty() {
            return false;
        }
        let dead_steps = self.settled_companion(view, queue.id, Companion::DeadSteps);
        targets.iter().any(|target| self.may_have_pending(view, target))
            || dead_steps.is_none_or(|log| was_pending_within(&log, DEAD_LETTERS_KEPT_MS))
    }

    /// Returns whether `target` has a pending dead letter, or this broker cannot tell.
    fn may_have_pending(&self, view: &Catalog, target: &Topic) -> bool {
        let Some((name, _)) = view.topic_by_id(target.id) else { return false };
        !self.is_settled_here(target)
            || self
                .log_of(name, target)
                .is_ok_and(|log| log.damage().is_some() || scan::pending_dead_letters(&log) > 0)
    }
}
