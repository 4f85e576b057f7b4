//! The requests with which clients and the broker append to the step logs of a queue's tasks, and
//! the write of a record to a queue's steps or output topic.

use super::message::{Reply, TopicMessage};
use super::publish::append_fault;
use super::settlement::{ClientDisposition, ClientSettlement};
use super::tasks::TaskCall;
use super::{TopicDeps, TopicHandle, log_entries};
use crate::serving_thread::submit_appends;
use crate::task_logs::{LogReader, PAGE_BYTES_MAX};
use bytes::Bytes;
use danube_broker_access::shares::Holder;
use danube_broker_node::storage::wait_until_uploaded;
use danube_broker_telemetry::Clock;
use danube_catalog::Companion;
use danube_core::delivery::Settlement;
use danube_core::delivery::task_log::{
    DeferralId, EntryRole, LogHead, LogKind, LogRewrite, LogVersion, OutputCopy, PendingSpawn,
    RecordLinks, SpawnId, StepWait, WaitId,
};
use danube_core::intent::Persistence;
use danube_core::{Fault, Offset, SubscriptionId, SubscriptionName, TopicId, WallMs};
use danube_store::{PendingAppends, WritePurpose};
use danube_wire::proto::task::StepEntry;
use danube_wire::task_log::{LogRecord, StoredStep, kind, tag};
use danube_wire::unary::Message;
use futures::future::BoxFuture;
use tokio::sync::oneshot;

/// The tag of the signal with which an operator accepts a change to a workflow's code, for a task
/// that the change has put on hold.
const ACCEPTANCE_TAG: &str = "accept";
/// The name of the signal that accepts a code change. A library that ignores the tag must not
/// mistake it for an application's signal.
const ACCEPTANCE_NAME: &str = "x-danube-accept";

/// Step log entries that come from a client or the broker, and not from the task's worker.
pub(crate) enum OutsideEntries {
    Signal {
        subscription: Option<SubscriptionName>,
        task: Offset,
        signal: Box<StoredStep>,
        guard: SignalGuard,
    },
    /// An operator's acceptance of a code change that has put the task on hold. It is appended only
    /// if the task is still on hold for the reason given in `signal`.
    Acceptance {
        subscription: SubscriptionId,
        task: Offset,
        signal: Box<StoredStep>,
    },
    Spawned {
        subscription: SubscriptionId,
        id: SpawnId,
        entry: Box<StepEntry>,
    },
    Outcomes {
        subscription: SubscriptionId,
        task: Offset,
        known: LogVersion,
        entries: Vec<StepEntry>,
    },
}

/// What must still be true of a task when its actor appends a signal.
#[derive(Clone, Copy)]
pub(crate) enum SignalGuard {
    None,
    /// The task is in this wait, and waits for the signal.
    Wait(WaitId),
    /// The log has as many signals as when its question was found open, and that has not timed out.
    OpenQuestion {
        signals: u32,
        until: Option<WallMs>,
    },
}

/// Identifies child or deferred tasks that are still to be published, but are no longer listed in
/// the step log of any unfinished task.
#[derive(Clone, Copy)]
pub(crate) enum OrphanId {
    Spawn(SpawnId),
    Deferral(DeferralId),
}

/// A request to the topic's actor about a task's step log or output. The reply says whether
/// anything has changed, and is sent once the change is journaled.
pub(crate) enum LogCall {
    Append {
        entries: OutsideEntries,
        reply: Reply<bool>,
    },
    Replace {
        subscription: SubscriptionId,
        rewrite: Box<LogRewrite>,
        reply: Reply<bool>,
    },
    ReplaceOutput {
        subscription: SubscriptionId,
        copy: Box<OutputCopy>,
        reply: Reply<bool>,
    },
    Fence {
        kind: LogKind,
        from: Offset,
        reply: Reply<bool>,
    },
    AwaitEvents {
        reply: Reply<bool>,
    },
    MoveSpawn {
        subscription: SubscriptionId,
        id: OrphanId,
        from: Offset,
        to: Offset,
        reply: Reply<bool>,
    },
    EndCancellations {
        subscription: SubscriptionId,
        tasks: Vec<Offset>,
        reply: Reply<bool>,
    },
    RefuseSpawns {
        subscription: Option<SubscriptionId>,
        for_ms: u64,
        reply: Reply<bool>,
    },
}

