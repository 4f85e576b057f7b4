//! Checks the step, output and signal entries of a request, and encodes their records. The result
//! is a *draft*, which changes no task until it is committed.

use super::commit::{Delivery, Exclusion, StagedEntries};
use super::producer_ids::new_producer_id;
use super::{Batch, Planned, Request};
use crate::topic::log_entries::of_step;
use crate::topic::reliable::ReliableTopic;
use crate::topic::reliable::history::SettleRequest;
use crate::topic::task_logs::{OutsideEntries, SignalGuard};
use crate::topic::{ClientDisposition, ClientSettlement};
use bytes::Bytes;
use danube_broker_telemetry::Clock;
use danube_core::delivery::task_log::{
    LogDraft, LogKind, LogRefusal, LogVersion, RefusalKind, SpawnId, TASK_LOG_BYTES_MAX,
};
use danube_core::delivery::{NoDraft, Settlement};
use danube_core::{Fault, Offset, SubscriptionId, SubscriptionName, Tick, TopicName};
use danube_wire::proto::stream::{Output, TaskError};
use danube_wire::proto::task::StepEntry;
use danube_wire::task_log::{LogRecord, StoredStep, kind};
use danube_wire::unary::Message;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// Maximum size of the copies of one signal in all subscriptions, in bytes.
const SIGNAL_COPIES_BYTES_MAX: usize = 16 << 20;

/// The new, uncommitted log entries of one task in one subscription.
pub(super) struct Draft {
    pub(super) subscription: SubscriptionId,
    pub(super) log: Box<LogDraft>,
    /// The encoded entries for each [`LogKind`], held here until they are packed into records.
    entries: [Vec<Bytes>; 2],
    /// The index in the batch of the record with these entries, for each `LogKind`.
    pub(super) record_indexes: [Option<u64>; 2],
}

impl Draft {
    fn new(subscription: SubscriptionId, log: LogDraft) -> Draft {
        Draft {
            subscription,
            log: Box::new(log),
            entries: Default::default(),
            record_indexes: [None; 2],
        }
    }

    fn push(&mut self, kind: LogKind, encoded: Bytes) {
        self.entries[kind as usize].push(encoded);
    }

    fn add_step(&mut self, step: &StoredStep) -> Result<(), LogRefusal> {
        let (encoded, bytes) = encode(step);
        let added = if step.is_successor {
            self.log.add_successor(step.entry.index, bytes).map(|()| true)
        } else {
            self.log.add_step(step.entry.index, step.role(), bytes)
        };
        if added.map_err(|refusal| of_step(&step.entry.name, refusal))? {
            if let Some(terms) = step.deferral() {
                self.log.add_deferral(step.spawn_id(), terms);
            }
            step.withdrawn().for_each(|digest| self.log.withdraw_deferral(digest));
            self.push(LogKind::Steps, encoded);
        }
        Ok(())
    }

    fn add_output(&mut self, output: &Output) -> Result<(), LogRefusal> {
        let (encoded, bytes) = encode(output);
        if self.log.add_output(output.index, bytes)? {
            if output.is_workflow {
                self.log.keep_output();
            }
            self.push(LogKind::Output, encoded);
        }
        Ok(())
    }

    /// Adds a child's outcome. If it does not fit in the step log, a `StepLogFull` failure replaces
    /// it, unless that is no smaller.
    fn add_outcome(&mut self, entry: StepEntry) -> Result<(), LogRefusal> {
        let mut step = StoredStep::of(StepEntry { at: Clock::wall().0, ..entry });
        if !self.log.has_room(LogKind::Steps, step.encoded_len() as u32) {
            let failure = without_room(&step);
            if failure.encoded_len() < step.encoded_len() {
                step = failure;
            }
        }
        let (encoded, bytes) = encode(&step);
        self.log.add_outcome(bytes)?;
        self.push(LogKind::Steps, encoded);
        Ok(())
    }
}

/// Returns the failure that stands for an outcome which does not fit into its parent's log.
fn without_room(outcome: &StoredStep) -> StoredStep {
    let StepEntry { task, is_failure, .. } = &outcome.entry;
    let what = if *is_failure { "error" } else { "result" };
    let error = TaskError {
        r#type: RefusalKind::StepLogFull.as_str().to_owned(),
        message: format!(
            "the {what} of child `{task}` would take its parent's step log beyond {} MiB; read it \
             from the child",
            TASK_LOG_BYTES_MAX >> 20
        ),
        traceback: String::new(),
        step: String::new(),
        is_permanent: true,
    };
    let mut failure = outcome.clone();
    failure.entry.value = Vec::new();
    failure.entry.content_type = String::new();
    failure.entry.is_failure = true;
    failure.entry.error = Some(error);
    failure
}

