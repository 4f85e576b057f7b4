//! Tracks the leases of a worker's running tasks. A lease is the time for which the broker reserves
//! a task for one worker.
//!
//! A worker keeps its leases across reconnects, unlike an ordinary consumer: they are tracked per
//! topic, and each command is retried on the topic's current delivery queue. A lease counts as lost
//! only when the broker reports it lost.

use super::dispatcher::{Admission, Intake};
use super::message::Message;
use super::ranges::{DeliveryRanges, Range, first_common};
use super::settle;
use super::slots::PlaceId;
use super::stream_consumer::DeliveryQueue;
use crate::error::Error;
use crate::task_error::TaskError;
use danube_core::Reason;
use danube_wire::proto::stream::{
    EmitOutput, Extension, Left, Nack, Output, Park, RecordStep, Refusal, Report, Settle, Settled,
    Step, TaskResult,
};
use danube_wire::stream::{Delivered, Deliveries};
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;

/// Delay before a worker resends a task command, such as an ack or a lease extension, that the
/// broker did not accept.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The leases that one worker holds on its running tasks, by topic.
pub(crate) struct WorkerLeases {
    topics: Mutex<HashMap<Arc<str>, TopicLeases>>,
    pub(crate) intake: Intake,
    start: Box<dyn Fn(TaskLease, Admission) + Send + Sync>,
}

#[derive(Default)]
struct TopicLeases {
    queue: Weak<DeliveryQueue>,
    /// The leases that the worker holds on this topic, by message offset. Removing an entry drops
    /// its `watch` sender, which tells the running task that its lease is lost.
    held: BTreeMap<u64, (Range, watch::Sender<()>)>,
    lease_ms: u64,
}

/// The lease on one task delivered to a worker.
#[derive(Debug)]
pub(crate) struct TaskLease {
    pub(crate) message: Message,
    pub(crate) is_last_attempt: bool,
    length: Duration,
    held: watch::Receiver<()>,
    leases: Arc<WorkerLeases>,
}

/// A command that a worker sends to the broker about one task. The task's offset and attempt number
/// are added when the command is sent.
pub(crate) enum TaskCommand {
    Ack,
    AckWithResult(TaskResult),
    Nack(TaskError),
    Extend,
    /// Puts the lease on standby, where a crash of the worker costs the task no attempt, or takes
    /// it off standby.
    SetStandby(bool),
    Report(Report),
    Park(Park),
    Emit(Output),
    Record(Box<Entries>),
}

/// Steps that are stored atomically with each other, and with an ack if there is one.
pub(crate) struct Entries {
    pub(crate) steps: Vec<Step>,
    /// An upper bound of the encoded size of `steps`.
    pub(crate) len: usize,
    pub(crate) acks: bool,
    pub(crate) result: Option<TaskResult>,
}

impl TaskCommand {
    fn uses_logs(&self) -> bool {
        match self {
            TaskCommand::Emit(_) | TaskCommand::Record(_) => true,
            TaskCommand::Park(park) => park.wait.is_some(),
            _ => false,
        }
    }
}

impl WorkerLeases {
    /// Creates an empty set of leases. `start` is called for each delivery and must not block.
    pub(crate) fn new(
        intake: Intake,
        start: impl Fn(TaskLease, Admission) + Send + Sync + 'static,
    ) -> Arc<WorkerLeases> {
        Arc::new(WorkerLeases { topics: Mutex::default(), intake, start: Box::new(start) })
    }

    /// Records that a topic's tasks now arrive through `queue`. After a reconnect, also tells the
    /// broker which leases this worker still holds and extends them, so that running tasks
    /// continue.
    pub(super) fn joined(&self, queue: &Arc<DeliveryQueue>) {
        let mut topics = self.topics.lock();
        let is_rejoin = topics.contains_key(queue.topic());
        let topic = topics.entry(Arc::clone(queue.topic())).or_default();
        topic.queue = Arc::downgrade(queue);
        let held = topic
            .held
            .values()
            .map(|(range, _)| Extension { range: Some(*range), by_ms: topic.lease_ms });
        let held: Vec<_> = held.collect();
        drop(topics);
        if is_rejoin {
            drop(queue.send_now(DeliveryRanges::default(), |settle| {
                settle.extensions.extend(held);
                settle.holds_no_other = true;
            }));
        }
    }

