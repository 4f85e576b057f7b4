//! Batches the acks and delivery failures of one actor iteration and writes them to the journal.
//!
//! Progress is applied in memory before it is journaled. If a write fails, the topic's complete
//! progress is rewritten ("restated") until that succeeds, and acks fail with a retryable error in
//! the meantime.
//!
//! Invariant: a request is confirmed only when all progress up to it is as durable as the topic
//! promises. That includes a request that changes nothing, such as a repeated ack.

use super::super::TopicIdentity;
use super::super::publish::append_fault;
use super::super::settlement::JournalWaiter;
use super::history::HistoryWrite;
use super::{Completion, Completions};
use crate::Few;
use danube_core::delivery::{ProgressRecord, ProgressStep};
use danube_core::{Fault, Offset, Reason, SubscriptionId, Tick, WalSyncMode};
use danube_store::{AppendError, Restatement, TopicLog, WritePurpose, WriterWakeup};
use danube_wire::peer::Copies;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use tokio_util::task::task_tracker::TaskTrackerToken;

/// Delay before the topic's progress is rewritten after a failed journal write.
const RESTATE_DELAY_MS: u64 = 1_000;

/// Whether the journal matches the topic's in-memory subscription progress.
#[derive(Default)]
enum ProgressJournalState {
    #[default]
    InSync,
    /// A journal write failed; all progress will be rewritten at this time.
    RestateAt(Tick),
    /// The rewrite of all progress has been submitted and has not completed.
    Restating,
}

/// Collects subscription progress during one actor iteration and writes it to the journal.
#[derive(Default)]
pub(super) struct ProgressJournal {
    pub(super) steps: Vec<ProgressRecord>,
    /// Responses to send once `steps` are durable.
    pub(super) waiting: Few<JournalWaiter>,
    journaled: ProgressJournalState,
    /// After a failed write, all progress is rewritten. This reference can be upgraded while a part
    /// of that rewrite is being written.
    rewrite: Weak<()>,
}

impl ProgressJournal {
    /// Writes the collected subscription progress to the journal. After a failed write, it calls
    /// `restate` to plan a full rewrite. `history` supplies the task history events for a write,
    /// and is passed `true` for a rewrite.
    pub(super) fn flush(
        &mut self,
        now: Tick,
        topic: &Arc<TopicIdentity>,
        log: &TopicLog,
        completions: &Completions,
        restate: impl FnOnce() -> Restatement,
        mut history: impl FnMut(bool) -> Result<Option<HistoryWrite>, Fault>,
    ) {
        let steps = std::mem::take(&mut self.steps);
        let waiting = std::mem::take(&mut self.waiting);
        let steps = merge_finished_ranges(steps);
        if let ProgressJournalState::InSync = self.journaled {
            match history(false) {
                Ok(events) => return record(topic, log, completions, steps, events, waiting),
                Err(fault) => {
                    tracing::warn!(topic = %topic.name, %fault, "cannot write to the history");
                    self.on_write_failed(now, topic);
                }
            }
        }
        // The rewrite will include these steps.
        for waiting in waiting {
            waiting.complete(check_undamaged(topic, log).and(Err(journal_behind_fault(topic))));
        }
        let due = matches!(self.journaled, ProgressJournalState::RestateAt(tick) if tick <= now);
        // A rewrite that is already in progress lacks these steps, so schedule another.
        if !due {
            if matches!(self.journaled, ProgressJournalState::Restating) && !steps.is_empty() {
                self.journaled = ProgressJournalState::RestateAt(now.after_ms(RESTATE_DELAY_MS));
            }
            return;
        }
        self.journaled = ProgressJournalState::RestateAt(now.after_ms(RESTATE_DELAY_MS));
        // Wait for the previous write, because the records of a large rewrite depend on what that
        // write has stored.
        if self.rewrite.strong_count() > 0 {
            return;
        }
        let Ok(events) = history(true) else { return self.on_write_failed(now, topic) };
        let Restatement { records, is_last } = restate();
        if is_last {
            self.journaled = ProgressJournalState::Restating;
        }
        let in_flight = Arc::new(());
        self.rewrite = Arc::downgrade(&in_flight);
        write(topic, log, completions, records, events, move |write, result| {
            if result.is_ok() && is_last {
                write.completions.send(Completion::ProgressRestated);
            }
            drop(in_flight);
        });
    }

