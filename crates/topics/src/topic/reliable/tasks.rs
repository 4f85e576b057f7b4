//! Task queue operations that span all subscriptions of a reliable topic: cancellation, inspection,
//! and the limit on saved task state.

use super::super::dispatch::Dispatch;
use super::super::kept_memory::{dedup_bytes, delayed_bytes, name_bytes, progress_bytes};
use super::super::message::Reply;
use super::super::settlement::{ClientDisposition, ClientSettlement, JournalWaiter};
use super::super::tasks::{InspectedTask, TaskCall, TaskInspection, TaskSelector};
use super::ReliableTopic;
use super::saved_limit::{check_saved_bytes, check_value_bytes};
use super::subscription::ReliableSubscription;
use super::watchers::WakeOn;
use crate::Few;
use crate::topic::{FeatureMark, OperatorCommand};
use crate::wall_time;
use danube_catalog::Tombstones;
use danube_core::delivery::records::{HOLD_BYTES, SavedTaskState};
use danube_core::delivery::task_log::{LOG_STATE_BYTES, WaitId};
use danube_core::delivery::{Extension, MissingOffsets, Settlement, TaskPhase};
use danube_core::task::{CHECKPOINT_LEN_MAX, TaskId, TaskState};
use danube_core::{ConsumerId, Fault, Offset, SubscriptionId, SubscriptionName, Tick};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

/// Maximum number of revoked-delivery counts kept until a cancelling call collects them.
pub(super) const INTERRUPTED_MAX: usize = 1_024;
/// A task count this high is wrong: it includes offsets that a failover has skipped. The log
/// forgets such a gap when its messages are deleted, and an earlier release did not record the gap
/// in the subscription.
const IMPLAUSIBLE_COUNT: u64 = 1 << 30;

impl ReliableTopic {
    /// Journals newly set task feature flags and applies them to all subscriptions. Later
    /// subscriptions inherit them.
    pub(super) fn record_new_marks(&mut self, now: Tick) {
        for mark in FeatureMark::ALL {
            if self.signals.has(mark) && !std::mem::replace(&mut self.marks[mark as usize], true) {
                self.progress.steps.push(mark.record());
                self.sync_log_retention();
                self.with_each(now, ReliableSubscription::apply_queue_policy);
            }
        }
    }

    pub(super) fn on_tombstones(&mut self, now: Tick, cancelled: &Tombstones) {
        // The cancellation may refer to a task that was published a moment ago.
        self.on_tail(now);
        if cancelled.since(&self.cancelled).next().is_some() {
            self.watchers.wake_all();
        }
        self.cancelled = cancelled.clone();
        let mut counts = std::mem::take(&mut self.interrupted);
        self.with_each(now, |sub, turn| {
            sub.cancel(turn, cancelled, |root, count| {
                counts.extend((count > 0).then(|| (Arc::clone(root), count)))
            });
        });
        counts.drain(..counts.len().saturating_sub(INTERRUPTED_MAX));
        self.interrupted = counts;
    }

    /// Cancels the tasks in memory that descend from `ancestors`, which were cancelled on other
    /// topics. Tasks that are read from the log later are checked against the catalog.
    pub(super) fn cancel_descendants(&mut self, now: Tick, ancestors: &[Arc<str>]) {
        self.watchers.wake_all();
        for ancestor in ancestors {
            let mut count = 0;
            self.with_each(now, |sub, turn| count += sub.cancel_tree(turn, ancestor));
            self.interrupted.extend((count > 0).then(|| (Arc::clone(ancestor), count)));
        }
        self.interrupted.drain(..self.interrupted.len().saturating_sub(INTERRUPTED_MAX));
    }

    /// Returns where the topic's last purge ended.
    pub(super) fn purged_to(&self) -> Offset {
        self.log.subscription(SubscriptionId::PURGED, Offset(0)).cursor()
    }