/// Returns an encoded entry and its size.
fn encode(entry: &impl Message) -> (Bytes, u32) {
    let encoded = Bytes::from(entry.encode_to_vec());
    let bytes = u32::try_from(encoded.len()).unwrap_or(u32::MAX);
    (encoded, bytes)
}

impl Batch {
    /// Encodes one task's new entries as records, and adds them to the batch.
    fn add(&mut self, draft: &mut Draft) {
        let task = draft.log.task();
        self.tasks.insert(task);
        self.state_bytes += draft.log.state_bytes();
        for kind in LogKind::ALL {
            let entries = std::mem::take(&mut draft.entries[kind as usize]);
            if entries.is_empty() {
                continue;
            }
            let links = draft.log.links(kind);
            let is_kept = kind == LogKind::Output && draft.log.keeps_output();
            let record = LogRecord::new(task, Clock::wall(), links, entries);
            let record = LogRecord { is_kept, ..record }.encode();
            let records = &mut self.records[kind as usize];
            draft.record_indexes[kind as usize] = Some(records.len() as u64);
            self.record_bytes += record.len();
            records.push(record);
        }
    }
}

impl ReliableTopic {
    /// Returns whether a request has entries for a task that already has entries in `batch`.
    pub(super) fn shares_task(&self, request: &Request, batch: &Batch) -> bool {
        let task = match request {
            Request::Settle(request) => {
                let mut entries = request.settlements.iter().filter(|one| one.is_entry());
                return entries.any(|settlement| batch.tasks.contains(&settlement.first));
            }
            Request::Append { entries, .. } => match entries {
                OutsideEntries::Signal { task, .. }
                | OutsideEntries::Acceptance { task, .. }
                | OutsideEntries::Outcomes { task, .. } => Some(*task),
                OutsideEntries::Spawned { subscription, id, .. } => self
                    .progress_of(*subscription)
                    .and_then(|progress| Some(progress.tasks().logs.spawn(*id)?.task)),
            },
        };
        task.is_some_and(|task| batch.tasks.contains(&task))
    }

    pub(super) fn plan(&mut self, now: Tick, request: Request, batch: &mut Batch) {
        match request {
            Request::Settle(mut request) => {
                if request.settlements.iter().any(ClientSettlement::uses_logs) {
                    request.staged = Some(Box::new(self.plan_settlements(&mut request, batch)));
                }
                batch.requests.push(Planned::Settle(request));
            }
            Request::Append { entries, reply } => match self.plan_outside(now, entries, batch) {
                Ok(mut drafts) => {
                    drafts.iter_mut().for_each(|draft| batch.add(draft));
                    batch.requests.push(Planned::Append { drafts, reply });
                }
                Err(fault) => drop(reply.send(Err(fault))),
            },
        }
    }

    fn plan_settlements(
        &mut self,
        request: &mut SettleRequest,
        batch: &mut Batch,
    ) -> StagedEntries {
        let mut staged = StagedEntries::default();
        let mut drafts = BTreeMap::new();
        let mut entries =
            Vec::from_iter(request.settlements.iter_mut().filter(|one| one.uses_logs()));
        // Sort by task and attempt, the order in which the entries are committed, because spawns
        // must get their sequence numbers in that order.
        entries.sort_by_key(|settlement| Delivery::of(settlement));
        for settlement in entries {
            let delivery = Delivery::of(settlement);
            if staged.excluded.contains_key(&delivery) {
                continue;
            }
            let drafted = self.draft_entry(&request.subscription, settlement, &mut drafts);
            if let Err(exclusion) = drafted {
                drafts.remove(&delivery);
                staged.excluded.insert(delivery, exclusion);
            }
        }
        for (delivery, mut draft) in drafts {
            match self.check_state_room(batch, draft.log.state_bytes()) {
                Ok(()) => {
                    batch.add(&mut draft);
                    staged.drafts.push(draft);
                }
                Err(fault) => _ = staged.excluded.insert(delivery, Exclusion::busy(&fault)),
            }
        }
        staged
    }

    fn check_state_room(&self, batch: &Batch, added_bytes: usize) -> Result<(), Fault> {
        if added_bytes == 0 {
            return Ok(());
        }
        self.check_saved_room(batch.state_bytes, added_bytes)
    }

