//! Frees the names of tasks that have been finished for `keep_finished`, and releases the
//! partition's mark in the catalog after the last one.
//!
//! The sweep reads the queue's log directly, so an idle queue is loaded only when an entry of its
//! name table changes.

use super::Topics;
use super::step_sweep::{DueQueue, next_review};
use crate::sweep_agenda::{FollowUp, Sweep};
use crate::topic::sessions::{self, EntryChange};
use crate::wall_time;
use danube_broker_node::Hold;
use danube_broker_telemetry::Clock;
use danube_catalog::change::{Command, UpdateQueue};
use danube_core::session::NameEntry;
use danube_core::task::KeyHash;
use danube_core::{Fault, Offset, SubscriptionId, WallMs};
use std::ops::Bound;

/// How many entries are read under one lock of the queue's log, and changed in one frame.
const SLICE_LEN: usize = 2_048;

fn changes(queue: &DueQueue<'_>, slice: &[(KeyHash, NameEntry)]) -> Vec<EntryChange> {
    let horizon = wall_time::horizon();
    let kept_ms = horizon.apparent_age_ms(queue.kept_ms);
    let given = |is_finished: &dyn Fn(Offset) -> bool| {
        let change = |&(key, before): &(KeyHash, NameEntry)| {
            let after = before.aged(is_finished(before.task), horizon.now(), kept_ms);
            (after != Some(before)).then_some(EntryChange { key, before, after })
        };
        slice.iter().filter_map(change).collect()
    };
    let log_start = queue.log.bounds().start;
    let Some((_, runner)) = queue.topic.runner() else {
        let start = log_start.max(queue.topic.unsubscribed_from);
        return given(&|task| task < start);
    };
    queue.log.read_subscription(runner.id, runner.start, |progress| {
        let tasks = progress.tasks();
        let is_before_start =
            |task| task < runner.start && tasks.outcome_scope().lowest_seek.is_none();
        given(&|task| {
            (task < log_start || progress.is_finished(task) || is_before_start(task))
                && tasks.logs.handover(task).is_none()
        })
    })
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
            // An entry may belong to a chain that ends after the tasks that a search has covered.
            self.deps.sweeps.of(Sweep::Steps).lock().set_chain_search(due.topic.id, None);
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

    /// Makes the partition's mark in the catalog agree with its name table.
    pub(super) async fn review_mark(
        &self,
        due: &DueQueue<'_>,
        next: &mut FollowUp,
    ) -> Result<(), Fault> {
        let catalog = &self.deps.catalog;
        let is_needed = sessions::has_names(&due.log);
        if is_needed == due.topic.holds_names() {
            return Ok(());
        }
        if is_needed {
            // A restore or a failover has brought back entries from before the release.
            if catalog.view().check_one_runner(&due.name.base()).is_ok() {
                catalog.commit(UpdateQueue::KeepNames { topic: due.topic.id }).await?;
            }
            return Ok(());
        }
        // A release that takes effect leaves nothing to do for the next sweep.
        next.repeat();
        self.release_mark(due).await
    }

    /// Releases the partition's mark, unless a named or continued task is on its way.
    async fn release_mark(&self, due: &DueQueue<'_>) -> Result<(), Fault> {
        let catalog = &self.deps.catalog;
        let topic = due.topic.id;
        // Without a quorum, fail before any request has to wait.
        catalog.current_view().await?;
        // A chain that ends after this search keeps its entry, and so prevents the release.
        let Some(chains_end) = self.chains_end(due).await? else { return Ok(()) };
        let Some(lock) = self.deps.mark_locks.try_exclude(topic) else { return Ok(()) };
        if self.table.contains(topic) {
            let changing = || Fault::retry("the queue is being loaded or unloaded");
            self.if_loaded(topic).ok_or_else(changing)?.barrier().await?;
        }
        // A handover writes its successor's entry before it ends, so read them in this order.
        if sessions::has_work(&due.log) || sessions::has_names(&due.log) {
            return Ok(());
        }
        let release = UpdateQueue::ReleaseNames { topic, epoch: due.topic.epoch, chains_end };
        let command = Command::new(release.into(), Clock::wall());
        catalog.commit_holding(command, Hold::new(lock)).await.map(drop)
    }
}
