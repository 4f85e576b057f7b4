//! Workers: run a handler for each task and extend the task's lease while it runs.
//!
//! Invariant: a handler runs only as long as its lease is held. Reconnects and broker restarts do
//! not interrupt it.

use super::log_writer::LogWriter;
use super::passed_on;
use super::result::TaskResult;
use super::steps::{ParentEnd, Step, StepLog};
use crate::message::millis;
use crate::names::qualified;
use crate::reader::PayloadReader;
use crate::stream::consumer::{Admission, Intake, TaskCommand, TaskLease, WorkerLeases};
use crate::task_error::TaskError;
use crate::{Client, Consumer, ConsumerBuilder, Error, FaultKind, Message, MessageId, NewMessage};
use bytes::Bytes;
use danube_core::Offset;
use danube_core::task::{
    CHECKPOINT_LEN_MAX, LARGE_VALUE_LEN_MAX, REPLY_FROM, RESULT_LEN_MAX, answer, attribute, lineage,
};
use danube_core::text::truncate;
use danube_wire::proto::stream as proto;
use danube_wire::record::header;
use futures::FutureExt;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::error::Error as StdError;
use std::ops::Deref;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::RwLock;
use tracing::Instrument;

/// How long an unresponsive broker can delay a task that waits to run alone in this process.
const CONFIRMATION_TIME: Duration = Duration::from_secs(10);
/// How long a closing worker waits for its brokers after the grace period.
const CLOSE_TIME: Duration = Duration::from_secs(5);

/// The error that a task handler returns.
type Failure = Box<dyn StdError + Send + Sync>;

/// The result of a task handler that did not fail.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The task is complete, with the result from [`Task::set_result`] if there is one.
    Done,
    /// The task is complete. If it is a request, the caller receives this payload as the reply.
    /// Otherwise it is stored as the result, of the type `application/octet-stream`.
    Reply(Bytes),
    /// The task is suspended until it is resumed, for example after a human approval. The handler
    /// then runs again, and can read its last checkpoint and the [answer](Message::answer) that the
    /// task was resumed with.
    Park(Park),
}

/// Describes why and for how long a task is suspended. See [`Outcome::Park`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Park(proto::Park);

impl Park {
    /// Suspends the task until it is resumed. `reason` is shown to the user who can resume it.
    pub fn new(reason: impl Into<String>) -> Park {
        Park(proto::Park {
            reason: truncate(&reason.into(), CHECKPOINT_LEN_MAX).into_owned(),
            ..proto::Park::default()
        })
    }

    /// Like [`new`](Self::new), but the broker accepts only yes or no as the answer, and as the
    /// default of [`at_most`](Self::at_most). Read it with [`Message::approved`].
    pub fn yes_or_no(question: impl Into<String>) -> Park {
        Park(proto::Park { yes_or_no: true, ..Park::new(question).0 })
    }

    /// Suspends the task until its step log has a signal after the first [`seen`](StepLog::seen)
    /// entries, which may be at once. The task gets no answer. To wait for particular signals, use
    /// [`for_signals`](Self::for_signals).
    pub fn for_steps(reason: impl Into<String>, seen: u32) -> Park {
        let wait = Some(proto::StepWait { seen, outcomes: 0 });
        Park(proto::Park { wait, ..Park::new(reason).0 })
    }

    /// Like [`for_steps`](Self::for_steps), and tells the broker the names of the awaited signals,
    /// by which [listings](crate::TaskFilter::signal) find the task. About 1,000 bytes of them fit.
    pub fn for_signals(names: &[&str], seen: u32) -> Park {
        Park::for_steps(super::steps::signals_reason(names), seen)
    }

    /// Like [`for_steps`](Self::for_steps), but the task also resumes once `outcomes` more of its
    /// child tasks have finished.
    pub fn for_children(reason: impl Into<String>, seen: u32, outcomes: u32) -> Park {
        let wait = Some(proto::StepWait { seen, outcomes });
        Park(proto::Park { wait, ..Park::new(reason).0 })
    }

    /// Sets a timeout for the suspension. If the task has not been resumed after `limit`, it
    /// resumes automatically with `default` as its answer. For a wait on the step log, `default`
    /// must be empty.
    #[must_use]
    pub fn at_most(self, limit: Duration, default: impl Into<Vec<u8>>) -> Park {
        Park(proto::Park {
            timeout_ms: millis(limit).max(1),
            default_answer: default.into(),
            ..self.0
        })
    }
}

