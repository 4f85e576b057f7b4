//! Appends to the step logs and the output of a queue's tasks, in three stages. [`plan`] checks and
//! encodes the entries of a batch of requests as *drafts*. Their records are written to the queue's
//! steps and output topics. [`commit`] then journals each log's new *head*, which points to its
//! newest record, with the requests' other effects. See `docs/design/steps.md`.
//!
//! Invariant: requests are applied in the order of their arrival. One batch is written at a time,
//! and it has at most one request for each task, because a record links to the one before it.

mod commit;
mod dead;
mod deferrals;
mod handovers;
mod plan;
mod producer_ids;
mod signal_guard;
#[cfg(test)]
mod tests;
mod unclaimed;

pub(super) use commit::StagedEntries;
pub(super) use dead::DyingLog;
pub(super) use handovers::HandoverResult;

use super::history::SettleRequest;
use super::{Completion, ReliableTopic};
use crate::topic::message::Reply;
use crate::topic::task_logs::{LogCall, OrphanId, OutsideEntries};
use crate::topic::{ClientSettlement, TopicHandle};
use bytes::Bytes;
use danube_core::delivery::task_log::{LogKind, SpawnId};
use danube_core::delivery::{EngineEvent, EventOutcome, Progress};
use danube_core::{Fault, Offset, SubscriptionId, Tick};
use danube_wire::unary::Message;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Maximum size of the requests that wait for a batch of a queue to be written, in bytes.
const STAGED_BYTES_MAX: usize = 32 << 20;
/// The size in bytes at which a batch of step and output records is full.
const BATCH_BYTES: usize = 4 << 20;

enum Request {
    Settle(SettleRequest),
    Append { entries: OutsideEntries, reply: Reply<bool> },
}

impl Request {
    fn bytes(&self) -> usize {
        let of_settlement = |settlement: &ClientSettlement| {
            let carried = settlement.history_bytes().unwrap_or(0) + settlement.entry_bytes();
            size_of::<ClientSettlement>() + carried
        };
        let own = match self {
            Request::Settle(request) => request.settlements.iter().map(of_settlement).sum(),
            Request::Append { entries, .. } => match entries {
                OutsideEntries::Signal { signal, .. }
                | OutsideEntries::Acceptance { signal, .. } => signal.encoded_len(),
                OutsideEntries::Spawned { entry, .. } => entry.encoded_len(),
                OutsideEntries::Outcomes { entries, .. } => {
                    entries.iter().map(Message::encoded_len).sum()
                }
            },
        };
        size_of::<Request>() + own
    }

    fn fail(self, fault: Fault) {
        match self {
            Request::Settle(request) => (request.done)(Err(fault)),
            Request::Append { reply, .. } => drop(reply.send(Err(fault))),
        }
    }
}

/// A request whose entries are checked and encoded, but not committed.
enum Planned {
    Settle(SettleRequest),
    Append { drafts: Vec<plan::Draft>, reply: Reply<bool> },
}

/// The requests whose records are written together.
#[derive(Default)]
struct Batch {
    requests: Vec<Planned>,
    /// The tasks that have entries in this batch.
    tasks: BTreeSet<Offset>,
    /// The records that are still to be submitted, by [`LogKind`].
    records: [Vec<Bytes>; 2],
    record_bytes: usize,
    /// How many bytes this batch adds to the topic's saved task state.
    state_bytes: usize,
    /// The result of writing the batch's records, by [`LogKind`]: the offset of the first record,
    /// or the error.
    written: [Option<Result<Offset, Fault>>; 2],
    writes_in_flight: usize,
}

/// A queue's state for appending steps, output and signals. It is allocated when a task first uses
/// a log.
#[derive(Default)]
pub(super) struct LogStaging {
    /// The requests that wait until the current batch of step and output records is committed, each
    /// with its size.
    waiting: VecDeque<(Request, usize)>,
    waiting_bytes: usize,
    batch: Option<Batch>,
    /// The id for the next spawn of child tasks. `None` until the topic's actor has handled a
    /// spawn.
    next_spawn: Option<SpawnId>,
    /// The signals sent to tasks while the topic had no subscription, stored as the progress of
    /// [`SubscriptionId::SIGNALS`].
    unclaimed: Progress,
    has_had_unclaimed: bool,
    /// Records below this offset are to be deleted, and may no longer be committed to a task's log.
    /// Indexed by [`LogKind`].
    fences: [Offset; 2],
    /// Until when a subscription that is being deleted refuses new spawns. The key `None` stands
    /// for all subscriptions.
    refuses_spawns: BTreeMap<Option<SubscriptionId>, Tick>,
    dead: dead::DeadCopies,
    handovers: handovers::Handovers,
    /// The deferred tasks that are not yet known to be durable. The limit on the topic's saved
    /// state bounds their number.
    unconfirmed_deferrals: Vec<deferrals::UnconfirmedDeferrals>,
}

impl LogStaging {
    /// Returns whether a new request must wait for earlier ones.
    pub(super) fn is_busy(&self) -> bool {
        self.batch.is_some() || !self.waiting.is_empty()
    }

    pub(super) fn on_written(&mut self, kind: LogKind, result: Result<Offset, Fault>) {
        if let Some(batch) = &mut self.batch {
            batch.written[kind as usize] = Some(result);
            batch.writes_in_flight = batch.writes_in_flight.saturating_sub(1);
        }
    }
}

impl ReliableTopic {
    fn staging(&mut self) -> &mut LogStaging {
        self.logs.get_or_insert_default()
    }

    /// Queues a request that has step or output entries, or that must not overtake such a request.
    pub(super) fn stage_settlements(&mut self, request: SettleRequest) {
        self.stage(Request::Settle(request));
    }

