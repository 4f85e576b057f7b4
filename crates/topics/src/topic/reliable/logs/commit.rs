//! Commits a written batch of steps and output: journals each task's new *head*, the pointer to its
//! log's newest record, with the other effects of the batch's requests.
//!
//! Invariant: if the entries of a delivery are refused or stale, nothing else in their request has
//! an effect on that delivery. Otherwise all of it is in one journal frame.

use super::plan::Draft;
use super::{Batch, Planned};
use crate::Few;
use crate::spawn_board::SpawnNews;
use crate::topic::message::Reply;
use crate::topic::reliable::ReliableTopic;
use crate::topic::reliable::subscription::{ReliableSubscription, Turn};
use crate::topic::settlement::JournalWaiter;
use crate::topic::{ClientSettlement, SettlementOutcome};
use danube_core::delivery::task_log::{LogKind, LogRefusal, LogRewrite, RefusalKind, SpawnId};
use danube_core::delivery::{AttemptId, EngineEvent, EventOutcome};
use danube_core::{Fault, Offset, SubscriptionId, SubscriptionName, Tick};
use std::collections::BTreeMap;

/// Identifies one delivery of a task by its offset and attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Delivery {
    pub(super) task: Offset,
    pub(super) attempt: Option<AttemptId>,
}

impl Delivery {
    pub(super) fn of(settlement: &ClientSettlement) -> Delivery {
        Delivery { task: settlement.first, attempt: settlement.attempt }
    }

    fn of_draft(draft: &Draft) -> Delivery {
        Delivery { task: draft.log.task(), attempt: draft.log.author() }
    }
}

/// Why a settlement request is ignored for one delivery of a task.
pub(super) enum Exclusion {
    Stale,
    Refused(LogRefusal),
}

impl From<LogRefusal> for Exclusion {
    fn from(refusal: LogRefusal) -> Exclusion {
        Exclusion::Refused(refusal)
    }
}

impl Exclusion {
    pub(super) fn busy(cause: &Fault) -> Exclusion {
        LogRefusal::new(RefusalKind::Busy, cause.message.clone()).into()
    }

    fn add_to(&self, task: Offset, outcome: &mut SettlementOutcome) {
        match self {
            Exclusion::Stale => outcome.stale.push(task),
            Exclusion::Refused(refusal) => outcome.refuse(task, refusal),
        }
    }
}

/// The uncommitted step and output entries of a settlement request, and the deliveries whose
/// entries were stale or refused.
#[derive(Default)]
pub(in crate::topic::reliable) struct StagedEntries {
    pub(super) drafts: Vec<Draft>,
    pub(super) excluded: BTreeMap<Delivery, Exclusion>,
}

impl StagedEntries {
    /// Applies a settlement to its messages, except those whose step or output entries were stale
    /// or refused.
    fn settle(
        &self,
        sub: &mut ReliableSubscription,
        turn: &mut Turn<'_>,
        settlement: &ClientSettlement,
        note_bytes: Option<usize>,
    ) -> SettlementOutcome {
        let tasks = (settlement.first.0..settlement.end.0).map(Offset);
        let exclusion = |task| self.excluded.get(&Delivery { task, attempt: settlement.attempt });
        if !settlement.is_entry() && !tasks.clone().any(|task| exclusion(task).is_some()) {
            return sub.settle_noted(turn, settlement, note_bytes);
        }
        let mut outcome = SettlementOutcome::default();
        for task in tasks {
            if let Some(exclusion) = exclusion(task) {
                exclusion.add_to(task, &mut outcome);
            } else if !settlement.is_entry() {
                let single =
                    ClientSettlement { first: task, end: task.next(), ..settlement.clone() };
                outcome.merge(sub.settle_noted(turn, &single, note_bytes));
            }
        }
        outcome
    }
}