/// A task that a worker is running. Dereferences to its [`Message`].
#[derive(Debug, Clone)]
pub struct Task {
    lease: Arc<TaskLease>,
    client: Client,
    state: Arc<TaskState>,
}

/// What the clones of a [`Task`] share.
#[derive(Debug)]
struct TaskState {
    subscription: Arc<str>,
    reader: Arc<PayloadReader>,
    result: Mutex<Option<TaskResult>>,
    writer: tokio::sync::Mutex<LogWriter>,
}

impl Deref for Task {
    type Target = Message;

    fn deref(&self) -> &Message {
        &self.lease.message
    }
}

impl Task {
    /// Returns the task id, such as `/default/jobs@17`.
    pub fn id(&self) -> String {
        format!("{}@{}", self.topic(), self.offset())
    }

    /// Returns the [name](crate::TaskName) under which the task was started.
    pub fn task_name(&self) -> Option<&str> {
        self.attribute(header::TASK_NAME)
    }

    /// Decodes the payload with its schema and the worker's
    /// [reader version](ConsumerBuilder::reader_version), or as JSON if it has no schema.
    ///
    /// # Errors
    /// Returns [`Error::Payload`], or the error from fetching a schema.
    pub async fn value<T: DeserializeOwned>(&self) -> Result<T, Error> {
        let writer = self.state.reader.schema_of(self).await?;
        self.state.reader.decode(self, writer.as_deref()).await
    }

    /// Returns whether the task will not be retried if this attempt fails. That is always true in a
    /// request-reply call.
    pub fn is_last_attempt(&self) -> bool {
        self.lease.is_last_attempt || self.caller().is_some()
    }

    /// Returns the reply topic and the correlation id, if the task is a request to which this
    /// subscription replies.
    fn caller(&self) -> Option<(&str, &str)> {
        let topic = self.attribute(attribute::REPLY_TO)?;
        let is_own =
            self.attribute(REPLY_FROM).is_none_or(|name| name == &*self.state.subscription);
        self.attribute(attribute::CORRELATION_ID).filter(|_| is_own).map(|id| (topic, id))
    }

    /// Reports the task's progress, and optionally saves a checkpoint of up to 64 KiB that the next
    /// attempt can read. Returns once the broker has stored the report with the topic's configured
    /// durability.
    ///
    /// # Errors
    /// Returns [`Error::LeaseLost`], or the reason why the checkpoint was not saved.
    pub async fn progress(
        &self,
        status: impl Into<String>,
        checkpoint: Option<Vec<u8>>,
    ) -> Result<(), Error> {
        if let Some(len) = checkpoint.as_ref().map(Vec::len).filter(|len| *len > CHECKPOINT_LEN_MAX)
        {
            let reason = format!("it has {len} bytes; at most {CHECKPOINT_LEN_MAX} are allowed");
            return Err(Error::refused(
                FaultKind::Invalid,
                &format!("checkpoint of `{}`", self.id()),
                reason,
            ));
        }
        let status = Some(truncate(&status.into(), CHECKPOINT_LEN_MAX).into_owned());
        let report = proto::Report { range: None, checkpoint, status };
        self.lease.send(&TaskCommand::Report(report)).await.map(drop)
    }

    /// Sets the result that is stored when the handler returns [`Outcome::Done`]. A result above
    /// 1 MiB is not stored: the task is not retried, and [`Client::result`] returns the error
    /// `ResultTooLarge`. The result of a request is sent as its reply instead.
    ///
    /// The result of a workflow's child [may be large](TaskResult::allow_large) by default.
    pub fn set_result(&self, result: TaskResult) {
        *self.state.result.lock() = Some(result);
    }

    /// Reads the task's step log as it was at this delivery or later. If it was empty then, this
    /// makes no call, and [`StepLog::now_ms`] is 0.
    ///
    /// # Errors
    /// See [`Client::steps`].
    pub async fn steps(&self) -> Result<StepLog, Error> {
        if self.attribute(attribute::STEPS).is_none()
            && !self.state.writer.lock().await.has_recorded
        {
            return Ok(StepLog::default());
        }
        let log = self.client.read_steps(self.id(), &self.state.subscription).await?;
        // Track unconsumed signals only for named or continued tasks. Any other handler may act on
        // its signals without recording that it took them.
        if self.task_name().is_some() || self.attribute(header::FIRST_TASK).is_some() {
            self.state.writer.lock().await.signals.read(&log);
        }
        Ok(log)
    }

