//! Frees the names of tasks that have been finished for `keep_finished`.
//!
//! The sweep reads the queue's log directly, so an idle queue is loaded only when an entry of its
//! name table changes.

use super::Topics;
use super::step_sweep::{DueQueue, next_review};
use crate::sweep_agenda::FollowUp;
use crate::topic::sessions::EntryChange;
use danube_broker_telemetry::Clock;
use danube_core::session::NameEntry;
use danube_core::task::KeyHash;
use danube_core::{Fault, Offset, SubscriptionId, WallMs};
use std::ops::Bound;

/// How many entries are read under one lock of the queue's log, and changed in one frame.
const SLICE_LEN: usize = 2_048;

fn changes(queue: &DueQueue<'_>, slice: &[(KeyHash, NameEntry)]) -> Vec<EntryChange> {
    let now = Clock::wall();
    let given = |is_finished: &dyn Fn(Offset) -> bool| {
        let change = |&(key, before): &(KeyHash, NameEntry)| {
            let after = before.aged(is_finished(before.task), now, queue.kept_ms);
            (after != Some(before)).then_some(EntryChange { key, before, after })
        };
        slice.iter().filter_map(change).collect()
    };
    let Some((_, runner)) = queue.topic.runner() else {
        let start = queue.log.bounds().start.max(queue.topic.unsubscribed_from);
        return given(&|task| task < start);
    };
    let mut found = Vec::new();
    queue.log.visit_subscriptions(|id, progress| {
        if id == runner.id {
            let logs = &progress.tasks().logs;
            let is_before_start = |task| {
                task < runner.start && progress.tasks().outcome_scope().lowest_seek.is_none()
            };
            found = given(&|task| {
                (progress.is_finished(task) || is_before_start(task))
                    && logs.handover(task).is_none()
            });
        }
    });
    found
}

impl Topics {
    pub(super) async fn sweep_names(
        &self,
        due: &DueQueue<'_>,
        next: &mut FollowUp,
    ) -> Result<(), Fault> {
        let mut after = Bound::Unbounded;
        loop {
            let slice: Vec<_> = due.log.read_entries(SubscriptionId::NAMES, |all| {
                let rest = all.range((after, Bound::Unbounded)).take(SLICE_LEN);
                rest.map(|(key, stored)| (*key, NameEntry::from_stored(stored))).collect()
            });
            let Some((last, _)) = slice.last() else { return Ok(()) };
            after = Bound::Excluded(*last);
            let changes = changes(due, &slice);
            // Changed entries do not count towards the sweep's rate limit, so that a busy queue
            // frees its names in time.
            next.scanned += (slice.len() - changes.len()) as u64;
            next.repeat_by(next_review(due.kept_ms));
            if let Some(first_end) = slice.iter().filter_map(|(_, entry)| entry.ended_at).min() {
                next.repeat_by(WallMs(first_end.0.saturating_add(due.kept_ms)));
            }
            if !changes.is_empty()
                && let Some(queue) = self.get_by_id(due.topic.id).await?
            {
                // Sweep again, because a change is skipped if another write has locked its entry.
                next.repeat();
                queue.change_entries(changes).await?;
            }
            tokio::task::yield_now().await;
        }
    }
}