    pub(super) fn missing_offsets(&self) -> MissingOffsets {
        let view = self.deps.catalog.view();
        let name = &self.topic.name;
        let waiting_from = view.topic(name).map(|record| view.unsubscribed_start(name, record));
        MissingOffsets {
            log_start: self.log.bounds().start,
            purged_to: self.purged_to(),
            unsubscribed_from: waiting_from.unwrap_or(Offset(0)),
            gaps: crate::scan::lossy_gaps(&self.log),
        }
    }

    pub(super) fn on_task_call(
        &mut self,
        now: Tick,
        call: TaskCall,
        name: &dyn Fn(ConsumerId) -> String,
    ) {
        let time = wall_time::time();
        self.with_each(now, |sub, _| sub.engine.set_time(now, &time));
        self.on_tail(now);
        self.on_drained(now);
        match call {
            TaskCall::Pull { subscription, call } if self.has_subscription(&subscription) => {
                if let Err(fault) = self.progress.check_in_sync(&self.topic, &self.log) {
                    return drop(call.reply.send(Err(fault)));
                }
                if let Err(fault) = self.deps.check_token(call.token.as_ref()) {
                    return drop(call.reply.send(Err(fault)));
                }
                let holder = call.holder.as_ref();
                let account =
                    holder.map(|holder| self.deps.delivery_account(&self.topic.name, Some(holder)));
                let deps = Arc::clone(&self.deps);
                self.with_subscription(now, &subscription, |sub, turn| {
                    if !sub.has_had_pulls() {
                        sub.time_if_queue(&deps, turn.topic, true);
                    }
                    if let Some(account) = &account {
                        sub.memory.transfer_to(account, call.token.as_ref());
                    }
                    sub.add_pull(turn, call);
                });
            }
            TaskCall::Pull { subscription, call } => {
                drop(call.reply.send(Err(self.topic.no_subscription(&subscription))))
            }
            TaskCall::CancelDescendants(ancestors) => self.cancel_descendants(now, &ancestors),
            TaskCall::Workers(call) => self.on_worker_call(now, call),
            TaskCall::Logs(call) => self.on_log_call(now, call),
            TaskCall::Interrupted { root, reply } => {
                let matching = self.interrupted.iter().filter(|(tree, _)| **tree == root);
                let _ = reply.send(Ok(matching.map(|(_, count)| count).sum()));
                self.interrupted.retain(|(tree, _)| **tree != root);
            }
            TaskCall::Barrier { reply } => {
                self.progress.waiting.push(JournalWaiter::CursorMoved(reply))
            }
            TaskCall::Change { subscription, settlement, wait, reply } => {
                self.change_task(now, subscription, &settlement, wait, reply)
            }
            TaskCall::Count { subscription, call } if self.has_subscription(&subscription) => {
                self.with_subscription(now, &subscription, |sub, _| sub.count(now, call));
            }
            TaskCall::Count { subscription, call } => {
                drop(call.reply.send(Err(self.topic.no_subscription(&subscription))))
            }
            TaskCall::Inspect { selector, reply } => {
                match &selector {
                    TaskSelector::Watch(tasks, call) => self.watchers.add(tasks, WakeOn::End, call),
                    TaskSelector::Follow(tasks, call) => {
                        self.watchers.add(tasks, WakeOn::EndOrEntry, call)
                    }
                    _ => {}
                }
                let inspection = self.inspect_tasks(now, &selector, name);
                // The caller reads the history next, and must find what these states imply.
                let offsets: BTreeSet<_> =
                    inspection.tasks.iter().map(|task| task.offset).collect();
                self.history.when_durable(
                    |offset| offsets.contains(&offset),
                    || drop(reply.send(Ok(inspection))),
                );
            }
        }
    }