impl LogCall {
    pub(super) fn fail(self, fault: Fault) {
        let (LogCall::Append { reply, .. }
        | LogCall::Replace { reply, .. }
        | LogCall::ReplaceOutput { reply, .. }
        | LogCall::Fence { reply, .. }
        | LogCall::AwaitEvents { reply }
        | LogCall::MoveSpawn { reply, .. }
        | LogCall::EndCancellations { reply, .. }
        | LogCall::RefuseSpawns { reply, .. }) = self;
        let _ = reply.send(Err(fault));
    }
}

/// Returns the topic in which a queue keeps the logs of one kind.
pub(crate) fn companion_of(kind: LogKind) -> Companion {
    match kind {
        LogKind::Steps => Companion::Steps,
        LogKind::Output => Companion::Output,
    }
}

impl TopicDeps {
    /// Returns the steps or output topic of `queue`, if this broker serves it now. The broker must
    /// also serve the history topic, which records where a finished task's logs are.
    pub(super) fn local_log_topic(
        &self,
        queue: TopicId,
        kind: LogKind,
    ) -> Result<TopicHandle, Fault> {
        let route = self.route()?;
        route.local_topic(&Companion::History.topic(queue))?;
        route.local_topic(&companion_of(kind).topic(queue))
    }

    /// Like [`local_log_topic`](Self::local_log_topic), but creates the requested topic and the
    /// history topic, or brings them to this broker, if necessary.
    pub(super) async fn open_log_topic(
        &self,
        queue: TopicId,
        kind: LogKind,
    ) -> Result<TopicHandle, Fault> {
        if let Ok(topic) = self.local_log_topic(queue, kind) {
            return Ok(topic);
        }
        let route = self.route()?;
        route.open_companion(queue, companion_of(kind)).await?;
        route.open_companion(queue, Companion::History).await?;
        self.local_log_topic(queue, kind)
    }
}

/// Returns the wait condition of a settlement that parks a task until its children have outcomes.
fn outcome_wait(settlement: &mut ClientSettlement) -> Option<&mut StepWait> {
    let ClientDisposition::Settle(Settlement::Park(options), _) = &mut settlement.disposition
    else {
        return None;
    };
    options.wait.as_mut().filter(|wait| wait.outcomes > 0)
}

pub(super) fn waits_for_outcomes(settlements: &mut [ClientSettlement]) -> bool {
    settlements.iter_mut().any(|settlement| outcome_wait(settlement).is_some())
}

impl TopicHandle {
    /// Lets the principal `by` accept the code change that has put a task on hold. Returns false if
    /// the task is not on hold for `reason`.
    ///
    /// # Errors
    /// `Precondition` if the task's log is full.
    pub async fn accept_change(
        &self,
        subscription: SubscriptionId,
        task: Offset,
        reason: &str,
        by: &str,
    ) -> Result<bool, Fault> {
        let entry = StepEntry {
            name: ACCEPTANCE_NAME.to_owned(),
            tag: ACCEPTANCE_TAG.to_owned(),
            value: reason.into(),
            content_type: "text/plain; charset=utf-8".to_owned(),
            principal: by.to_owned(),
            ..StepEntry::default()
        };
        let signal = Box::new(log_entries::signal(entry, false)?);
        self.append_outside(OutsideEntries::Acceptance { subscription, task, signal }).await
    }

    /// Records that the child tasks of a pending spawn are published, and appends `spawned` to the
    /// parent's step log unless the parent has ended. It is idempotent.
    pub async fn confirm_spawn(
        &self,
        subscription: SubscriptionId,
        id: SpawnId,
        spawned: StepEntry,
    ) -> Result<(), Fault> {
        let entry = Box::new(StepEntry { kind: kind::SPAWNED.to_owned(), ..spawned });
        self.append_outside(OutsideEntries::Spawned { subscription, id, entry }).await.map(drop)
    }

