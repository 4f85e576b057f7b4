//! Finds the events of tasks in a queue's history, from the newest record backwards. No I/O happens
//! here.

use danube_core::task::TaskState;
use danube_core::task::history_index::{RunSummary, cover};
use danube_core::{Offset, SubscriptionId};
use danube_wire::proto::stream::TaskError;
use danube_wire::proto::task::{Attempt, Event, HandoverRecord, TaskEvent};
use danube_wire::task_event::StoredEvent;
use danube_wire::unary::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Maximum number of attempts that a search returns for one task.
const ATTEMPTS_MAX: usize = 32;
/// Size of the events of a detailed search beyond which it leaves out further tasks, in bytes.
const FOUND_BYTES_MAX: usize = 2 << 20;
/// Maximum number of attempts that a summary search returns over all of its tasks, not counting
/// each task's last attempt.
const EARLIER_ATTEMPTS_MAX: usize = 16_384;
/// Length of an error's message in a summary, in bytes.
const SUMMARY_MESSAGE_LEN: usize = 1_024;

/// A task in one subscription.
pub type TaskKey = (Offset, SubscriptionId);

/// A placeholder id that matches the events of any subscription. It is used for a task that no
/// existing subscription has received.
pub const DELETED_SUBSCRIPTION: SubscriptionId = SubscriptionId(0);

/// The `state` of a placeholder event in the retry archive. The placeholder requests that its
/// task's final events be copied to the archive.
pub(crate) const AWAITED: &str = "awaited";
/// The state of a marker event in the retry archive, which says that its task has ended without any
/// history event.
pub(crate) const UNRECORDED: &str = "unrecorded";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    /// Returns a task's last attempt without its result or traceback, and only the times of the
    /// rest of its history.
    Summary,
    Full,
}

/// What the history has about one task.
#[derive(Debug, Default)]
pub struct TaskHistory {
    /// The newest comes first.
    pub events: Vec<TaskEvent>,
    /// Whether the task may have had earlier events that are no longer kept.
    pub is_truncated: bool,
    /// The records that link the task to its retries. The newest comes first.
    pub retries: Vec<TaskEvent>,
    /// The newest record of what the task left when it ended: the task that continues it, and its
    /// unconsumed signals. It is valid only while the task is finished.
    pub handover: Option<HandoverRecord>,
    /// The timestamps of the records merged into `handover`, used to skip a record that was written
    /// twice.
    pub handover_times: BTreeSet<u64>,
}

impl TaskHistory {
    /// Merges the next older handover record into `handover`. A task has several such records if a
    /// seek has erased its signals.
    fn add_handover(&mut self, at: u64, mut record: HandoverRecord) {
        if !self.handover_times.insert(at) {
            return;
        }
        let untaken = std::mem::take(&mut record.untaken_signals);
        let newest = self.handover.get_or_insert(record);
        for (name, count) in untaken {
            let total = newest.untaken_signals.entry(name).or_default();
            *total = total.saturating_add(count);
        }
    }

    /// Returns whether the task's history has expired, so that only the retry archive can say how
    /// the task ended.
    fn has_expired(&self) -> bool {
        self.is_truncated
            && self.events.is_empty()
            && self.retries.is_empty()
            && self.successor().is_none()
    }

    pub fn successor(&self) -> Option<Offset> {
        self.handover.as_ref()?.successor.map(Offset)
    }
}

pub struct HistorySearch {
    detail: Detail,
    /// The tasks that may have earlier events.
    wanted: BTreeSet<TaskKey>,
    found: BTreeMap<TaskKey, TaskHistory>,
    /// The tasks that did not fit.
    omitted: BTreeSet<TaskKey>,
    bytes: usize,
    earlier_attempts: usize,
    /// Whether the events that are no longer kept may include results.
    pub has_expired_results: bool,
    /// Whether to find expired events too, as long as they are stored.
    pub(crate) includes_expired: bool,
    /// Whether the search reads the retry archive, whose records are in the order in which they
    /// were copied, not in time order.
    is_of_archive: bool,
}

impl HistorySearch {
    pub fn new(tasks: impl IntoIterator<Item = TaskKey>, detail: Detail) -> HistorySearch {
        HistorySearch {
            detail,
            wanted: tasks.into_iter().collect(),
            found: BTreeMap::new(),
            omitted: BTreeSet::new(),
            bytes: 0,
            earlier_attempts: 0,
            has_expired_results: false,
            includes_expired: false,
            is_of_archive: false,
        }
    }