    fn change_task(
        &mut self,
        now: Tick,
        only: Option<SubscriptionName>,
        settlement: &ClientSettlement,
        wait: Option<WaitId>,
        reply: Reply<Vec<SubscriptionName>>,
    ) {
        if settlement.uses_logs() {
            let why = "only a task's worker can append to its logs, or wait for them";
            return drop(reply.send(Err(Fault::invalid(why))));
        }
        let mut names = only.map_or_else(
            || self.subscriptions.by_name().map(|sub| sub.name.clone()).collect(),
            |name| vec![name],
        );
        if let Some(wait) = wait
            && let Err(fault) = self.keep_in_wait(&mut names, settlement.first, wait)
        {
            return drop(reply.send(Err(fault)));
        }
        if let Err(fault) = names
            .iter()
            .try_for_each(|name| self.check_saved(name, std::slice::from_ref(settlement)))
        {
            return drop(reply.send(Err(fault)));
        }
        names.retain(|name| {
            let note_bytes = self.note_bytes_elsewhere(name, std::slice::from_ref(settlement));
            self.with_subscription(now, name, |sub, turn| {
                sub.settle_noted(turn, settlement, note_bytes)
            })
            .is_some_and(|outcome| outcome.stale.is_empty())
        });
        if settlement.disposition.command() == Some(&OperatorCommand::Unblock) && !names.is_empty()
        {
            // Otherwise the task's last event would remain its failure.
            self.history.begin_recording_acks(&self.deps, &self.topic);
        }
        let done = move |result: Result<_, _>| drop(reply.send(result.map(|_| names)));
        self.progress.waiting.push(JournalWaiter::Settled(Box::new(done), Few::new()));
    }

    fn inspect_tasks(
        &self,
        now: Tick,
        selector: &TaskSelector,
        name: &dyn Fn(ConsumerId) -> String,
    ) -> TaskInspection {
        let mut inspection =
            TaskInspection { consumers: self.connected(), ..TaskInspection::default() };
        let missing = self.missing_offsets();
        for sub in self.subscriptions.by_name() {
            let ReliableSubscription { name: subscription, engine, start, .. } = sub;
            // Count the holder of a pulled lease as a consumer: a fully busy worker stops pulling,
            // but will pull again.
            let mut leases = engine.progress().tasks().leases.values();
            if inspection.consumers == 0 && leases.any(|lease| lease.consumer == ConsumerId::PULL) {
                inspection.consumers = 1;
            }
            inspection.backlog += engine.progress().backlog(self.tail);
            let offsets: BTreeSet<Offset> = match selector {
                TaskSelector::Latest { states, len_max } => states
                    .iter()
                    .flat_map(|state| {
                        engine.latest_in(
                            *state,
                            engine.first_covered(*start),
                            &missing.gaps,
                            *len_max,
                        )
                    })
                    .collect(),
                TaskSelector::At(offsets)
                | TaskSelector::Watch(offsets, _)
                | TaskSelector::Follow(offsets, _) => offsets.iter().copied().collect(),
                TaskSelector::Unfinished(len_max) => engine.unfinished(*len_max).collect(),
                TaskSelector::Scan(scan) => {
                    BTreeSet::from_iter(inspection.note_scan(engine.scan_tasks(now, *start, scan)))
                }
            };
            inspection.tasks.extend(offsets.into_iter().map(|offset| {
                let status = engine.true_status(now, offset, *start, &missing);
                let worker = if let TaskPhase::Running { consumer, .. } = status.phase {
                    let puller = sub.puller(consumer, offset);
                    Some(puller.map_or_else(|| name(consumer), ToString::to_string))
                } else {
                    None
                };
                let handover = self.pending_handover(sub, offset);
                InspectedTask {
                    offset,
                    subscription: Some(subscription.clone()),
                    status,
                    worker,
                    handover,
                }
            }));
        }
        if self.subscriptions.all().is_empty() {
            let first_waiting = missing.log_start.max(missing.unsubscribed_from);
            inspection.backlog = self.log.count_in(first_waiting..self.tail);
            let offsets = match selector {
                TaskSelector::Latest { states, len_max }
                    if states.contains(&TaskState::Cancelled) =>
                {
                    let roots = self
                        .cancelled
                        .since(&Tombstones::default())
                        .filter_map(|tombstone| tombstone.root.parse::<TaskId>().ok());
                    let own =
                        roots.filter(|id| id.topic == self.topic.name && id.offset < self.tail);
                    BTreeSet::from_iter(own.map(|id| id.offset))
                        .into_iter()
                        .rev()
                        .take(*len_max)
                        .collect()
                }
                TaskSelector::Latest { .. } => Vec::new(),
                TaskSelector::Scan(scan) => {
                    inspection.note_scan(scan.without_subscription(&missing))
                }
                TaskSelector::At(offsets)
                | TaskSelector::Watch(offsets, _)
                | TaskSelector::Follow(offsets, _) => offsets.clone(),
                TaskSelector::Unfinished(len_max) => {
                    let gaps = self.log.gaps();
                    let skip_gaps = |offset| {
                        gaps.iter().fold(
                            offset,
                            |at: Offset, gap| if gap.contains(&at) { gap.end } else { at },
                        )
                    };
                    let first = skip_gaps(first_waiting);
                    std::iter::successors(Some(first), |offset| Some(skip_gaps(offset.next())))
                        .take_while(|offset| *offset < self.tail)
                        .take(*len_max)
                        .collect()
                }
            };
            let without_subscription = |offset: Offset| {
                let mut status = missing.unsubscribed_status(offset);
                if let Some(staging) = &self.logs {
                    staging.add_unclaimed(offset, &mut status);
                }
                InspectedTask { offset, subscription: None, status, worker: None, handover: None }
            };
            inspection.tasks.extend(offsets.into_iter().map(without_subscription));
        }
        inspection.tasks.retain(|task| !inspection.unscanned.contains(&task.offset));
        if let TaskSelector::Latest { states, len_max } = selector {
            let listed = inspection.tasks.len();
            inspection.total = if self.subscriptions.all().is_empty() {
                (listed < *len_max).then_some(listed as u64)
            } else {
                self.count_in(states, &missing.gaps)
            };
        }
        inspection
    }