    /// Appends `step` to the task's step log, and returns once it is as durable as the task.
    /// `index` is the number of steps [recorded before](StepLog::next_index), in all attempts. An
    /// index that the log already has is confirmed without a write.
    ///
    /// # Errors
    /// Returns [`Error::LeaseLost`] or [`Error::StepRefused`].
    pub async fn record(&self, index: u32, step: Step) -> Result<(), Error> {
        self.state.writer.lock().await.record(&self.lease, index, step).await
    }

    /// Like [`record`](Self::record), but the step is stored atomically with the task's ack, and
    /// not at all if the handler fails or parks. With a [spawn](Step::spawn), that is an atomic ack
    /// and publish. If the broker refuses the step, the task fails for good.
    ///
    /// # Errors
    /// Returns [`Error::StepRefused`] if these steps exceed 2 MiB together.
    pub async fn record_with_ack(&self, index: u32, step: Step) -> Result<(), Error> {
        self.state.writer.lock().await.record_with_ack(&self.lease, index, step)
    }

    /// Appends `chunks`, of at most 256 KiB as JSON, to the named `part` of the task's output, and
    /// returns once they are stored. The first call for a part in each delivery replaces that
    /// part's earlier content. Each call writes one record, so pass all chunks that are ready.
    ///
    /// # Errors
    /// Returns [`Error::LeaseLost`], [`Error::StepRefused`] or [`Error::Payload`].
    pub async fn emit<T: Serialize>(&self, part: &str, chunks: &[T]) -> Result<(), Error> {
        let encode = |chunk: &T| {
            serde_json::to_string(chunk).map_err(|error| Error::Payload {
                of: "a task's output".to_owned(),
                doing: "written",
                why: error.to_string(),
            })
        };
        let chunks = chunks.iter().map(encode).collect::<Result<_, _>>()?;
        self.state.writer.lock().await.emit(&self.lease, part, chunks).await
    }

    /// Returns a key for this task's side effects, such as a payment. It is the same in every
    /// attempt and after a retry or a replay, and differs between any two tasks.
    ///
    /// # Errors
    /// Fails if the broker has sent no valid seed for the keys.
    pub fn idempotency_key(&self) -> Result<String, Error> {
        let message = &self.lease.message;
        let Some(seed) = message.queue.key_seed else {
            let why = "the broker has sent no valid seed for idempotency keys";
            return Err(Error::refused(
                FaultKind::Unsupported,
                &format!("task `{}`", self.id()),
                why,
            ));
        };
        Ok(seed.key_of_record(Offset(message.offset), &message.record))
    }