/// Gives a task's uncommitted entries the offsets of their records, from the results of the batch's
/// writes.
fn place(draft: &mut Draft, written: &[Option<Result<Offset, Fault>>; 2]) -> Result<(), Fault> {
    for kind in LogKind::ALL {
        let Some(index) = draft.record_indexes[kind as usize] else { continue };
        let unloading = || Err(Fault::retry("the topic is being unloaded; try again"));
        let first = written[kind as usize].clone().unwrap_or_else(unloading)?;
        draft.log.place(kind, first.plus(index));
    }
    Ok(())
}

fn changed_meanwhile() -> Fault {
    Fault::retry("the task's log was rewritten meanwhile; try again")
}

impl ReliableTopic {
    pub(super) fn commit_batch(&mut self, now: Tick, batch: Batch) {
        let Batch { requests, written, .. } = batch;
        for planned in requests {
            match planned {
                Planned::Settle(mut request) => {
                    if let Some(staged) = request.staged.as_deref_mut() {
                        for mut draft in std::mem::take(&mut staged.drafts) {
                            if let Err(fault) = place(&mut draft, &written) {
                                let delivery = Delivery::of_draft(&draft);
                                staged.excluded.insert(delivery, Exclusion::busy(&fault));
                            } else {
                                staged.drafts.push(draft);
                            }
                        }
                    }
                    self.apply_request(now, request);
                }
                Planned::Append { mut drafts, reply } => {
                    let placed = drafts.iter_mut().try_for_each(|draft| place(draft, &written));
                    match placed.and_then(|()| self.commit_outside(now, drafts)) {
                        Ok(has_changed) => self.reply_when_journaled(reply, has_changed),
                        Err(fault) => drop(reply.send(Err(fault))),
                    }
                }
            }
        }
    }

    /// Commits a request's step and output entries, and then applies its other settlements. Returns
    /// `None` if the subscription does not exist.
    pub(in crate::topic::reliable) fn settle_staged(
        &mut self,
        now: Tick,
        subscription: &SubscriptionName,
        settlements: &[ClientSettlement],
        mut staged: StagedEntries,
    ) -> Option<Few<SettlementOutcome>> {
        for draft in std::mem::take(&mut staged.drafts) {
            let delivery = Delivery::of_draft(&draft);
            if draft.log.has_spawns() && self.refuses_spawns(now, draft.subscription) {
                let cause = Fault::retry("the queue or the subscription is being deleted");
                staged.excluded.insert(delivery, Exclusion::busy(&cause));
                continue;
            }
            let exclusion = match self.commit_draft(now, draft) {
                EventOutcome::Stale => Exclusion::Stale,
                EventOutcome::Unchanged => Exclusion::busy(&changed_meanwhile()),
                EventOutcome::Applied | EventOutcome::Extended { .. } => continue,
            };
            staged.excluded.insert(delivery, exclusion);
        }
        let note_bytes = self.note_bytes_elsewhere(subscription, settlements);
        self.with_subscription(now, subscription, |sub, turn| {
            settlements.iter().map(|one| staged.settle(sub, turn, one, note_bytes)).collect()
        })
    }

    fn refuses_spawns(&self, now: Tick, subscription: SubscriptionId) -> bool {
        let mut refusals = self.logs.iter().flat_map(|staging| &staging.refuses_spawns);
        refusals.any(|(only, until)| only.is_none_or(|only| only == subscription) && now < *until)
    }

    /// Commits step log entries that do not come from the task's worker, such as signals. Returns
    /// `false` if none was committed, as when the task has ended meanwhile.
    fn commit_outside(&mut self, now: Tick, drafts: Vec<Draft>) -> Result<bool, Fault> {
        let outcomes: Vec<_> = drafts.into_iter().map(|one| self.commit_draft(now, one)).collect();
        if outcomes.contains(&EventOutcome::Unchanged) {
            return Err(changed_meanwhile());
        }
        Ok(outcomes.contains(&EventOutcome::Applied))
    }