    /// Adds a settlement's step or output entry, if it has one, to the uncommitted entries of its
    /// delivery.
    fn draft_entry(
        &mut self,
        subscription: &SubscriptionName,
        settlement: &mut ClientSettlement,
        drafts: &mut BTreeMap<Delivery, Draft>,
    ) -> Result<(), Exclusion> {
        let delivery = Delivery::of(settlement);
        match &mut settlement.disposition {
            ClientDisposition::Refuse(refusal) => Err((**refusal).clone().into()),
            ClientDisposition::Settle(Settlement::Park(options), _) if options.is_hold => Ok(()),
            ClientDisposition::Emit(output) => {
                Ok(self.draft_of(subscription, delivery, drafts)?.add_output(output)?)
            }
            ClientDisposition::Record(step) => {
                let draft = self.draft_of(subscription, delivery, drafts)?;
                step.entry.at = Clock::wall().0;
                step.entry.attempt = delivery.attempt.map_or(0, |attempt| attempt.number);
                if step.entry.kind == kind::SPAWN || step.defers() {
                    let id = self.next_spawn_id(step.entry.count);
                    step.producer = id.producer;
                    step.first_sequence = id.first_sequence;
                    step.partitions = TopicName::parse(&step.entry.topic)
                        .map_or(0, |name| self.deps.catalog.view().partitions(&name).len() as u32);
                }
                Ok(draft.add_step(step)?)
            }
            _ => Ok(()),
        }
    }