    /// Returns the history of a task, or `None` if it did not fit and needs another search.
    pub fn take(&mut self, task: TaskKey) -> Option<TaskHistory> {
        (!self.omitted.contains(&task)).then(|| self.found.remove(&task).unwrap_or_default())
    }

    /// Returns a search of the retry archive for the tasks whose history this search has found
    /// expired.
    pub(crate) fn for_expired(&self) -> HistorySearch {
        let expired = self.found.iter().filter(|(_, history)| history.has_expired());
        let search = HistorySearch::new(expired.map(|(task, _)| *task), self.detail);
        HistorySearch { is_of_archive: true, ..search }
    }

    /// Merges in the results of the retry archive's search for tasks with [expired
    /// history](Self::for_expired).
    pub(crate) fn add_archived(&mut self, archived: HistorySearch) {
        for (task, mut history) in archived.found {
            history.is_truncated = history.events.iter().all(|event| event.state != UNRECORDED);
            history.events.retain(|event| event.state != UNRECORDED);
            self.found.insert(task, history);
        }
        self.omitted.extend(archived.omitted);
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.wanted.is_empty()
    }

    pub(crate) fn summarize(records: Range<u64>, events: &[StoredEvent]) -> RunSummary {
        RunSummary {
            records,
            tasks: cover(events.iter().map(|event| event.key.offset).collect()),
            queue_end: events.first().map_or(u64::MAX, |event| event.key.queue_end),
            oldest: events.iter().map(|event| event.key.at).min().unwrap_or(u64::MAX),
        }
    }

    /// Passes over the next run of records, unless it must be read. Returns whether it did.
    pub(crate) fn skip(&mut self, run: &RunSummary, kept_from: u64) -> bool {
        let is_needed = run.oldest < kept_from
            || run.tasks.iter().any(|tasks| {
                let next = self.wanted.range((Offset(*tasks.start()), SubscriptionId(0))..).next();
                next.is_some_and(|(offset, _)| tasks.contains(&offset.0))
            });
        if !is_needed {
            self.end_from(run.queue_end);
        }
        !is_needed
    }

    /// Ends the search for the tasks that had not been published when a record was written.
    pub(crate) fn end_from(&mut self, queue_end: u64) {
        while self.wanted.last().is_some_and(|(offset, _)| offset.0 >= queue_end) {
            self.wanted.pop_last();
        }
    }

    /// Ends the search because all earlier records have expired.
    pub(crate) fn expire_rest(&mut self) {
        for task in std::mem::take(&mut self.wanted) {
            self.found.entry(task).or_default().is_truncated = true;
        }
    }

    /// Handles the next record. Those from before the time `kept_from` have expired.
    pub(crate) fn visit(&mut self, stored: &StoredEvent, kept_from: u64) {
        self.end_from(stored.key.queue_end);
        if stored.key.at < kept_from {
            if !self.is_of_archive {
                self.expire_rest();
            }
            return;
        }
        let task = (Offset(stored.key.offset), SubscriptionId(stored.key.subscription));
        let task = if self.wanted.contains(&task) { task } else { (task.0, DELETED_SUBSCRIPTION) };
        let Some(mut event) = self.wanted.get(&task).and_then(|_| stored.decode()) else { return };
        if event.state == AWAITED {
            return;
        }
        if let Some(handover) = event.handover.take() {
            self.found.entry(task).or_default().add_handover(event.at, handover);
            return;
        }
        if event.retry_offset.is_some() {
            let retries = &mut self.found.entry(task).or_default().retries;
            if retries.len() < ATTEMPTS_MAX {
                retries.push(event);
            }
            return;
        }
        let is_summary = self.detail == Detail::Summary;
        if is_summary {
            strip(&mut event);
        }
        let events = &mut self.found.entry(task).or_default().events;
        let number = |event: &TaskEvent| event.attempt.as_ref().map(|attempt| attempt.number);
        // A write that was reported as failed may have been stored and repeated.
        if events.iter().any(|later| number(later) == number(&event)) {
            return;
        }
        if is_summary && events.iter().any(|later| later.attempt.is_some()) {
            self.earlier_attempts += 1;
            if events.iter().any(|later| later.published > 0) {
                event = times_only(event);
            }
        }
        let is_full = self.earlier_attempts >= EARLIER_ATTEMPTS_MAX;
        // The archive may store a failure after the record that links it to its retry, so the
        // backward search must continue.
        let may_have_link = self.is_of_archive && event.state() != TaskState::Done;
        let is_last = !may_have_link && number(&event).is_some_and(|number| number <= 1 || is_full);
        self.bytes += event.encoded_len();
        events.push(event);
        if is_last || events.iter().filter_map(number).count() == ATTEMPTS_MAX {
            self.wanted.remove(&task);
        }
        while !is_summary
            && self.bytes > FOUND_BYTES_MAX
            && self.found.len() > 1
            && let Some((task, history)) = self.found.pop_last()
        {
            self.bytes -= history.events.iter().map(Message::encoded_len).sum::<usize>();
            self.wanted.remove(&task);
            self.omitted.insert(task);
        }
    }
}