    fn commit_draft(&mut self, now: Tick, draft: Draft) -> EventOutcome {
        let Draft { subscription, log, .. } = draft;
        if LogKind::ALL.into_iter().any(|kind| self.is_fenced(kind, log.record(kind))) {
            return EventOutcome::Unchanged;
        }
        if subscription == SubscriptionId::SIGNALS {
            return self.commit_unclaimed(log.task(), |current| log.commit(current));
        }
        let task = log.task();
        let confirmed = log.confirmed_spawn();
        let sub = self.subscriptions.get_by_id(subscription);
        let mut changed = sub.map_or_else(Vec::new, |sub| sub.engine.deferrals_withdrawn_by(&log));
        changed.extend(log.deferrals().map(|(id, _)| id));
        self.track_deferrals(subscription, changed);
        let first_step = self.progress.steps.len();
        let outcome = self.with_id(now, subscription, |sub, turn| sub.commit_entries(turn, log));
        self.deps.spawn_board.post_spawns(self.topic.id, &self.progress.steps[first_step..]);
        let outcome = outcome.unwrap_or(EventOutcome::Stale);
        // The parent task has ended while the confirmation that its children are published was
        // being written. Clear the pending spawn anyway, because that confirmation is not sent
        // twice.
        if let Some(id) = confirmed.filter(|_| outcome == EventOutcome::Stale) {
            let progress = self.progress_of(subscription);
            match progress.and_then(|progress| progress.tasks().logs.spawn(id).copied()) {
                Some(spawn) if spawn.task == task => self.end_spawn(now, subscription, id),
                // The pending spawn of children now belongs to a retry of the parent task.
                Some(_) => return EventOutcome::Unchanged,
                None => {}
            }
        }
        outcome
    }

    /// Clears a pending spawn of child tasks whose parent has no step log in which to record their
    /// publish.
    pub(super) fn end_spawn(&mut self, now: Tick, subscription: SubscriptionId, id: SpawnId) {
        self.with_id(now, subscription, |sub, turn| sub.step(turn, EngineEvent::SpawnEnded(id)));
    }

    /// Returns whether a step or output record is too old to be committed to its task's log,
    /// because retention may already delete it.
    pub(super) fn is_fenced(&self, kind: LogKind, record: Option<Offset>) -> bool {
        self.logs
            .as_ref()
            .zip(record)
            .is_some_and(|(staging, record)| record < staging.fences[kind as usize])
    }

    pub(super) fn replace_log(
        &mut self,
        now: Tick,
        subscription: SubscriptionId,
        rewrite: Box<LogRewrite>,
        reply: Reply<bool>,
    ) {
        if self.is_fenced(LogKind::Steps, rewrite.first_record()) {
            return drop(reply.send(Err(changed_meanwhile())));
        }
        let outcome = if subscription == SubscriptionId::SIGNALS {
            Some(self.commit_unclaimed(rewrite.task(), |current| rewrite.commit(current)))
        } else {
            let task = rewrite.task();
            self.track_deferrals(subscription, rewrite.deferral_ids().collect());
            let first_step = self.progress.steps.len();
            let event = EngineEvent::LogRewritten(rewrite);
            let outcome = self.with_id(now, subscription, |sub, turn| sub.step(turn, event));
            let board = &self.deps.spawn_board;
            board.post_spawns(self.topic.id, &self.progress.steps[first_step..]);
            let sub = self.subscriptions.get_by_id(subscription);
            let log = sub.and_then(|sub| sub.engine.task_log(task));
            if log.is_some_and(|log| log.counts.open_children() > 0) {
                board.post(self.topic.id, SpawnNews::Rewritten { subscription, task });
            }
            outcome
        };
        self.reply_when_journaled(reply, outcome == Some(EventOutcome::Applied));
    }

    pub(super) fn reply_when_journaled(&mut self, reply: Reply<bool>, has_changed: bool) {
        let done = move |result: Result<_, _>| drop(reply.send(result.map(|_| has_changed)));
        self.progress.waiting.push(JournalWaiter::Settled(Box::new(done), Few::new()));
    }
}