    pub(super) fn delivered(
        self: &Arc<WorkerLeases>,
        queue: &Arc<DeliveryQueue>,
        place: PlaceId,
        deliveries: Deliveries,
    ) {
        let Deliveries { epoch, lease_ms, messages, .. } = deliveries;
        for Delivered { offset, attempt, terms, record } in messages {
            let message = Message {
                queue: Arc::clone(queue),
                epoch,
                is_leased: lease_ms > 0,
                offset: offset.0,
                attempt,
                record,
            };
            let (held_tx, held) = watch::channel(());
            if let Some(topic) = self.topics.lock().get_mut(queue.topic()) {
                topic.lease_ms = lease_ms;
                topic.held.insert(offset.0, (message.range(), held_tx));
            }
            let lease = TaskLease {
                message,
                is_last_attempt: terms.is_last_attempt || lease_ms == 0,
                length: Duration::from_millis(lease_ms),
                held,
                leases: Arc::clone(self),
            };
            (self.start)(lease, self.intake.deliver(place, terms.runs_alone));
        }
    }

    pub(super) fn settled(&self, topic: &str, settled: &Settled) {
        if !settled.has_left {
            settled.stale.iter().for_each(|stale| self.lose(topic, stale));
        }
    }

    pub(super) fn left(&self, left: &Left) {
        if left.why() == Refusal::NotFound {
            self.topics.lock().remove(left.topic.as_str());
        }
    }

    /// Marks every lease as lost, which cancels the running tasks.
    pub(crate) fn lose_all(&self) {
        self.topics.lock().clear();
    }

    fn lose(&self, topic: &str, lost: &Range) {
        if let Some(topic) = self.topics.lock().get_mut(topic) {
            let offsets = lost.first..lost.first.saturating_add(lost.count.into());
            topic
                .held
                .extract_if(offsets, |_, (range, _)| first_common(range, lost).is_some())
                .for_each(drop);
        }
    }
}

impl fmt::Debug for WorkerLeases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leases").finish_non_exhaustive()
    }
}

impl TaskLease {
    pub(crate) fn is_lost(&self) -> bool {
        self.held.has_changed().is_err()
    }

    pub(crate) async fn lost(&self) {
        // No value is ever sent, so this returns only when the sender is dropped.
        let _ = self.held.clone().changed().await;
    }

    /// Keeps the task's lease alive by extending it whenever a third of its duration has elapsed.
    /// Returns once the lease is lost.
    pub(crate) async fn keep_alive(&self) {
        let mut remaining = self.length;
        while self.message.is_leased
            && tokio::time::timeout((remaining / 3).max(RETRY_INTERVAL / 10), self.lost())
                .await
                .is_err()
        {
            remaining = self.send(&TaskCommand::Extend).await.ok().flatten().unwrap_or(remaining);
        }
        self.lost().await;
    }

    /// Gives an unstarted task back to the broker, without counting the attempt. If the request is
    /// lost, the broker learns of the release when the worker next joins the topic.
    pub(crate) fn release(&self) {
        if self.message.is_leased && !self.is_lost() {
            self.end();
            drop(self.queue().map(|queue| queue.extend(self.message.range(), Duration::ZERO)));
        }
    }

    fn queue(&self) -> Option<Arc<DeliveryQueue>> {
        self.leases.topics.lock().get(self.message.topic()).and_then(|topic| topic.queue.upgrade())
    }

    /// Removes this task's lease from the worker's local records after the task has ended. Nothing
    /// is sent to the broker.
    pub(crate) fn end(&self) {
        self.leases.lose(self.message.topic(), &self.message.range());
    }