    /// Returns whether [`flush`](Self::flush) has no progress to write and no response to send.
    /// History events are not considered.
    pub(super) fn is_idle(&self) -> bool {
        self.steps.is_empty() && self.waiting.is_empty() && self.is_in_sync()
    }

    /// Returns whether the stored progress is up to date, with no failed write left to make up for.
    pub(super) fn is_in_sync(&self) -> bool {
        matches!(self.journaled, ProgressJournalState::InSync)
    }

    /// Fails if the log is damaged, or if the progress must be rewritten after a failed write.
    /// Further changes would delay that rewrite.
    pub(super) fn check_in_sync(&self, topic: &TopicIdentity, log: &TopicLog) -> Result<(), Fault> {
        check_undamaged(topic, log)?;
        match self.journaled {
            ProgressJournalState::InSync => Ok(()),
            _ => Err(journal_behind_fault(topic)),
        }
    }

    /// Handles a failed journal write by scheduling a rewrite of all progress.
    pub(super) fn on_write_failed(&mut self, now: Tick, topic: &TopicIdentity) {
        tracing::error!(topic = %topic.name, "cannot write subscription progress to the journal; \
            acks are refused until it is rewritten");
        self.journaled = ProgressJournalState::RestateAt(now.after_ms(RESTATE_DELAY_MS));
    }