    /// Returns how the parent of a [deferred](Step::defer) task has ended, or `None` for any other.
    pub fn parent_end(&self) -> Option<ParentEnd<'_>> {
        let task = self.attribute(attribute::DEFERRED_BY)?;
        Some(ParentEnd { task, state: self.attribute(attribute::PARENT_END)? })
    }

    /// Submits a child task in the same task tree. Cancelling the tree, this task or one of its
    /// ancestors cancels it too.
    ///
    /// If `message` was given all of this task's [attributes](Message::attributes), the child does
    /// not inherit its checkpoint, answer, reply address, delay or expiry.
    ///
    /// # Errors
    /// See [`Client::submit`].
    pub async fn submit(&self, topic: &str, mut message: NewMessage) -> Result<MessageId, Error> {
        passed_on::remove_own(message.attributes_mut(), self.attributes());
        let root = self.attribute(attribute::ROOT).map_or_else(|| self.id(), str::to_owned);
        let above = self.attribute(attribute::ANCESTORS).or(self.attribute(attribute::PARENT));
        let ancestors = lineage::of_child(&self.id(), above.unwrap_or_default());
        let has_ancestors = ancestors != root;
        let child = message.root(root).attribute(attribute::PARENT, self.id());
        if has_ancestors {
            let listed = child.clone().attribute(attribute::ANCESTORS, ancestors);
            match self.client.submit(topic, listed).await {
                // The list of ancestors may have made the message too large, so retry without it. A
                // cancellation also finds the child by its parent.
                Err(Error::Refused { kind: FaultKind::Invalid, .. }) => {}
                submitted => return submitted,
            }
        }
        self.client.submit(topic, child).await
    }

    /// Returns whether the task was cancelled or its lease was lost. The worker then drops the
    /// handler's future, so only background work that the handler has spawned needs to check this.
    pub fn is_cancelled(&self) -> bool {
        self.lease.is_lost()
    }

    /// Waits until the task is cancelled or its lease is lost.
    pub async fn cancelled(&self) {
        self.lease.lost().await;
    }

    /// Reports a handler's result to the broker, and publishes the reply if the task is a
    /// request-reply call. A failed request is acked rather than redelivered, because the
    /// requesting client decides whether to retry.
    async fn finish(&self, outcome: Result<Outcome, TaskError>) -> Result<(), Error> {
        let result = self.state.result.lock().take();
        let has_succeeded = outcome.is_ok();
        let allow_large = self.attribute(attribute::ALLOW_LARGE_RESULT) == Some("true");
        let mut writer = self.state.writer.lock().await;
        let continues = has_succeeded && writer.continues();
        // A task that continues as a new task sends no reply. The last task of the chain does.
        let caller = self.caller().filter(|_| !continues);
        let ends = match &outcome {
            Ok(Outcome::Park(_)) => false,
            Ok(_) => !continues,
            Err(error) => error.is_permanent() || self.is_last_attempt(),
        };
        if ends {
            writer.signals.warn();
        }
        let command = match (outcome, caller) {
            (Ok(Outcome::Park(Park(park))), _)
                if park.default_answer.len() > CHECKPOINT_LEN_MAX =>
            {
                let why =
                    too_large("default answer", park.default_answer.len(), CHECKPOINT_LEN_MAX);
                TaskCommand::Nack(TaskError::new("Error", why))
            }
            // Reject an invalid default answer here, because the broker would also refuse the
            // commands of other tasks in the same request.
            (Ok(Outcome::Park(Park(park))), _)
                if park.yes_or_no && answer::parse_default(&park.default_answer).is_err() =>
            {
                let why = "the default answer to a yes-or-no question must be `yes` or `no`";
                TaskCommand::Nack(TaskError::new("Error", why))
            }
            (Ok(Outcome::Park(Park(park))), _) => {
                match self.lease.send(&TaskCommand::Park(park)).await {
                    Ok(_) => return Ok(()),
                    Err(error) => TaskCommand::Nack(TaskError::from_handler(&error)),
                }
            }
            (Err(error), None) => TaskCommand::Nack(error),
            (Ok(Outcome::Reply(payload)), None) => store(TaskResult::bytes(payload), allow_large),
            (Ok(Outcome::Done), None) => {
                result.map_or(TaskCommand::Ack, |result| store(result, allow_large))
            }
            (outcome, Some((topic, id))) => {
                let reply = match (outcome, result) {
                    (Ok(Outcome::Reply(payload)), _) => NewMessage::new(payload),
                    (Ok(_), Some(result)) => NewMessage::new(result.payload())
                        .attribute("content-type", result.content_type()),
                    (Ok(_), None) => NewMessage::default(),
                    (Err(error), _) => {
                        NewMessage::default().attribute(attribute::ERROR, error.message())
                    }
                };
                if let Err(error) = self.reply(topic, id, reply).await {
                    tracing::warn!(
                        %error,
                        task = self.id(),
                        "failed to publish the reply; the task will not be retried"
                    );
                }
                TaskCommand::Ack
            }
        };
        let command = if has_succeeded { writer.add_steps(command) } else { command };
        match self.lease.send(&command).await {
            Err(Error::StepRefused { source, .. }) => {
                self.lease.send(&TaskCommand::Nack(source)).await.map(drop)
            }
            sent => sent.map(drop),
        }
    }

    /// Publishes a reply. If it is refused, for example for its size, publishes that error instead.
    async fn reply(&self, topic: &str, id: &str, reply: NewMessage) -> Result<MessageId, Error> {
        let producer = self.client.reply_producer(topic).await?;
        let send = |reply: NewMessage| {
            self.client.send(&producer, reply.attribute(attribute::CORRELATION_ID, id))
        };
        let len = reply.payload().len();
        match send(reply).await {
            Err(Error::Refused { reason, .. }) => {
                let why = format!("the reply of {len} bytes was refused: {reason}");
                send(NewMessage::default().attribute(attribute::ERROR, why)).await
            }
            sent => sent,
        }
    }
}

/// Returns the command that completes a task with `result`, or with the reason why that
/// is too large. The work is done, so it does not become a dead letter.
fn store(result: TaskResult, allow_large: bool) -> TaskCommand {
    let result = if allow_large { result.allow_large() } else { result };
    let result = result.into_proto();
    let len = result.payload.len();
    let len_max = if result.allow_large { LARGE_VALUE_LEN_MAX } else { RESULT_LEN_MAX };
    if len > len_max {
        let why = too_large("result", len, len_max);
        return TaskCommand::AckWithResult(TaskResult::too_large(why).into_proto());
    }
    TaskCommand::AckWithResult(result)
}

