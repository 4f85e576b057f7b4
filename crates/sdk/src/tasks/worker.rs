//! A function that is run for each task, with its lease kept meanwhile.
//!
//! Law: it runs for as long as its lease is held, through broken connections and restarts of the broker, and no longer.

use crate::message::millis;
use crate::session::consumer::{Lease, Leases, Word};
use crate::{Client, Consumer, ConsumerBuilder, Error, FaultKind, Message, MessageId, NewMessage};
use bytes::Bytes;
use danube_core::task::{CHECKPOINT_LEN_MAX, attribute};
use danube_wire::proto::stream as proto;
use futures::FutureExt;
use std::error::Error as StdError;
use std::ops::Deref;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{RwLock, Semaphore};

/// Why a task has failed.
type Failure = Box<dyn StdError + Send + Sync>;

/// What has become of a task that did not fail.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// It is done. A request gets an empty reply.
    Done,
    /// It is done, and this is the reply, if it is a request.
    Reply(Bytes),
    /// It waits for a person, and is run again with the [answer](Message::answer) and its checkpoint.
    Park(Park),
}

/// How a task waits for a person.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Park(proto::Park);

impl Park {
    /// Until somebody resumes it; `reason` is what they are shown.
    pub fn new(reason: impl Into<String>) -> Park {
        Park(proto::Park { reason: reason.into(), ..proto::Park::default() })
    }

    /// But no longer than this; then `default` is the answer.
    #[must_use]
    pub fn at_most(self, limit: Duration, default: impl Into<Vec<u8>>) -> Park {
        Park(proto::Park {
            timeout_ms: millis(limit).max(1),
            default_answer: default.into(),
            ..self.0
        })
    }
}

/// A task in a worker's hands. It is its [`Message`], too.
#[derive(Debug, Clone)]
pub struct Task {
    lease: Arc<Lease>,
    client: Client,
}

impl Deref for Task {
    type Target = Message;

    fn deref(&self) -> &Message {
        &self.lease.message
    }
}

impl Task {
    /// Its name, such as `/default/jobs@17`.
    pub fn id(&self) -> String {
        format!("{}@{}", self.topic(), self.offset())
    }

    /// Says how far it has come, and leaves up to 64 KiB for the next attempt. Returns once that is as durable as the task.
    ///
    /// # Errors
    /// [`Error::LeaseLost`], or why the checkpoint is not kept.
    pub async fn progress(
        &self,
        status: impl Into<String>,
        checkpoint: Option<Vec<u8>>,
    ) -> Result<(), Error> {
        if let Some(len) = checkpoint.as_ref().map(Vec::len).filter(|len| *len > CHECKPOINT_LEN_MAX)
        {
            let why = format!("it has {len} bytes; at most {CHECKPOINT_LEN_MAX} are allowed");
            return Err(Error::refused(
                FaultKind::Invalid,
                &format!("checkpoint of `{}`", self.id()),
                why,
            ));
        }
        let report = proto::Report { range: None, checkpoint, status: Some(status.into()) };
        self.lease.say(&Word::Report(report)).await.map(drop)
    }

    /// Submits a task below this one, in its tree.
    ///
    /// # Errors
    /// As [`Client::submit`].
    pub async fn submit(&self, topic: &str, message: NewMessage) -> Result<MessageId, Error> {
        let root = self.attribute(attribute::ROOT).map_or_else(|| self.id(), str::to_owned);
        self.client.submit(topic, message.root(root).attribute(attribute::PARENT, self.id())).await
    }

    /// Whether it is this worker's no more. The worker's function is dropped then; this is for threads that it has started.
    pub fn is_cancelled(&self) -> bool {
        self.lease.is_lost()
    }

    /// Waits until that is so.
    pub async fn cancelled(&self) {
        self.lease.lost().await;
    }

    /// Tells the broker, and whoever waits, what has become of it. A request that failed is its caller's to repeat.
    async fn finish(&self, result: Result<Outcome, String>) -> Result<(), Error> {
        let caller =
            self.attribute(attribute::REPLY_TO).zip(self.attribute(attribute::CORRELATION_ID));
        let word = match (result, caller) {
            (Ok(Outcome::Park(Park(park))), _) => match self.lease.say(&Word::Park(park)).await {
                Ok(_) => return Ok(()),
                Err(error) => Word::Nack(error.to_string()),
            },
            (Err(reason), None) => Word::Nack(reason),
            (Ok(_), None) => Word::Ack,
            (result, Some((topic, id))) => {
                let reply = match result {
                    Ok(Outcome::Reply(payload)) => NewMessage::new(payload),
                    Ok(_) => NewMessage::default(),
                    Err(reason) => NewMessage::default().attribute(attribute::ERROR, reason),
                };
                let reply = reply.attribute(attribute::CORRELATION_ID, id);
                if let Err(error) = async {
                    self.client.send(&*self.client.reply_outlet(topic).await?, reply).await
                }
                .await
                {
                    tracing::warn!(%error, task = self.id(), "the reply is lost; the task is not run again for that");
                }
                Word::Ack
            }
        };
        self.lease.say(&word).await.map(drop)
    }
}