    fn draft_of<'a>(
        &self,
        subscription: &SubscriptionName,
        delivery: Delivery,
        drafts: &'a mut BTreeMap<Delivery, Draft>,
    ) -> Result<&'a mut Draft, Exclusion> {
        let vacant = match drafts.entry(delivery) {
            Entry::Occupied(draft) => return Ok(draft.into_mut()),
            Entry::Vacant(vacant) => vacant,
        };
        let sub = self.subscriptions.get(subscription).ok_or(Exclusion::Stale)?;
        let author = delivery.attempt.ok_or(NoDraft::NoLease);
        match author.and_then(|author| sub.engine.draft_log(delivery.task, Some(author))) {
            Ok(log) => Ok(vacant.insert(Draft::new(sub.id, log))),
            Err(NoDraft::NoLease) => Err(Exclusion::Refused(LogRefusal::new(
                RefusalKind::Invalid,
                "only a worker can record steps or emit output, because a plain consumer has no \
                 lease",
            ))),
            Err(_) => Err(Exclusion::Stale),
        }
    }

    /// Reserves sequence numbers for `children`. Each actor uses a new producer id, so that it need
    /// not know the numbers that the topic's previous actor has used.
    pub(super) fn next_spawn_id(&mut self, children: u32) -> SpawnId {
        let epoch = u64::from(self.topic.epoch.0);
        let first = || SpawnId { producer: new_producer_id(epoch), first_sequence: 1 };
        let next = self.staging().next_spawn.get_or_insert_with(first);
        let id = *next;
        next.first_sequence += u64::from(children);
        id
    }

    fn plan_outside(
        &mut self,
        now: Tick,
        entries: OutsideEntries,
        batch: &Batch,
    ) -> Result<Vec<Draft>, Fault> {
        match entries {
            OutsideEntries::Signal { subscription, task, mut signal, guard } => {
                // The task may have been published since the actor last read the end of the log.
                self.on_tail(now);
                signal.entry.at = Clock::wall().0;
                let drafts = self.plan_signal(subscription.as_ref(), task, &signal, guard)?;
                let added_bytes = drafts.iter().map(|draft| draft.log.state_bytes()).sum();
                self.check_state_room(batch, added_bytes)?;
                Ok(drafts)
            }
            OutsideEntries::Acceptance { subscription, task, signal } => {
                Ok(Vec::from_iter(self.plan_acceptance(subscription, task, *signal)?))
            }
            OutsideEntries::Spawned { subscription, id, entry } => {
                Ok(Vec::from_iter(self.plan_spawned(now, subscription, id, *entry)))
            }
            OutsideEntries::Outcomes { subscription, task, known, entries } => {
                Ok(Vec::from_iter(self.plan_outcomes(subscription, task, known, entries)?))
            }
        }
    }

    fn plan_signal(
        &mut self,
        only: Option<&SubscriptionName>,
        task: Offset,
        signal: &StoredStep,
        guard: SignalGuard,
    ) -> Result<Vec<Draft>, Fault> {
        let id = format!("{}@{task}", self.topic.name);
        if self.tail <= task {
            return Err(Fault::not_found(format!("task `{id}` does not exist")));
        }
        let mut drafts = Vec::new();
        match only {
            Some(name) if self.subscriptions.get(name).is_none() => {
                return Err(self.topic.no_subscription(name));
            }
            None if self.receivers().next().is_none() => {
                let log = self.draft_unclaimed(task);
                drafts.extend(log.map(|log| Draft::new(SubscriptionId::SIGNALS, log)));
            }
            _ => {
                let chosen =
                    self.receivers().filter(|sub| only.is_none_or(|name| sub.name == *name));
                drafts.extend(chosen.filter_map(|sub| {
                    Some(Draft::new(sub.id, sub.engine.draft_log(task, None).ok()?))
                }));
            }
        }
        self.apply_guard(guard, &signal.entry, &mut drafts)?;
        let (encoded, bytes) = encode(signal);
        if drafts.len().saturating_mul(encoded.len()) > SIGNAL_COPIES_BYTES_MAX {
            return Err(Fault::invalid(format!(
                "the signal has {bytes} bytes for each of {} subscriptions, and at most {} MiB are \
                 allowed together; name a subscription, or send a smaller value",
                drafts.len(),
                SIGNAL_COPIES_BYTES_MAX >> 20
            )));
        }
        for draft in &mut drafts {
            draft.log.track_signals();
            let added = draft.log.add_signal(&signal.entry.name, &signal.entry.principal, bytes);
            added.map_err(|refusal| Fault::precondition(format!("`{id}`: {}", refusal.message)))?;
            draft.push(LogKind::Steps, encoded.clone());
        }
        Ok(drafts)
    }

    fn plan_acceptance(
        &self,
        subscription: SubscriptionId,
        task: Offset,
        mut signal: StoredStep,
    ) -> Result<Option<Draft>, Fault> {
        let Some(sub) = self.subscriptions.get_by_id(subscription) else { return Ok(None) };
        if sub.engine.hold(task).is_none_or(|hold| hold.reason.as_bytes() != signal.entry.value) {
            return Ok(None);
        }
        let Ok(log) = sub.engine.draft_log(task, None) else { return Ok(None) };
        let mut draft = Draft::new(subscription, log);
        signal.entry.at = Clock::wall().0;
        let (encoded, bytes) = encode(&signal);
        draft.log.add_acceptance(&signal.entry.principal, bytes).map_err(|refusal| {
            Fault::precondition(format!("`{}@{task}`: {}", self.topic.name, refusal.message))
        })?;
        draft.push(LogKind::Steps, encoded);
        Ok(Some(draft))
    }

    /// Begins appending the outcomes of children to a task's step log. Returns `None` if the task
    /// has ended.
    fn draft_outcomes(
        &self,
        subscription: SubscriptionId,
        task: Offset,
    ) -> Result<Option<Draft>, Fault> {
        let Some(sub) = self.subscriptions.get_by_id(subscription) else { return Ok(None) };
        match sub.engine.draft_log(task, None) {
            // Make the caller retry, because a task that is being dead-lettered may still run
            // again: the dead letter's write may fail, and the failure policy may then change.
            Err(NoDraft::DeadLettering) => Err(Fault::retry("the task is being dead-lettered")),
            log => Ok(log.ok().map(|log| Draft::new(subscription, log))),
        }
    }

    fn plan_spawned(
        &mut self,
        now: Tick,
        subscription: SubscriptionId,
        id: SpawnId,
        entry: StepEntry,
    ) -> Option<Draft> {
        let progress = self.progress_of(subscription);
        let spawn = *progress?.tasks().logs.spawn(id)?;
        let sub = self.subscriptions.get_by_id(subscription)?;
        let Some(log) = sub.engine.draft_confirmation(&spawn) else {
            self.end_spawn(now, subscription, id);
            return None;
        };
        let mut draft = Draft::new(subscription, log);
        let entry = StepEntry { at: Clock::wall().0, index: spawn.index, ..entry };
        let (encoded, bytes) = encode(&StoredStep::of(entry));
        draft.log.add_spawned(id, spawn.index, bytes);
        draft.push(LogKind::Steps, encoded);
        Some(draft)
    }

    fn plan_outcomes(
        &self,
        subscription: SubscriptionId,
        task: Offset,
        known: LogVersion,
        entries: Vec<StepEntry>,
    ) -> Result<Option<Draft>, Fault> {
        let draft = self.draft_outcomes(subscription, task)?;
        let Some(mut draft) = draft.filter(|draft| draft.log.version() == known) else {
            return Ok(None);
        };
        for entry in entries {
            draft.add_outcome(entry).map_err(|refusal| Fault::invalid(refusal.message))?;
        }
        Ok(Some(draft))
    }
}