fn strip(event: &mut TaskEvent) {
    event.result = None;
    for Event { principal, detail, worker, .. } in &mut event.events {
        *principal = String::new();
        *detail = String::new();
        *worker = String::new();
    }
    if let Some(error) = event.attempt.as_mut().and_then(|attempt| attempt.error.as_mut()) {
        error.traceback = String::new();
        error.message.truncate(error.message.floor_char_boundary(SUMMARY_MESSAGE_LEN));
    }
}

/// Keeps only when an attempt ran and whether it failed.
fn times_only(event: TaskEvent) -> TaskEvent {
    let attempt = event.attempt.map(|attempt| Attempt {
        worker: String::new(),
        error: attempt.error.map(|_| TaskError::default()),
        ..attempt
    });
    TaskEvent { at: event.at, attempt, events: event.events, ..TaskEvent::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_wire::proto::stream::TaskResult;

    fn task(offset: u64) -> TaskKey {
        (Offset(offset), SubscriptionId(1))
    }

    /// Returns an event whose time is also the end of the queue.
    fn event(at: u64, offset: u64, number: u32, result_len: usize) -> StoredEvent {
        let result = Some(TaskResult { payload: vec![0; result_len], ..TaskResult::default() });
        let attempt = Some(Attempt { number, ..Attempt::default() });
        let event = TaskEvent {
            offset,
            subscription: 1,
            at,
            queue_end: at,
            attempt,
            result,
            ..TaskEvent::default()
        };
        StoredEvent::parse(danube_wire::task_event::encode(&event)).unwrap()
    }

    fn search(log: &[StoredEvent], tasks: Range<u64>, kept_from: u64) -> HistorySearch {
        let mut search = HistorySearch::new(tasks.map(task), Detail::Full);
        log.iter().rev().for_each(|event| search.visit(event, kept_from));
        search
    }

    #[test]
    fn only_the_run_after_a_seek_is_found_and_each_attempt_once() {
        let log = [event(1, 0, 1, 0), event(2, 0, 1, 0), event(3, 0, 2, 0), event(4, 0, 2, 0)];
        let found = search(&log, 0..1, 0).take(task(0)).unwrap();
        assert_eq!(Vec::from_iter(found.events.iter().map(|event| event.at)), [4, 2]);
    }

    #[test]
    fn an_expired_task_differs_from_one_without_events() {
        let mut search = search(&[event(1, 0, 1, 0), event(9, 2, 1, 0)], 0..3, 5);
        let found = [0, 1, 2].map(|offset| {
            search.take(task(offset)).map(|found| (found.events.len(), found.is_truncated)).unwrap()
        });
        assert_eq!(found, [(0, true), (0, false), (1, false)]);
    }

    #[test]
    fn large_results_are_left_for_another_search() {
        let mut search = search(&[0, 1, 2].map(|offset| event(9, offset, 1, 900_000)), 0..3, 0);
        assert_eq!(
            [0, 1, 2].map(|offset| search.take(task(offset)).is_some()),
            [true, true, false]
        );
    }

    #[test]
    fn a_run_is_read_only_if_it_may_have_the_task_or_has_begun_to_expire() {
        let run = HistorySearch::summarize(0..2, &[event(8, 1, 1, 0), event(9, 7, 1, 0)]);
        let skips = |offset, kept_from| {
            HistorySearch::new([task(offset)], Detail::Full).skip(&run, kept_from)
        };
        assert_eq!([skips(4, 0), skips(7, 0), skips(4, 9)], [true, false, false]);
    }
}