/// What a worker is to be; made with [`Client::worker`].
#[derive(Debug)]
#[must_use = "nothing happens before `start`"]
pub struct WorkerBuilder {
    client: Client,
    topic: String,
    consumer: ConsumerBuilder,
    concurrency: u32,
}

/// Runs tasks until it is closed or dropped.
#[derive(Debug)]
#[must_use = "dropping it ends it"]
pub struct Worker {
    consumer: Option<Consumer>,
    leases: Arc<Leases>,
    places: Arc<Places>,
}

#[derive(Debug)]
struct Places {
    /// The broker keeps to the concurrency for each topic; this does for all of them together.
    free: Semaphore,
    /// Held by each task from its start until the broker knows its end.
    busy: RwLock<()>,
}

impl Client {
    /// Begins a worker of `subscription` on a topic, or on all that a pattern names.
    ///
    /// ```no_run
    /// # async fn example(client: danube_sdk::Client) -> Result<(), danube_sdk::Error> {
    /// use danube_sdk::{Outcome, Task};
    ///
    /// let worker = client.worker("/default/reports", "workers").concurrency(8).start(|task: Task| async move {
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
            topic: topic.to_owned(),
            consumer: self.consumer(topic, subscription),
            concurrency: 1,
        }
    }
}

impl WorkerBuilder {
    /// How many tasks it runs at a time (default 1).
    pub fn concurrency(mut self, tasks: u32) -> WorkerBuilder {
        self.concurrency = tasks.max(1);
        self
    }

    /// Sets what its consumer is otherwise: its name, more topics, another type of subscription.
    pub fn consumer(
        mut self,
        set: impl FnOnce(ConsumerBuilder) -> ConsumerBuilder,
    ) -> WorkerBuilder {
        self.consumer = set(self.consumer);
        self
    }

    /// Has `work` run for each task from now on. An error or a panic is a failed attempt. The future is dropped when the task is
    /// cancelled or its lease is lost.
    ///
    /// # Errors
    /// As [`ConsumerBuilder::subscribe`].
    pub async fn start<F>(
        self,
        work: impl Fn(Task) -> F + Send + Sync + 'static,
    ) -> Result<Worker, Error>
    where
        F: Future<Output = Result<Outcome, Failure>> + Send + 'static,
    {
        let WorkerBuilder { client, topic, consumer, concurrency } = self;
        client.create_queue(&topic).await?;
        let places =
            Arc::new(Places { free: Semaphore::new(concurrency as usize), busy: RwLock::new(()) });
        let (shared, work) = (Arc::clone(&places), Arc::new(work));
        let leases = Leases::new(move |lease| {
            let (task, work) =
                (Task { lease: Arc::new(lease), client: client.clone() }, Arc::clone(&work));
            tokio::spawn(run(task.clone(), Arc::clone(&shared), async move { work(task).await }));
        });
        // Made before the wait, so that what has begun ends if one of the topics refuses.
        let mut worker = Worker { consumer: None, leases: Arc::clone(&leases), places };
        worker.consumer = Some(consumer.works(concurrency, leases).subscribe().await?);
        Ok(worker)
    }
}

async fn run(
    task: Task,
    places: Arc<Places>,
    work: impl Future<Output = Result<Outcome, Failure>>,
) {
    let mut has_made_room = false;
    let life = async {
        // A worker that closes starts nothing more; what it holds goes back when it has closed.
        let (Ok(place), Ok(_busy)) = (places.free.acquire().await, places.busy.try_read()) else {
            return std::future::pending().await;
        };
        let result = AssertUnwindSafe(work)
            .catch_unwind()
            .await
            .unwrap_or_else(|_| Err("the worker panicked".into()));
        drop(place);
        task.lease.make_room();
        has_made_room = true;
        if let Err(error) = task.finish(result.map_err(|error| error.to_string())).await {
            tracing::warn!(%error, "the end of a task is not known to the broker");
        }
    };
    tokio::select! {
        biased;
        () = task.lease.lost() => {}
        () = life => {}
        () = task.lease.keep() => {}
    }
    task.lease.end();
    if !has_made_room {
        task.lease.make_room();
    }
}

impl Worker {
    /// Waits until a topic is over for good: it was deleted, or the worker may not have it any more. Outages are waited out.
    pub async fn ended(&self) -> Error {
        let consumer =
            self.consumer.as_ref().expect("it has one from its start until it is closed");
        consumer.next().await.expect_err("a worker's deliveries do not come to its inbox")
    }

    /// Starts nothing more, and gives what runs up to `grace` to end. The rest goes back without using an attempt.
    pub async fn close(mut self, grace: Duration) {
        self.places.free.close();
        let _ = tokio::time::timeout(grace, self.places.busy.write()).await;
        self.leases.lose_all();
        if let Some(consumer) = self.consumer.take() {
            consumer.close().await;
        }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.places.free.close();
        self.leases.lose_all();
    }
}