    /// Counts the tasks in `states` over all subscriptions, unless the count is implausible.
    fn count_in(&self, states: &[TaskState], gaps: &[Range<Offset>]) -> Option<u64> {
        let mut total = 0;
        for sub in self.subscriptions.by_name() {
            for state in states {
                let count = sub.engine.count_in(*state, sub.engine.first_covered(sub.start), gaps);
                if count >= IMPLAUSIBLE_COUNT {
                    return None;
                }
                total += count;
            }
        }
        Some(total)
    }

    /// Rejects settlements that would exceed the limits on saved task state. Replacing a checkpoint
    /// with one that is no larger, or resuming with a short answer, is always allowed, because that
    /// is how clients free space.
    pub(super) fn check_saved(
        &self,
        subscription: &SubscriptionName,
        settlements: &[ClientSettlement],
    ) -> Result<(), Fault> {
        let topic = &self.topic.name;
        let mut added_bytes = 0;
        let mut added_value_bytes = 0;
        for settlement in settlements {
            let (bytes, status_text) = match &settlement.disposition {
                ClientDisposition::Settle(Settlement::Extend(Extension::Heartbeat(report)), _) => {
                    (report.checkpoint.as_deref(), report.status.as_deref())
                }
                ClientDisposition::Settle(Settlement::Park(options), _) => {
                    (Some(&*options.default), Some(&*options.reason))
                }
                ClientDisposition::Command {
                    command: OperatorCommand::Resume { answer }, ..
                } => (Some(&**answer), None),
                _ => continue,
            };
            self.check_answer(subscription, settlement)?;
            let len = bytes.map_or(0, <[u8]>::len);
            if len > CHECKPOINT_LEN_MAX {
                return Err(Fault::invalid(format!(
                    "topic `{topic}`: a checkpoint or answer has {len} bytes, and at most \
                     {CHECKPOINT_LEN_MAX} are allowed; store it elsewhere and pass a \
                     reference"
                )));
            }
            let sub = self
                .subscriptions
                .get(subscription)
                .ok_or_else(|| self.topic.no_subscription(subscription))?;
            if len > 0 {
                let is_checkpoint = matches!(
                    settlement.disposition,
                    ClientDisposition::Settle(Settlement::Extend(_), _)
                );
                sub.check_deliverable(&self.topic, settlement.first, len, is_checkpoint)?;
            }
            let empty = SavedTaskState::default().bytes();
            let growth = match (
                &settlement.disposition,
                sub.engine.progress().tasks().saved.get(&settlement.first),
            ) {
                (ClientDisposition::Settle(Settlement::Extend(Extension::Heartbeat(_)), _), _)
                    if bytes.is_none() && status_text.is_none() =>
                {
                    0
                }
                (
                    ClientDisposition::Settle(Settlement::Extend(Extension::Heartbeat(_)), _),
                    Some(before),
                ) => len.saturating_sub(before.checkpoint.len()),
                (ClientDisposition::Command { command: OperatorCommand::Resume { .. }, .. }, _) => {
                    len.saturating_sub(empty)
                }
                (ClientDisposition::Settle(Settlement::Park(options), _), saved)
                    if options.wait.is_some() =>
                {
                    let has_log = sub.engine.task_log(settlement.first).is_some();
                    let hold_bytes = if options.is_hold { HOLD_BYTES } else { 0 };
                    let replaced = sub.engine.hold(settlement.first);
                    let freed = replaced.map_or(0, |hold| HOLD_BYTES + hold.reason.len());
                    (options.reason.len() + hold_bytes).saturating_sub(freed)
                        + if saved.is_some() { 0 } else { empty }
                        + if has_log { 0 } else { LOG_STATE_BYTES }
                }
                _ => empty + len + status_text.map_or(0, str::len),
            };
            added_bytes += growth;
            // A task that parks for a signal or for its children stores no default answer, unlike
            // one that parks for a person's response.
            if len > 0 && !settlement.uses_logs() {
                added_value_bytes += growth;
            }
        }
        if added_value_bytes > 0 {
            let subscriptions = self.subscriptions.all().iter();
            let used = subscriptions.map(|sub| sub.engine.progress().tasks().saved.value_bytes());
            check_value_bytes(topic, used.sum::<usize>() + added_value_bytes)?;
        }
        if added_bytes > 0 { self.check_saved_room(0, added_bytes) } else { Ok(()) }
    }