    /// Resumes normal journaling after a successful rewrite of all progress.
    pub(super) fn on_restated(&mut self, topic: &TopicIdentity) {
        if let ProgressJournalState::Restating = self.journaled {
            tracing::info!(
                topic = %topic.name,
                "subscription progress was rewritten to the journal; acks are accepted again"
            );
            self.journaled = ProgressJournalState::InSync;
            topic.is_progress_unwritten.store(false, Ordering::Release);
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Tick> {
        match self.journaled {
            ProgressJournalState::RestateAt(tick) => Some(tick),
            ProgressJournalState::InSync | ProgressJournalState::Restating => None,
        }
    }
}

/// Merges the finished offset ranges in each run of consecutive `Finished` steps of one
/// subscription. The result is a union of ranges, so order within a run does not matter.
fn merge_finished_ranges(steps: Vec<ProgressRecord>) -> Vec<ProgressRecord> {
    if steps.len() < 2 {
        return steps;
    }
    let mut out = Vec::with_capacity(steps.len());
    let mut run: Vec<(Offset, Offset)> = Vec::new();
    let mut run_owner = None;
    for record in steps {
        match record.step {
            ProgressStep::Finished { first, end }
                if run_owner.is_none_or(|owner| owner == record.subscription) =>
            {
                run_owner = Some(record.subscription);
                run.push((first, end));
            }
            step => {
                end_run(&mut run, run_owner.take(), &mut out);
                if let ProgressStep::Finished { first, end } = step {
                    run_owner = Some(record.subscription);
                    run = vec![(first, end)];
                } else {
                    out.push(ProgressRecord { step, ..record });
                }
            }
        }
    }
    end_run(&mut run, run_owner, &mut out);
    out
}

fn end_run(
    run: &mut Vec<(Offset, Offset)>,
    run_owner: Option<SubscriptionId>,
    out: &mut Vec<ProgressRecord>,
) {
    let Some(subscription) = run_owner else { return };
    run.sort_unstable();
    let run_start = out.len();
    for (first, end) in run.drain(..) {
        let last = out.get_mut(run_start..).and_then(<[ProgressRecord]>::last_mut);
        match last.map(|last| &mut last.step) {
            Some(ProgressStep::Finished { end: last, .. }) if *last >= first => {
                *last = end.max(*last)
            }
            _ => out
                .push(ProgressRecord { subscription, step: ProgressStep::Finished { first, end } }),
        }
    }
}

/// A write of progress that the log has not completed.
struct PendingWrite {
    topic: Arc<TopicIdentity>,
    completions: Completions,
    /// Identifies the `HistoryWrite` whose events are written with this progress.
    history_write: Option<u64>,
    _token: TaskTrackerToken,
}

impl PendingWrite {
    /// Notifies the actor if the write has failed, and reports the result for its history events.
    fn report(&self, is_durable: bool) {
        if !is_durable {
            self.topic.is_progress_unwritten.store(true, Ordering::Release);
            self.completions.send(Completion::ProgressWriteFailed);
        }
        if let Some(write) = self.history_write {
            self.completions.send(Completion::HistoryWritten { write, is_durable });
        }
    }
}

/// Journals progress atomically with its history `events`, and reports a failure to the actor. If
/// there is nothing to write, it only waits for the topic's earlier writes.
fn write(
    topic: &Arc<TopicIdentity>,
    log: &TopicLog,
    completions: &Completions,
    steps: Vec<ProgressRecord>,
    events: Option<HistoryWrite>,
    done: impl FnOnce(&PendingWrite, Result<(), Fault>) + Send + 'static,
) -> Option<WriterWakeup> {
    let sync = topic.wal_sync_mode();
    let write = PendingWrite {
        topic: Arc::clone(topic),
        completions: completions.clone(),
        history_write: events.as_ref().map(|events| events.number),
        _token: topic.writes.token(),
    };
    let Some(HistoryWrite { target, records, .. }) = events else {
        return log.record_soon(steps, sync, move |result| {
            write.report(result.is_ok());
            done(&write, result.map_err(|error| append_fault(&write.topic, &error)));
        });
    };
    // Wait at least for the write, because a waiting client reads the events next.
    let sync = sync.max(WalSyncMode::OsCacheFlush);
    let copies = Copies { records, ..Copies::default() };
    let source = Some((log.clone(), steps));
    target.write_copies(copies, source, WritePurpose::Essential, sync, move |result| {
        write.report(result.is_ok());
        done(&write, result);
    });
    None
}

fn record(
    topic: &Arc<TopicIdentity>,
    log: &TopicLog,
    completions: &Completions,
    steps: Vec<ProgressRecord>,
    events: Option<HistoryWrite>,
    waiting: Few<JournalWaiter>,
) {
    if steps.is_empty() && events.is_none() && waiting.is_empty() {
        return;
    }
    let wakeup = write(topic, log, completions, steps, events, move |write, mut outcome| {
        if outcome.is_ok() && write.topic.is_progress_unwritten.load(Ordering::Acquire) {
            outcome = Err(journal_behind_fault(&write.topic));
        }
        waiting.into_iter().for_each(|waiting| waiting.complete(outcome.clone()));
    });
    // One client frame can carry acks for many topics. Yield first, so that their actors share this
    // write.
    if let Some(wakeup) = wakeup {
        tokio::spawn(async move {
            tokio::task::yield_now().await;
            drop(wakeup);
        });
    }
}

fn check_undamaged(topic: &TopicIdentity, log: &TopicLog) -> Result<(), Fault> {
    log.damage().map_or(Ok(()), |damage| Err(append_fault(topic, &AppendError::Damaged(damage))))
}

fn journal_behind_fault(topic: &TopicIdentity) -> Fault {
    Fault::retry(format!(
        "topic `{}`: writing earlier acks to the journal failed; they are being written again, \
         retry after {RESTATE_DELAY_MS} ms",
        topic.name
    ))
    .because(Reason::JournalBehind)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finished_ranges_merge_but_not_across_other_steps() {
        let of = |subscription, step| ProgressRecord {
            subscription: SubscriptionId(subscription),
            step,
        };
        let finished = |subscription, first, end| {
            of(subscription, ProgressStep::Finished { first: Offset(first), end: Offset(end) })
        };
        let moved = of(1, ProgressStep::Moved { cursor: Offset(0) });
        let steps = vec![
            finished(1, 4, 6),
            finished(1, 0, 2),
            finished(1, 2, 4),
            finished(1, 9, 10),
            moved.clone(),
            finished(1, 1, 2),
            finished(2, 2, 3),
            finished(2, 1, 2),
            finished(1, 2, 3),
        ];
        let expected = [
            finished(1, 0, 6),
            finished(1, 9, 10),
            moved,
            finished(1, 1, 2),
            finished(2, 1, 3),
            finished(1, 2, 3),
        ];
        assert_eq!(merge_finished_ranges(steps), expected);
        assert_eq!(merge_finished_ranges(Vec::new()), []);
    }
}