fn too_large(what: &str, len: usize, max: usize) -> String {
    format!("the {what} has {len} bytes; at most {max} are allowed")
}

/// Configures a worker. Created by [`Client::worker`].
#[derive(Debug)]
#[must_use = "a builder does nothing until `start` is called"]
pub struct WorkerBuilder {
    client: Client,
    topic: String,
    subscription: Arc<str>,
    consumer: ConsumerBuilder,
    concurrency: u32,
    retry: Option<proto::RetryPolicy>,
    timeout: Option<Duration>,
}

/// A running worker, which receives tasks and calls a handler for each until it is closed or
/// dropped.
#[derive(Debug)]
#[must_use = "dropping a worker stops it"]
pub struct Worker {
    consumer: Option<Consumer>,
    leases: Arc<WorkerLeases>,
    /// A lock that each task holds for reading from its start until the broker has its result.
    /// `close` takes it for writing in order to wait for the running tasks.
    busy: Arc<RwLock<()>>,
}

impl Client {
    /// Returns a builder for a worker of `subscription` on a topic, or on all topics that match a
    /// pattern.
    ///
    /// ```no_run
    /// # async fn example(client: danube_sdk::Client) -> Result<(), danube_sdk::Error> {
    /// use danube_sdk::{Outcome, Task};
    ///
    /// let builder = client.worker("/default/reports", "workers").concurrency(8);
    /// let worker = builder.start(|task: Task| async move {
    ///     let first = task.checkpoint().map_or(0, |saved| saved[0]);
    ///     for page in first..100 {
    ///         task.progress(format!("page {page}"), Some(vec![page])).await?;
    ///     }
    ///     Ok(Outcome::Done)
    /// });
    /// Err(worker.await?.ended().await)
    /// # }
    /// ```
    pub fn worker(&self, topic: &str, subscription: &str) -> WorkerBuilder {
        WorkerBuilder {
            client: self.clone(),
            topic: qualified(topic).into_owned(),
            subscription: subscription.into(),
            consumer: self.consumer(topic, subscription),
            concurrency: 1,
            retry: None,
            timeout: None,
        }
    }
}

impl WorkerBuilder {
    /// Sets how many tasks the worker runs at the same time (default 1).
    pub fn concurrency(mut self, tasks: u32) -> WorkerBuilder {
        self.concurrency = tasks.max(1);
        self
    }

    /// Sets how often a task that fails in this worker is delivered again. It is stored only in a
    /// subscription that the worker creates. If an operator has set a failure policy, that applies
    /// instead, and the worker logs a warning.
    pub fn retries(mut self, retries: u32) -> WorkerBuilder {
        self.retry.get_or_insert_default().retries = Some(retries);
        self
    }

    /// Sets the delay before the first retry, which doubles with each further one. An operator's
    /// failure policy takes precedence.
    pub fn backoff(mut self, delay: Duration) -> WorkerBuilder {
        self.retry.get_or_insert_default().backoff_ms = Some(millis(delay));
        self
    }

    /// Limits the time of each attempt. After `limit`, the handler's future is dropped and the
    /// attempt fails with the error type `Timeout`. There is no limit by default.
    pub fn timeout(mut self, limit: Duration) -> WorkerBuilder {
        self.timeout = Some(limit);
        self
    }

    /// Customizes the worker's consumer, for example its name, additional topics, reader version
    /// or subscription type. Without a type, it takes that of its subscription.
    pub fn consumer(
        mut self,
        set: impl FnOnce(ConsumerBuilder) -> ConsumerBuilder,
    ) -> WorkerBuilder {
        self.consumer = set(self.consumer);
        self
    }

