//! Finds where the finished chains of continued tasks end in a partition, once its name table has
//! forgotten them.

use super::Topics;
use super::step_sweep::DueQueue;
use crate::scan;
use crate::topic::sessions;
use danube_catalog::Companion;
use danube_core::delivery::Progress;
use danube_core::{Fault, Offset};
use danube_store::{ReadLimit, TopicLog};
use danube_wire::record::Record;
use danube_wire::record::header::FIRST_TASK;
use std::ops::Range;

/// How many of the latest finished tasks are searched for a successor. Tasks that are not searched
/// count as successors.
const SEARCHED_MAX: u64 = 20_000;
const SEARCHED_BYTES_MAX: usize = 64 << 20;
const READ_LIMIT: ReadLimit = ReadLimit { records_max: 1_000, bytes_max: 1 << 20 };

/// Returns the offset after the last task among `tasks` that may be a successor, or else 0.
async fn search(log: &TopicLog, tasks: Range<Offset>) -> Result<Offset, Fault> {
    let mut next = tasks.start.max(Offset(tasks.end.0.saturating_sub(SEARCHED_MAX)));
    let mut found = if next > tasks.start { next } else { Offset(0) };
    let mut bytes = 0;
    while next < tasks.end {
        if bytes > SEARCHED_BYTES_MAX {
            return Ok(tasks.end);
        }
        let batch = scan::read(log, next, READ_LIMIT).await?;
        next = batch.next.max(next.next());
        for (offset, stored) in batch.records.into_iter().filter(|(at, _)| *at < tasks.end) {
            bytes += stored.len();
            if Record::parse(stored).is_ok_and(|task| task.attribute(FIRST_TASK).is_some()) {
                found = offset.next();
            }
        }
        tokio::task::yield_now().await;
    }
    Ok(found)
}

impl Topics {
    /// Returns the offset after the last finished task that may be a successor. Returns 0 if there
    /// is none from the partition's recorded `chains_end` on.
    pub(super) async fn chains_end(&self, due: &DueQueue<'_>) -> Result<Offset, Fault> {
        let view = self.deps.catalog.view();
        // A task continues through an entry in its step log.
        let steps = self.settled_companion(&view, due.topic.id, Companion::Steps);
        let has_no_steps = steps.is_some_and(|steps| steps.end() == Offset(0));
        let topic = view.topic_by_id(due.topic.id).filter(|_| !has_no_steps);
        let Some((_, topic)) = topic else { return Ok(Offset(0)) };
        let end = topic.runner().map_or(topic.unsubscribed_from, |(_, runner)| {
            // Work on a copy, because the log must not be used under its own lock.
            let progress = due.log.read_subscription(runner.id, runner.start, Progress::clone);
            sessions::finished_end(&due.log, &progress)
        });
        let start = due.log.bounds().start.max(topic.chains_end);
        search(&due.log, start..end.min(due.log.end())).await
    }
}
