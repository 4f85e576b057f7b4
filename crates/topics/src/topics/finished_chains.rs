//! Finds where the finished chains of continued tasks end in a partition, once its name table has
//! forgotten them. A long log is searched over several sweeps.

use super::Topics;
use super::step_sweep::DueQueue;
use crate::scan;
use crate::sweep_agenda::{ChainSearch, Sweep};
use crate::topic::sessions;
use danube_catalog::Companion;
use danube_core::delivery::Progress;
use danube_core::{Fault, Offset};
use danube_store::{ReadLimit, TopicLog};
use danube_wire::record::Record;
use danube_wire::record::header::FIRST_TASK;
use std::ops::Range;

/// How many finished tasks one sweep searches for a successor.
const SEARCHED_MAX: usize = 100_000;
const SEARCHED_BYTES_MAX: usize = 64 << 20;
const READ_LIMIT: ReadLimit = ReadLimit { records_max: 1_000, bytes_max: 1 << 20 };

/// Continues `search` until it is complete, or has read about `tasks_max` tasks.
async fn advance(log: &TopicLog, search: &mut ChainSearch, tasks_max: usize) -> Result<(), Fault> {
    let ChainSearch { left, found } = search;
    left.start = left.start.max(log.bounds().start);
    let mut tasks = 0;
    let mut bytes = 0;
    while !left.is_empty() && tasks < tasks_max && bytes < SEARCHED_BYTES_MAX {
        let batch = scan::read(log, left.start, READ_LIMIT).await?;
        left.start = batch.next.max(left.start.next());
        for (offset, stored) in batch.records.into_iter().filter(|(at, _)| *at < left.end) {
            tasks += 1;
            bytes += stored.len();
            if Record::parse(stored).is_ok_and(|task| task.attribute(FIRST_TASK).is_some()) {
                *found = offset.next();
            }
        }
        tokio::task::yield_now().await;
    }
    Ok(())
}

impl Topics {
    /// Returns the offset after the last finished successor, or 0 if there is none from the
    /// partition's recorded `chains_end` on. Returns `None` if a later sweep must search further.
    pub(super) async fn chains_end(&self, due: &DueQueue<'_>) -> Result<Option<Offset>, Fault> {
        let agenda = self.deps.sweeps.of(Sweep::Steps);
        let begun = agenda.lock().chain_search(due.topic.id);
        let begin = || ChainSearch { left: self.finished_tasks(due), found: Offset(0) };
        let mut search = begun.unwrap_or_else(begin);
        advance(&due.log, &mut search, SEARCHED_MAX).await?;
        let found = search.left.is_empty().then_some(search.found);
        agenda.lock().set_chain_search(due.topic.id, found.is_none().then_some(search));
        Ok(found)
    }

    /// Returns the finished tasks that may be successors, and that no earlier search has covered.
    fn finished_tasks(&self, due: &DueQueue<'_>) -> Range<Offset> {
        let view = self.deps.catalog.view();
        // A task continues through an entry in its step log.
        let steps = self.settled_companion(&view, due.topic.id, Companion::Steps);
        let has_no_steps = steps.is_some_and(|steps| steps.end() == Offset(0));
        let topic = view.topic_by_id(due.topic.id).filter(|_| !has_no_steps);
        let Some((_, topic)) = topic else { return Offset(0)..Offset(0) };
        let end = topic.runner().map_or(topic.unsubscribed_from, |(_, runner)| {
            // Work on a copy, because the log must not be used under its own lock.
            let progress = due.log.read_subscription(runner.id, runner.start, Progress::clone);
            sessions::finished_end(&due.log, &progress)
        });
        topic.chains_end..end.min(due.log.end())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_core::{Epoch, Incarnation, ProducerId, TopicId, WalSyncMode};
    use danube_store::{Store, StoreOptions};
    use danube_wire::proto::danube::StreamMessage;

    #[tokio::test]
    async fn a_search_in_several_parts_finds_only_the_real_successor() {
        let dir = tempfile::tempdir().unwrap();
        let options = StoreOptions::new(dir.path().join("wal"), Incarnation(1));
        let store = Store::open(options, &mut |_| {}).unwrap();
        let log = store.topic(TopicId(1), Epoch(1));
        let task = |offset| {
            let attribute = (offset == 7).then(|| (FIRST_TASK.to_owned(), "0".to_owned()));
            let attributes = attribute.into_iter().collect();
            let message = StreamMessage { attributes, ..StreamMessage::default() };
            danube_wire::record::encode_trusted(ProducerId(1), &message)
        };
        let (done, appended) = tokio::sync::oneshot::channel();
        log.append((0..2_500).map(task).collect(), WalSyncMode::FsyncBatch, |result| {
            done.send(result.is_ok()).unwrap();
        });
        assert!(appended.await.unwrap());

        let mut search = ChainSearch { left: Offset(0)..log.end(), found: Offset(0) };
        let mut sweeps = 0;
        while !search.left.is_empty() {
            advance(&log, &mut search, 1_000).await.unwrap();
            sweeps += 1;
        }
        assert_eq!((sweeps, search.found), (3, Offset(8)));
    }
}