    /// Appends the outcomes of children. Returns false, and appends none, if the task has ended or
    /// its log no longer has the version `known`.
    pub async fn append_outcomes(
        &self,
        subscription: SubscriptionId,
        task: Offset,
        known: LogVersion,
        mut outcomes: Vec<StepEntry>,
    ) -> Result<bool, Fault> {
        outcomes.iter_mut().for_each(|entry| kind::OUTCOME.clone_into(&mut entry.kind));
        let entries = OutsideEntries::Outcomes { subscription, task, known, entries: outcomes };
        self.append_outside(entries).await
    }

    pub(super) async fn append_outside(&self, entries: OutsideEntries) -> Result<bool, Fault> {
        self.call_logs(|reply| LogCall::Append { entries, reply }).await
    }

    async fn call_logs(&self, make: impl FnOnce(Reply<bool>) -> LogCall) -> Result<bool, Fault> {
        self.call(|reply| TopicMessage::Tasks(Box::new(TaskCall::Logs(make(reply))))).await
    }

    /// Visits the entries of the step log of an unfinished task, which ends at `head`.
    pub(super) async fn visit_step_log(
        &self,
        head: LogHead,
        mut visit: impl FnMut(&StoredStep),
    ) -> Result<(), Fault> {
        let topic = self.0.deps.open_log_topic(self.0.topic.id, LogKind::Steps).await?;
        let Some(log) = &topic.0.log else { return Ok(()) };
        let budget = self.namespace_budget();
        let mut reader = LogReader::new(log, Some(&budget));
        let mut after = 0;
        while after < head.len {
            let page = reader.page::<StoredStep>(head, after).await?;
            let Some(last) = page.entries.last().filter(|_| !page.has_gap) else {
                return Err(Fault::retry("the task's step log cannot be read; try again"));
            };
            after = last.position;
            page.entries.iter().for_each(|paged| visit(&paged.entry));
        }
        Ok(())
    }

    /// Replaces a task's step log with these entries. Returns false, and changes nothing, if the
    /// task has ended or its log does not end at `expected`.
    pub async fn replace_steps(
        &self,
        subscription: SubscriptionId,
        task: Offset,
        expected: Option<LogHead>,
        mut entries: Vec<StoredStep>,
    ) -> Result<bool, Fault> {
        self.renew_deferred(task, &mut entries).await?;
        let target = self.0.deps.open_log_topic(self.0.topic.id, LogKind::Steps).await?;
        let mut rewrite = Box::new(LogRewrite::new(task, expected));
        rewrite.track_signals();
        target.write_steps(&mut rewrite, entries).await?;
        self.commit_steps(subscription, rewrite).await
    }

    /// Switches a task to the step log whose records are written and added to `rewrite`.
    pub(crate) async fn commit_steps(
        &self,
        subscription: SubscriptionId,
        rewrite: Box<LogRewrite>,
    ) -> Result<bool, Fault> {
        self.call_logs(|reply| LogCall::Replace { subscription, rewrite, reply }).await
    }