    /// Sends a command and retries until the broker accepts it. Returns the new lease duration if
    /// the broker reports one.
    ///
    /// # Errors
    /// Fails if the lease is lost, or if the broker repeatedly rejects a checkpoint or a park
    /// command, or if it refuses the command's steps or output.
    pub(crate) async fn send(&self, command: &TaskCommand) -> Result<Option<Duration>, Error> {
        // Retry a few rejections: the topic may have just stopped, or the rejection may concern
        // another task whose command was sent in the same request.
        let mut refusals_left = if matches!(command, TaskCommand::Report(_) | TaskCommand::Park(_))
        {
            3
        } else {
            u64::MAX
        };
        if !self.message.is_leased && command.uses_logs() {
            return Err(self.refused("Unsupported", "its topic stores nothing; use a task_queue"));
        }
        if !self.message.is_leased {
            return Ok(None);
        }
        loop {
            if self.is_lost() {
                let topic = self.message.topic().to_owned();
                let offset = self.message.offset;
                return Err(Error::LeaseLost {
                    topic,
                    offset,
                    why: "it was cancelled or parked, or its lease expired",
                });
            }
            if let Some(queue) = self.queue() {
                match self.send_once(&queue, command).await {
                    Err(error) if error.reason_code() == Reason::JournalBehind => {}
                    Err(Error::NotSettled { .. }) if refusals_left > 0 => refusals_left -= 1,
                    Err(Error::LeaseLost { .. }) => {}
                    // Retry if the broker was busy. Also retry a command without steps or output:
                    // it failed only because another command for the same task in that request was
                    // refused.
                    Err(Error::StepRefused { source, .. })
                        if source.kind() == "Busy" || !command.uses_logs() => {}
                    result => return result,
                }
            }
            let _ = tokio::time::timeout(RETRY_INTERVAL, self.lost()).await;
        }
    }

    /// Returns a permanent refusal of this task's steps or output.
    pub(crate) fn refused(&self, kind: &str, why: &str) -> Error {
        let task = format!("{}@{}", self.message.topic(), self.message.offset);
        Error::StepRefused { task, source: TaskError::new(kind, why).permanent() }
    }

    async fn send_once(
        &self,
        queue: &DeliveryQueue,
        command: &TaskCommand,
    ) -> Result<Option<Duration>, Error> {
        let delivery = self.message.range();
        let deliveries = DeliveryRanges::one(delivery);
        let range = Some(delivery);
        let ticket = match command {
            TaskCommand::Emit(output) => {
                let emit = EmitOutput { range, output: Some(output.clone()) };
                let chunks = output.chunks.iter().map(|chunk| chunk.len() + 4);
                let len = output.part.len() + chunks.sum::<usize>();
                queue.send_task_data(deliveries, len, |settle| settle.emits.push(emit)).await
            }
            TaskCommand::Record(entries) => {
                let add = |settle: &mut Settle| {
                    let record = |step: &Step| RecordStep { range, step: Some(step.clone()) };
                    settle.records.extend(entries.steps.iter().map(record));
                    settle.acks.extend(entries.acks.then_some(delivery));
                    settle
                        .results
                        .extend(entries.result.clone().map(|result| (delivery.first, result)));
                };
                let result_len = entries.result.as_ref().map_or(0, |result| result.payload.len());
                queue.send_task_data(deliveries, entries.len + result_len, add).await
            }
            TaskCommand::Ack => queue.ack(deliveries),
            TaskCommand::Extend => queue.extend(delivery, self.length),
            TaskCommand::SetStandby(true) => {
                queue.send_now(deliveries, |settle| settle.standbys.push(delivery))
            }
            TaskCommand::SetStandby(false) => {
                queue.send_now(deliveries, |settle| settle.starts.push(delivery))
            }
            TaskCommand::AckWithResult(result) => {
                let add = |settle: &mut Settle| {
                    settle.acks.push(delivery);
                    settle.results.insert(delivery.first, result.clone());
                };
                let len = result.payload.len() + result.content_type.len();
                queue.send_task_data(deliveries, len, add).await
            }
            TaskCommand::Nack(error) => {
                let add = |settle: &mut Settle| {
                    settle.nacks.push(Nack {
                        range,
                        delay_ms: error.delay_ms(),
                        reason: error.message().to_owned(),
                    });
                    settle.has_exact_delays |= error.delay_ms() > 0;
                    settle.errors.insert(delivery.first, (*error.0).clone());
                };
                let len = error.kind().len() + 2 * error.message().len() + error.traceback().len();
                queue.send_task_data(deliveries, len, add).await
            }
            TaskCommand::Report(report) => {
                let add =
                    |settle: &mut Settle| settle.reports.push(Report { range, ..report.clone() });
                queue
                    .send_task_data(
                        deliveries,
                        report.checkpoint().len() + report.status().len(),
                        add,
                    )
                    .await
            }
            TaskCommand::Park(park) => {
                let add = |settle: &mut Settle| settle.parks.push(Park { range, ..park.clone() });
                queue
                    .send_task_data(deliveries, park.reason.len() + park.default_answer.len(), add)
                    .await
            }
        };
        settle::Extension(ticket).await
    }
}