    pub(super) fn on_log_call(&mut self, now: Tick, call: LogCall) {
        match call {
            LogCall::Append { entries, reply } => self.stage(Request::Append { entries, reply }),
            LogCall::Replace { subscription, rewrite, reply } => {
                self.replace_log(now, subscription, rewrite, reply)
            }
            LogCall::ReplaceOutput { subscription, copy, reply } => {
                let outcome = if self.is_fenced(LogKind::Output, copy.first_record()) {
                    None
                } else {
                    let event = EngineEvent::OutputCopied(copy);
                    self.with_id(now, subscription, |sub, turn| sub.step(turn, event))
                };
                self.reply_when_journaled(reply, outcome == Some(EventOutcome::Applied));
            }
            LogCall::Fence { kind, from, reply } => {
                let fence = &mut self.staging().fences[kind as usize];
                *fence = from.max(*fence);
                self.reply_when_journaled(reply, false);
            }
            LogCall::AwaitEvents { reply } => {
                self.history.when_durable(|_| true, || drop(reply.send(Ok(true))));
            }
            LogCall::MoveSpawn { subscription, id, from, to, reply } => {
                let event = match id {
                    OrphanId::Spawn(id) => EngineEvent::SpawnCopied { id, from, to },
                    OrphanId::Deferral(id) => EngineEvent::DeferralCopied { id, from, to },
                };
                let outcome = if self.is_fenced(LogKind::Steps, Some(to)) {
                    None
                } else {
                    self.with_id(now, subscription, |sub, turn| sub.step(turn, event))
                };
                self.reply_when_journaled(reply, outcome == Some(EventOutcome::Applied));
            }
            LogCall::EndCancellations { subscription, tasks, reply } => {
                for offset in tasks {
                    let event = EngineEvent::CancellationPassedOn { offset };
                    self.with_id(now, subscription, |sub, turn| sub.step(turn, event));
                }
                self.reply_when_journaled(reply, true);
            }
            LogCall::RefuseSpawns { subscription, for_ms, reply } => {
                let refusals = &mut self.staging().refuses_spawns;
                refusals.insert(subscription, now.after_ms(for_ms));
                refusals.retain(|_, until| now < *until);
                self.reply_when_journaled(reply, false);
            }
        }
    }

    fn stage(&mut self, request: Request) {
        let bytes = request.bytes();
        let staging = self.logs.get_or_insert_default();
        if staging.waiting_bytes > 0 && staging.waiting_bytes + bytes > STAGED_BYTES_MAX {
            return request.fail(Fault::exhausted(format!(
                "topic `{}`: too many steps are waiting for the disk; try again",
                self.topic.name
            )));
        }
        staging.waiting_bytes += bytes;
        staging.waiting.push_back((request, bytes));
    }

    /// Commits the current batch of step and output records once it is written, and starts the
    /// next. Returns whether a batch was committed.
    pub(super) fn advance_logs(&mut self, now: Tick) -> bool {
        // A stopping actor cannot wait for writes to complete. It refuses the step and output
        // entries, so that the requests' other settlements still take effect.
        let is_stopping = self.signals.stopping().is_some();
        let mut has_committed = false;
        while let Some(staging) = &mut self.logs {
            let is_over = |batch: &mut Batch| batch.writes_in_flight == 0 || is_stopping;
            if let Some(batch) = staging.batch.take_if(is_over) {
                self.commit_batch(now, batch);
                has_committed = true;
            } else if staging.batch.is_some()
                || staging.waiting.is_empty()
                // Start no batch while a request waits for the history topic: the new records might
                // have to link to that request's uncommitted step or output records.
                || self.history.has_deferred()
            {
                break;
            } else {
                let mut batch = self.plan_batch(now);
                if !is_stopping {
                    self.write_batch(&mut batch);
                }
                self.staging().batch = Some(batch);
            }
        }
        has_committed
    }

    /// Builds the next batch from the longest prefix of the waiting requests that have no task in
    /// common.
    fn plan_batch(&mut self, now: Tick) -> Batch {
        let mut batch = Batch::default();
        while batch.record_bytes < BATCH_BYTES
            && let Some((request, bytes)) = self.staging().waiting.pop_front()
        {
            if !batch.tasks.is_empty() && self.shares_task(&request, &batch) {
                self.staging().waiting.push_front((request, bytes));
                break;
            }
            self.staging().waiting_bytes -= bytes;
            self.plan(now, request, &mut batch);
        }
        batch
    }

    fn write_batch(&self, batch: &mut Batch) {
        for kind in LogKind::ALL {
            let records = std::mem::take(&mut batch.records[kind as usize]);
            if records.is_empty() {
                continue;
            }
            batch.writes_in_flight += 1;
            let completions = self.completions.clone();
            let done = move |result| completions.send(Completion::LogWritten { kind, result });
            let write = move |target: Result<TopicHandle, Fault>| match target {
                Ok(target) => target.append_staged(kind, &records, done),
                Err(fault) => done(Err(fault)),
            };
            let queue = self.topic.id;
            match self.deps.local_log_topic(queue, kind) {
                Ok(target) => write(Ok(target)),
                Err(_) => {
                    let deps = Arc::clone(&self.deps);
                    tokio::spawn(async move { write(deps.open_log_topic(queue, kind).await) });
                }
            }
        }
    }

    /// Returns a subscription's journaled state, which includes its task logs. The
    /// pseudo-subscription `SubscriptionId::SIGNALS` holds the signals sent while the topic had no
    /// subscription.
    fn progress_of(&self, subscription: SubscriptionId) -> Option<&Progress> {
        match subscription {
            SubscriptionId::SIGNALS => self.logs.as_ref().map(|staging| &staging.unclaimed),
            id => self.subscriptions.get_by_id(id).map(|sub| sub.engine.progress()),
        }
    }
}