    /// Charges the topic's in-memory state to its namespace's memory limit. `read_bytes` is the
    /// memory for the messages that the subscriptions have read.
    pub(super) fn count_state(&self, read_bytes: u64) {
        if let Some(memory) = &self.deps.dedup_memory
            && self.signals.has(FeatureMark::Reorders)
        {
            let subscriptions = self.subscriptions.all().iter();
            let bytes = subscriptions.map(|sub| dedup_bytes(sub.engine.progress())).sum();
            memory.report(&self.deps.catalog.view(), self.topic.id, &self.topic.name, bytes);
        }
        let Some(kept) = &self.deps.kept else { return };
        let may_delay = self.signals.has(FeatureMark::Reorders);
        let mut bytes = self.logs.as_ref().map_or(0, |staging| staging.unclaimed_bytes()) as u64;
        bytes += self.log.producer_bytes() as u64 + name_bytes(&self.log) + read_bytes;
        for sub in self.subscriptions.all() {
            let progress = sub.engine.progress();
            bytes += progress_bytes(progress);
            if may_delay {
                bytes += delayed_bytes(progress.backlog(self.tail));
            }
        }
        kept.state.report(&self.deps.catalog.view(), self.topic.id, &self.topic.name, bytes);
    }

    /// Reserves `added_bytes` of saved task state, or fails if that exceeds a limit.
    /// `admitted_bytes` is the size of earlier additions that were accepted but are not applied
    /// yet.
    pub(super) fn check_saved_room(
        &self,
        admitted_bytes: usize,
        added_bytes: usize,
    ) -> Result<(), Fault> {
        let subscriptions = self.subscriptions.all().iter();
        let saved_bytes = subscriptions.map(|sub| sub.engine.progress().tasks().limited_bytes());
        let unclaimed_bytes = self.logs.as_ref().map_or(0, |staging| staging.unclaimed_bytes());
        let used_bytes = saved_bytes.sum::<usize>() + unclaimed_bytes + admitted_bytes;
        check_saved_bytes(&self.topic.name, used_bytes + added_bytes)?;
        self.deps.reserve_state(&self.topic, added_bytes)
    }
}