    /// Starts the worker, which calls `work` for each task. An error or a panic counts as a failed
    /// attempt, and a [permanent](TaskError::permanent) error as the last. The future is dropped if
    /// the task is cancelled or its lease is lost.
    ///
    /// # Errors
    /// See [`ConsumerBuilder::subscribe`].
    pub async fn start<F>(
        self,
        work: impl Fn(Task) -> F + Send + Sync + 'static,
    ) -> Result<Worker, Error>
    where
        F: Future<Output = Result<Outcome, Failure>> + Send + 'static,
    {
        let WorkerBuilder { client, topic, subscription, consumer, concurrency, retry, timeout } =
            self;
        client.create_queue(&topic).await?;
        let busy = Arc::new(RwLock::new(()));
        let shared = Arc::clone(&busy);
        let work = Arc::new(work);
        let reader = Arc::clone(&consumer.reader);
        let leases = WorkerLeases::new(Intake::new(concurrency), move |lease, admission| {
            let state = Arc::new(TaskState {
                subscription: Arc::clone(&subscription),
                reader: Arc::clone(&reader),
                result: Mutex::default(),
                writer: tokio::sync::Mutex::default(),
            });
            let task = Task { lease: Arc::new(lease), client: client.clone(), state };
            let work = Arc::clone(&work);
            let span =
                tracing::info_span!(parent: None, "task", id = task.id(), attempt = task.attempt());
            let running = run(
                task.clone(),
                admission,
                Arc::clone(&shared),
                attempt(async move { work(task).await }, timeout),
            );
            tokio::spawn(running.instrument(span));
        });
        // Build the worker before waiting: if one topic fails, dropping it stops the tasks that
        // have started.
        let mut worker = Worker { consumer: None, leases: Arc::clone(&leases), busy };
        worker.consumer = Some(consumer.for_worker(concurrency, leases, retry).subscribe().await?);
        Ok(worker)
    }
}

/// Runs a handler, and converts its error, panic or timeout.
async fn attempt(
    work: impl Future<Output = Result<Outcome, Failure>>,
    timeout: Option<Duration>,
) -> Result<Outcome, TaskError> {
    let limited = async {
        let outcome = match timeout {
            None => work.await,
            Some(limit) => tokio::time::timeout(limit, work).await.map_err(|_| {
                TaskError::new("Timeout", format!("the task did not finish within {limit:?}"))
            })?,
        };
        outcome.map_err(|error| TaskError::from_handler(&*error))
    };
    AssertUnwindSafe(limited)
        .catch_unwind()
        .await
        .unwrap_or_else(|panic| Err(TaskError::from_panic(&*panic)))
}

async fn run(
    task: Task,
    mut admission: Admission,
    busy: Arc<RwLock<()>>,
    work: impl Future<Output = Result<Outcome, TaskError>>,
) {
    let Admission { turn, admitted, standby } = &mut admission;
    let turn = *turn;
    let execution = async {
        let (Ok(()), Ok(_busy)) = (admitted.await, busy.try_read()) else {
            return task.lease.release();
        };
        let result = turn.run(work).await;
        let mut finishing = std::pin::pin!(task.finish(result));
        let finished = match tokio::time::timeout(CONFIRMATION_TIME, &mut finishing).await {
            Ok(finished) => finished,
            Err(_) => {
                turn.end();
                finishing.await
            }
        };
        if let Err(error) = finished {
            tracing::warn!(%error, "failed to report the task's result to the broker");
        }
    };
    let obey_standby = async {
        while standby.changed().await.is_ok() {
            let command = TaskCommand::SetStandby(*standby.borrow_and_update());
            let answer = tokio::time::timeout(CONFIRMATION_TIME, task.lease.send(&command)).await;
            turn.confirm(matches!(answer, Ok(Ok(_))));
        }
        task.lease.lost().await;
    };
    tokio::select! {
        biased;
        () = task.lease.lost() => {}
        () = execution => {}
        () = obey_standby => {}
        () = task.lease.keep_alive() => {}
    }
    // Do not end a lease twice: after the task was returned to the broker, the same delivery range
    // may already identify its next delivery.
    if !task.lease.is_lost() {
        task.lease.end();
    }
}

impl Worker {
    /// Waits until a topic fails permanently, for example because it was deleted or access was
    /// revoked, and returns the error. Temporary outages do not end the worker.
    pub async fn ended(&self) -> Error {
        let consumer = self.consumer.as_ref().expect("a worker has a consumer until it is closed");
        consumer.next().await.expect_err("a worker's deliveries bypass the prefetch buffer")
    }

    /// Shuts the worker down: stops starting tasks and waits up to `grace` for the running ones to
    /// finish. Unfinished tasks are cancelled locally and return to the broker for redelivery,
    /// without counting the delivery attempt. A silent broker delays this by at most 5 seconds.
    pub async fn close(mut self, grace: Duration) {
        self.leases.intake.stop();
        let _ = tokio::time::timeout(grace, self.busy.write()).await;
        self.leases.lose_all();
        if let Some(consumer) = self.consumer.take() {
            let _ = tokio::time::timeout(CLOSE_TIME, consumer.close()).await;
        }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.leases.intake.remove();
        self.leases.lose_all();
    }
}
