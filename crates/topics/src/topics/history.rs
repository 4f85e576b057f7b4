//! Reads a queue's history topic.

use super::Topics;
use crate::history_search::HistorySearch;
use crate::record_expiry::Heads;
use crate::results_mark::ResultsMark;
use crate::scan;
use crate::wall_time;
use danube_broker_access::shares::ReadBudget;
use danube_catalog::Companion;
use danube_core::task::history_index::{HistoryIndex, union};
use danube_core::{Epoch, Fault, Offset, Position, TopicId, WallMs};
use danube_store::{ReadLimit, TopicLog};
use danube_wire::task_event::StoredEvent;
use danube_wire::task_log::heads_of;
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;
use tokio::time::Instant;

/// A search reads the log backwards in aligned blocks of this many records.
const BLOCK_LEN: u64 = 128;
const READ_BYTES_MAX: usize = 1 << 20;
/// The number of history blocks that a call indexes even if its deadline has passed, so that it
/// always makes progress.
const GUARANTEED_READS: usize = 8;
/// How much later than its own time an event may be stored and still expire by that time.
const STORE_DELAY_MS: u64 = 60_000;

/// The index of a history log. Another ownership epoch may have other records at the same offsets.
pub(super) struct EpochIndex {
    epoch: Epoch,
    index: Arc<Mutex<HistoryIndex>>,
}

impl Topics {
    /// Runs `search` over the history of `queue`, if it has one.
    ///
    /// # Errors
    /// `Retry` if another broker has the history, or the error of reading it.
    pub async fn search_history(
        &self,
        queue: TopicId,
        search: &mut HistorySearch,
        budget: &ReadBudget,
    ) -> Result<(), Fault> {
        self.search_events(queue, Companion::History, search, budget).await
    }

    /// Like [`search_history`](Self::search_history), but for tasks whose history has expired, also
    /// searches the archived retries and outcomes of child tasks.
    pub async fn search_history_and_retries(
        &self,
        queue: TopicId,
        search: &mut HistorySearch,
        budget: &ReadBudget,
    ) -> Result<(), Fault> {
        self.search_history(queue, search, budget).await?;
        let mut archived = search.for_expired();
        self.search_events(queue, Companion::Retries, &mut archived, budget).await?;
        search.add_archived(archived);
        Ok(())
    }

    /// Returns ascending ranges that cover the tasks in the history of `queue`. If the history is
    /// not indexed by the `deadline`, returns `None`, and the next call continues.
    ///
    /// # Errors
    /// As [`search_history`](Self::search_history).
    pub async fn tasks_in_history(
        &self,
        queue: TopicId,
        deadline: Instant,
        budget: &ReadBudget,
    ) -> Result<Option<Vec<Range<Offset>>>, Fault> {
        let kind = Companion::History;
        self.await_companion(queue, kind).await?;
        let view = self.deps.catalog.view();
        let Some(history) = view.companion(queue, kind) else { return Ok(Some(Vec::new())) };
        let log = self.log_of(&kind.topic(queue), history)?;
        let index = self.history_index(history.id, history.epoch);
        let bounds = log.bounds();
        let gaps = log.gaps();
        let mut tasks = Vec::new();
        let mut reads = 0;
        let mut end = bounds.next.0;
        while end > bounds.start.0 {
            tokio::task::consume_budget().await;
            if let Some(gap) = gaps.iter().find(|gap| gap.contains(&Offset(end - 1))) {
                end = gap.start.0;
                continue;
            }
            let known = index.lock().ending_at(end).cloned();
            let run = match known {
                Some(run) => run,
                None if reads >= GUARANTEED_READS && Instant::now() >= deadline => return Ok(None),
                None => {
                    // Count only reads of whole blocks as progress, because the history index does
                    // not keep partial ones.
                    reads += usize::from(end.is_multiple_of(BLOCK_LEN));
                    let block = (end - 1) / BLOCK_LEN * BLOCK_LEN..end;
                    let (start, events) = read_last_run(&log, block, &index, budget).await?;
                    HistorySearch::summarize(start..end, &events)
                }
            };
            tasks.extend(run.tasks);
            end = run.records.start;
        }
        Ok(Some(union(tasks)))
    }

    /// Adds the step logs that any stored event in the history of `queue` leads to.
    pub(super) async fn add_history_heads(
        &self,
        queue: TopicId,
        heads: &mut Heads,
        budget: &ReadBudget,
    ) -> Result<(), Fault> {
        let view = self.deps.catalog.view();
        let Some(history) = view.companion(queue, Companion::History) else { return Ok(()) };
        let log = self.log_of(&Companion::History.topic(queue), history)?;
        let index = self.history_index(history.id, history.epoch);
        let bounds = log.bounds();
        let gaps = log.gaps();
        let mut end = bounds.next.0;
        while end > bounds.start.0 {
            tokio::task::consume_budget().await;
            if let Some(gap) = gaps.iter().find(|gap| gap.contains(&Offset(end - 1))) {
                end = gap.start.0;
                continue;
            }
            let Range { start: first, end: until } = heads.tasks;
            let known = index.lock().ending_at(end).map(|run| {
                let mut tasks = run.tasks.iter();
                (
                    run.records.start,
                    tasks.any(|one| *one.start() < until.0 && first.0 <= *one.end()),
                )
            });
            if let Some((start, false)) = known {
                end = start;
                continue;
            }
            let start = known.map_or((end - 1) / BLOCK_LEN * BLOCK_LEN, |(start, _)| start);
            let (start, events) = read_last_run(&log, start..end, &index, budget).await?;
            for event in events.iter().filter_map(StoredEvent::decode) {
                heads.add(Offset(event.offset), heads_of(&event).steps);
            }
            end = start;
        }
        Ok(())
    }