    /// Writes a whole step log to this internal topic, and adds its records to `rewrite`. Returns
    /// the offset of the last record, if there are any entries.
    pub(crate) fn write_steps<'a>(
        &'a self,
        rewrite: &'a mut LogRewrite,
        entries: Vec<StoredStep>,
    ) -> BoxFuture<'a, Result<Option<Offset>, Fault>> {
        Box::pin(async move {
            let task = rewrite.task();
            let mut last = None;
            let mut entries = entries.into_iter().peekable();
            while entries.peek().is_some() {
                let links = rewrite.links();
                let mut record = LogRecord::new(task, Clock::wall(), links, Vec::new());
                let mut roles = Vec::new();
                let mut deferring = Vec::new();
                let mut withdrawn = Vec::new();
                let mut bytes = 0;
                while let Some(mut step) = entries.next_if(|_| bytes < PAGE_BYTES_MAX as usize / 2)
                {
                    step.entry.position = 0;
                    let encoded = Bytes::from(step.encode_to_vec());
                    bytes += encoded.len();
                    if let Some(terms) = step.deferral() {
                        let position = links.first + roles.len() as u32;
                        deferring.push((step.spawn_id(), terms, step.entry.clone(), position));
                    }
                    for digest in step.withdrawn() {
                        deferring.retain(|(_, terms, ..)| terms.digest != digest);
                        withdrawn.push(digest);
                    }
                    roles.push((step.role(), encoded.len() as u32));
                    record.entries.push(encoded);
                }
                let offset = self.write_copied_record(record).await?;
                rewrite.add_record(offset, &roles);
                withdrawn.into_iter().for_each(|digest| rewrite.withdraw_deferral(digest));
                for (id, terms, entry, position) in deferring {
                    rewrite.add_deferral(
                        id,
                        terms,
                        entry.index,
                        position,
                        tag::is_from_retry(&entry),
                    );
                }
                last = Some(offset);
            }
            Ok(last)
        })
    }

    /// Copies `entry`, whose child tasks are still to be published, to its own record at the end of
    /// the steps topic. Returns false if the pending spawn has changed, or is in the step log of an
    /// unfinished task.
    pub(crate) async fn copy_spawn(
        &self,
        subscription: SubscriptionId,
        id: OrphanId,
        spawn: PendingSpawn,
        entry: &StoredStep,
    ) -> Result<bool, Fault> {
        let target = self.0.deps.open_log_topic(self.0.topic.id, LogKind::Steps).await?;
        let links = RecordLinks { first: spawn.position, ..RecordLinks::after(None) };
        let entries = vec![Bytes::from(entry.encode_to_vec())];
        let record = LogRecord::new(spawn.task, Clock::wall(), links, entries);
        let to = target.write_copied_record(record).await?;
        let from = spawn.record;
        self.call_logs(|reply| LogCall::MoveSpawn { subscription, id, from, to, reply }).await
    }

    /// Switches a task's output to its `copy`. Returns false if the task has ended, or has emitted
    /// more since the copy.
    pub(crate) async fn replace_output(
        &self,
        subscription: SubscriptionId,
        copy: Box<OutputCopy>,
    ) -> Result<bool, Fault> {
        self.call_logs(|reply| LogCall::ReplaceOutput { subscription, copy, reply }).await
    }

    /// Writes a record to this internal topic of a queue. Like a step, it is accepted above the
    /// disk's watermark.
    pub(crate) async fn write_copied_record(&self, record: LogRecord) -> Result<Offset, Fault> {
        let (reply, response) = oneshot::channel();
        let done = move |result| drop(reply.send(result));
        self.append_staged(LogKind::Steps, &[record.encode()], done);
        self.await_response(async { Ok(()) }, response).await
    }

    /// Notes that the cancellations of `tasks` have reached the queues of their children.
    pub async fn end_cancellations(
        &self,
        subscription: SubscriptionId,
        tasks: Vec<Offset>,
    ) -> Result<(), Fault> {
        let call = |reply| LogCall::EndCancellations { subscription, tasks, reply };
        self.call_logs(call).await.map(drop)
    }

    /// Makes the actor refuse to spawn child tasks for `for_ms`, with `Busy`, in one subscription
    /// or in all. This replaces any earlier such period. Returns once the spawns that it has
    /// accepted are journaled.
    pub(crate) async fn refuse_spawns(
        &self,
        subscription: Option<SubscriptionId>,
        for_ms: u64,
    ) -> Result<(), Fault> {
        self.call_logs(|reply| LogCall::RefuseSpawns { subscription, for_ms, reply })
            .await
            .map(drop)
    }

    /// Waits until a failover would keep what this queue has journaled. Only `wal_shipped` has to
    /// wait: the higher persistence levels confirm no write before that point, and `wal` does not
    /// fail over.
    ///
    /// # Errors
    /// `Retry` if the upload takes too long.
    pub async fn wait_until_shipped(&self) -> Result<(), Fault> {
        let deps = &self.0.deps;
        if self.0.topic.persistence() != Persistence::WalShipped || deps.storage.is_local() {
            return Ok(());
        }
        wait_until_uploaded(&deps.store).await
    }

    /// Keeps the topic's actor from adding records below offset `from` to any task's log, so that
    /// they can be deleted. Returns once the actor's earlier commits are journaled.
    pub(crate) async fn fence_logs(&self, kind: LogKind, from: Offset) -> Result<(), Fault> {
        self.call_logs(|reply| LogCall::Fence { kind, from, reply }).await.map(drop)
    }

    /// Returns once the history has the events that the topic's actor has made so far.
    pub(crate) async fn await_events(&self) -> Result<(), Fault> {
        self.call_logs(|reply| LogCall::AwaitEvents { reply }).await.map(drop)
    }

    /// Writes records to this steps or output topic, and passes the offset of the first to `done`.
    /// They become durable with the queue's progress that refers to them.
    pub(super) fn append_staged(
        &self,
        kind: LogKind,
        records: &[Bytes],
        done: impl FnOnce(Result<Offset, Fault>) + Send + 'static,
    ) {
        let deps = &self.0.deps;
        let Some(log) = &self.0.log else {
            let why = format!("topic `{}` does not store messages", self.0.topic.name);
            return done(Err(Fault::precondition(why)));
        };
        let count = records.len();
        let len: usize = records.iter().map(Bytes::len).sum();
        // Like task results, steps are accepted above the disk usage watermark, because they let
        // their tasks finish.
        let admitted = deps.storage.check(self.0.topic.persistence()).and_then(|()| match kind {
            LogKind::Steps => deps.storage.space().admit_copy(len as u64),
            LogKind::Output => deps.storage.space().admit_publish(len as u64),
        });
        let token = match admitted.and_then(|()| self.write_token()) {
            Ok(token) => token,
            Err(fault) => return done(Err(fault)),
        };
        let handle = self.clone();
        let began = deps.clock.elapsed();
        let mut appends = PendingAppends::default();
        let log = log.clone().writing_for(WritePurpose::Draining);
        log.append_staged(records, &mut appends, move |result| {
            done(match result {
                Ok(appended) => {
                    let first = appended.first;
                    handle.on_copies_appended(Ok(appended), count, len, began).map(|()| first)
                }
                Err(error) => Err(append_fault(&handle.0.topic, &error)),
            });
            drop(token);
        });
        submit_appends(appends);
    }

    /// For each settlement that parks a task to wait for its children, fills in how many child
    /// outcomes the worker has seen. This can run outside the actor, because step log entries keep
    /// their positions while the task is leased.
    pub(super) async fn count_seen_outcomes(
        &self,
        subscription: &SubscriptionName,
        settlements: &mut [ClientSettlement],
    ) -> Result<(), Fault> {
        let view = self.0.deps.catalog.view();
        let record =
            view.topic(&self.0.topic.name).and_then(|topic| topic.subscriptions.get(subscription));
        let Some((queue, record)) = self.0.log.as_ref().zip(record) else { return Ok(()) };
        for settlement in settlements {
            let task = settlement.first;
            let Some(wait) = outcome_wait(settlement) else { continue };
            let stored = queue.read_subscription(record.id, record.start, |progress| {
                progress.tasks().logs.get(task)
            });
            let Some(stored) = stored.filter(|log| log.counts.outcomes > 0) else { continue };
            let unseen = match stored.heads().steps {
                Some(head) if wait.seen < head.len => self.count_outcomes(head, wait.seen).await?,
                _ => 0,
            };
            wait.outcomes_seen = stored.counts.outcomes.saturating_sub(unseen);
        }
        Ok(())
    }

    async fn count_outcomes(&self, head: LogHead, mut after: u32) -> Result<u32, Fault> {
        let topic = self.0.deps.open_log_topic(self.0.topic.id, LogKind::Steps).await?;
        let Some(log) = &topic.0.log else { return Ok(0) };
        let holder = Holder::Namespace(self.0.topic.name.namespace());
        let budget = self.0.deps.access.shares().read_budget(holder);
        let mut reader = LogReader::new(log, Some(&budget));
        let mut count = 0;
        loop {
            let page = reader.page::<StoredStep>(head, after).await?;
            let Some(last) = page.entries.last() else { return Ok(count) };
            after = last.position;
            let roles = page.entries.iter().map(|paged| paged.entry.role());
            count += roles.filter(|role| *role == EntryRole::Outcome).count() as u32;
        }
    }
}