    async fn search_events(
        &self,
        queue: TopicId,
        kind: Companion,
        search: &mut HistorySearch,
        budget: &ReadBudget,
    ) -> Result<(), Fault> {
        if search.is_complete() {
            return Ok(());
        }
        self.await_companion(queue, kind).await?;
        let view = self.deps.catalog.view();
        let Some(history) = view.companion(queue, kind) else { return Ok(()) };
        let log = self.log_of(&kind.topic(queue), history)?;
        let index = self.history_index(history.id, history.epoch);
        let kept_ms = history.overrides.retention_time_ms.filter(|_| !search.includes_expired);
        let mut kept_from = wall_time::horizon().expired_before(kept_ms.unwrap_or(u64::MAX)).0;
        let bounds = log.bounds();
        if kind == Companion::Retries
            && let Some(held) = log.held_from().filter(|held| *held < bounds.next)
            && log.stored_between(held).start().0 < kept_from
        {
            // A pending dead letter holds these records. An event is older than its archived copy.
            kept_from = 0;
        }
        let gaps = log.gaps();
        index.lock().forget_below(bounds.start.0);
        let mut end = bounds.next.0;
        while end > bounds.start.0 && !search.is_complete() {
            tokio::task::consume_budget().await;
            // A failover skips billions of offsets.
            if let Some(gap) = gaps.iter().find(|gap| gap.contains(&Offset(end - 1))) {
                end = gap.start.0;
                continue;
            }
            let known = index
                .lock()
                .ending_at(end)
                .map(|run| (run.records.start, search.skip(run, kept_from)));
            end = match known {
                Some((start, true)) => start,
                _ => {
                    let start = known.map_or((end - 1) / BLOCK_LEN * BLOCK_LEN, |(start, _)| start);
                    let (start, events) = read_last_run(&log, start..end, &index, budget).await?;
                    let has_old = events.iter().any(|event| event.key.at < kept_from);
                    let young_from = if has_old && kind == Companion::History {
                        first_young(&log, kept_from).await?
                    } else {
                        Offset(end)
                    };
                    // Count from the end, because the first records of the run may have expired.
                    for (offset, event) in (start..end).rev().zip(events.iter().rev()) {
                        let is_young = young_from.0 <= offset;
                        search.visit(event, if is_young { 0 } else { kept_from });
                    }
                    start
                }
            };
        }
        // A history topic that failed over while it was empty starts after an offset gap, which
        // must not be mistaken for deleted events.
        let mut first_record = log.bounds().start;
        for gap in gaps.iter().rev() {
            if gap.start < first_record && first_record <= gap.end {
                first_record = gap.start;
            }
        }
        let queue = view.topic_by_id(queue).map(|(name, queue)| self.log_of(name, queue));
        let queue = queue.transpose()?;
        if first_record > Offset(0) && !search.is_complete() {
            if let Some(queue) = queue.as_ref().filter(|_| kind == Companion::History) {
                // A task that is younger than every expired event has lost none.
                let last_expired = log.stored_between(Offset(first_record.0 - 1)).end().0;
                let after = WallMs(last_expired.max(kept_from).saturating_add(1));
                search.end_from(scan::locate(queue, Position::Time(after)).await?.0);
            }
            search.expire_rest();
        }
        if let Some(queue) = &queue {
            search.has_expired_results = ResultsMark::read(queue)
                .is_some_and(|mark| mark.has_expired(WallMs(kept_from), first_record));
        }
        Ok(())
    }

    fn history_index(&self, history: TopicId, epoch: Epoch) -> Arc<Mutex<HistoryIndex>> {
        let mut indexes = self.history_indexes.lock();
        let empty = || EpochIndex { epoch, index: Arc::default() };
        let entry = indexes.entry(history).or_insert_with(empty);
        if entry.epoch != epoch {
            *entry = empty();
        }
        Arc::clone(&entry.index)
    }
}

/// Returns the first record of a history that was stored well after `kept_from`. No later one has
/// expired, even if a clock that was behind has stamped it.
async fn first_young(log: &TopicLog, kept_from: u64) -> Result<Offset, Fault> {
    scan::locate(log, Position::Time(WallMs(kept_from.saturating_add(STORE_DELAY_MS)))).await
}

/// Reads `records` in runs of bounded size and indexes them. Returns the last run and its first
/// offset.
async fn read_last_run(
    log: &TopicLog,
    records: Range<u64>,
    index: &Mutex<HistoryIndex>,
    budget: &ReadBudget,
) -> Result<(u64, Vec<StoredEvent>), Fault> {
    let mut start = index.lock().first_unknown(&records);
    loop {
        let limit =
            ReadLimit { records_max: (records.end - start) as usize, bytes_max: READ_BYTES_MAX };
        let batch = scan::read_within(log, Offset(start), limit, budget).await?;
        let end = batch.next.0.clamp(start + 1, records.end);
        let within = batch.records.into_iter().filter(|(offset, _)| offset.0 < end);
        let events: Vec<_> = within.filter_map(|(_, stored)| StoredEvent::parse(stored)).collect();
        // The run at the end of the log still grows.
        if end < records.end || end % BLOCK_LEN == 0 {
            index.lock().insert(HistorySearch::summarize(start..end, &events));
        }
        if end == records.end {
            return Ok((start, events));
        }
        start = end;
    }
}
