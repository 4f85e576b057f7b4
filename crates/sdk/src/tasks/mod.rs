//! Submits, cancels, resumes and schedules tasks. [`worker`] runs them, [`lookup`] waits for their
//! stored results, and [`request`] for their replies.
//!
//! If a topic does not exist, these calls create it with the `task_queue` intent, so that tasks
//! submitted before the first worker starts are retained.

mod admin;
mod finite;
mod listing;
mod log_writer;
mod lookup;
mod named;
mod options;
mod output;
mod passed_on;
mod request;
mod result;
mod signals;
mod steps;
mod worker;

pub use admin::{Retried, ScheduleInfo, TaskRetry};
pub use listing::{TaskFilter, TaskPage};
pub use lookup::{Question, TaskAttempt, TaskEvent, TaskInfo};
pub use named::{Started, TaskName};
pub use output::{OutputEvent, TaskToken};
pub use result::TaskResult;
pub use signals::Signal;
pub use steps::{ParentEnd, Step, StepEntry, StepLog, TaskEnd};
pub use worker::{Outcome, Park, Task, Worker, WorkerBuilder};

use crate::message::millis;
use crate::names::qualified;
use crate::stream::cluster::is_pattern;
use crate::topic_cache::CachedProducer;
use crate::{Client, Error, FaultKind, MessageId, NewMessage};
use danube_core::task::TaskRef;
use danube_wire::connect::Channel;
use danube_wire::limit::REQUEST_LEN_MAX;
use danube_wire::proto::task as proto;
use danube_wire::proto::task::tasks_client::TasksClient;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::{Request, Response, Status};

/// The times at which the broker publishes a recurring message. See [`Client::schedule`].
#[derive(Debug, Clone, PartialEq)]
pub struct Schedule(proto::Schedule);

impl Schedule {
    /// Creates a schedule from a five-field cron expression such as `30 6 * * MON-FRI`, in a time
    /// zone such as `Europe/Vienna` or `UTC`.
    pub fn cron(fields: &str, timezone: &str) -> Schedule {
        Schedule(proto::Schedule {
            cron: Some(fields.into()),
            timezone: Some(timezone.into()),
            ..Default::default()
        })
    }

    /// Creates a schedule that fires at every multiple of `interval`, which must be at least one
    /// second.
    pub fn every(interval: Duration) -> Schedule {
        Schedule(proto::Schedule {
            every: Some(format!("{}ms", millis(interval))),
            ..Default::default()
        })
    }
}

impl Client {
    /// Submits a task and returns once it is stored. The returned id, formatted as text such as
    /// `/default/jobs@17`, is the task id that other calls accept.
    ///
    /// # Errors
    /// Fails if the broker rejects the call or is unreachable for the call timeout. The other task
    /// calls fail in the same way. Also fails if the topic is non-reliable, and so would not store
    /// the task.
    ///
    /// ```no_run
    /// # async fn example(client: danube_sdk::Client) -> Result<(), danube_sdk::Error> {
    /// use danube_sdk::{NewMessage, Priority};
    ///
    /// let job = NewMessage::new("report 7").fairness_key("acme").priority(Priority::High);
    /// println!("submitted {}", client.submit("/default/reports", job).await?);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn submit(&self, topic: &str, message: NewMessage) -> Result<MessageId, Error> {
        let cached = self.task_producer(&qualified(topic)).await?;
        self.check_stores_tasks(&cached)?;
        let id = self.send(&cached, message).await?;
        // The producer may have reopened meanwhile, on a new topic of the same name.
        self.check_stores_tasks(&cached).map(|()| id)
    }

    fn check_stores_tasks(&self, cached: &CachedProducer) -> Result<(), Error> {
        if !cached.producer.is_volatile() {
            return Ok(());
        }
        let topic = cached.producer.topic();
        self.topic_cache.producers.evict(topic);
        let reason = format!(
            "the topic is NonReliable and keeps nothing; use another name, or delete it and run \
             `danube ctl topics create {topic} --intent task_queue`"
        );
        Err(Error::refused(FaultKind::Precondition, &format!("task for topic `{topic}`"), reason))
    }

    /// Cancels the tasks on `topic` that belong to the task tree `root`. A tree is the set of tasks
    /// that share a root name. If `root` is a task id, cancels that task, and its descendants on
    /// the task queues from which this client may consume. The same holds for a task's name
    /// such as `jobs@name:order-42`.
    ///
    /// Once this returns, no task of the tree starts on that topic. Returns the number of running
    /// tasks that were interrupted.
    ///
    /// # Errors
    /// If descendants may go on, it cancels the rest, and fails with the reason
    /// [`CancelIncomplete`](crate::Reason::CancelIncomplete).
    pub async fn cancel_task_tree(
        &self,
        topic: &str,
        root: &str,
        reason: Option<&str>,
    ) -> Result<u32, Error> {
        let topic = &*qualified(topic);
        let id = match named::parse_task(root) {
            // A name is cancelled by its id, because a resend must not cancel the name's next task.
            Ok(TaskRef::Name(_)) => Some(self.resolve(root.to_owned(), "Consume").await?),
            // A root name may look like a short id, so only an id on this topic is completed.
            Ok(TaskRef::Id(id)) => Some(id)
                .filter(|id| id.topic.as_str() == topic || id.topic.base().as_str() == topic),
            Err(_) => None,
        };
        let request = proto::CancelTasksRequest {
            topic: topic.into(),
            root: id.map_or_else(|| root.to_owned(), |id| id.to_string()),
            task_name: String::new(),
            reason: reason.unwrap_or_default().into(),
        };
        let cancelled = self
            .call_with_retry(topic, request, |mut tasks, request| async move {
                tasks.cancel_tasks(request).await
            })
            .await?;
        cancelled.require_complete().map_err(|mut fault| {
            crate::reason::attach(&mut fault.message, fault.reason);
            Error::refused(fault.kind, &format!("task tree `{root}`"), fault.message)
        })
    }

    /// Resumes a parked (suspended) task, given by an id such as `/default/jobs@17`. The worker
    /// receives `answer` when it runs the task again.
    pub async fn resume(&self, task: &str, answer: impl Into<Vec<u8>>) -> Result<(), Error> {
        self.send_answer(task, "", answer.into()).await
    }

    /// Like [`resume`](Self::resume), but fails once the wait with this [`TaskInfo::wait_id`] is
    /// over. A repeated or late answer thus cannot reach a later wait.
    pub async fn resume_wait(
        &self,
        task: &str,
        wait_id: &str,
        answer: impl Into<Vec<u8>>,
    ) -> Result<(), Error> {
        if wait_id.is_empty() {
            let subject = format!("answer for task `{task}`");
            return Err(Error::refused(FaultKind::Invalid, &subject, "its `wait_id` is empty"));
        }
        self.send_answer(task, wait_id, answer.into()).await
    }

    async fn send_answer(&self, task: &str, wait_id: &str, answer: Vec<u8>) -> Result<(), Error> {
        let task = &*qualified(task);
        let topic = task.split('@').next().unwrap_or_default();
        let request = proto::ResumeTaskRequest {
            task: task.into(),
            answer,
            wait_id: wait_id.into(),
            ..Default::default()
        };
        self.call_with_retry(topic, request, |mut tasks, request| async move {
            tasks.resume_task(request).await
        })
        .await
        .map(drop)
    }

    /// Answers the [yes-or-no question](Park::yes_or_no) of a parked task.
    pub async fn answer(&self, task: &str, approved: bool) -> Result<(), Error> {
        self.resume(task, danube_core::task::answer::encode(approved)).await
    }

    /// Like [`answer`](Self::answer), for one wait, as in [`resume_wait`](Self::resume_wait).
    pub async fn answer_wait(
        &self,
        task: &str,
        wait_id: &str,
        approved: bool,
    ) -> Result<(), Error> {
        self.resume_wait(task, wait_id, danube_core::task::answer::encode(approved)).await
    }

    /// Creates or replaces the schedule `name`, which makes the broker publish `message` to `topic`
    /// at recurring times. The payload must be UTF-8. The call is idempotent.
    pub async fn schedule(
        &self,
        topic: &str,
        name: &str,
        when: Schedule,
        message: NewMessage,
    ) -> Result<(), Error> {
        let topic = &*qualified(topic);
        let (payload, key, attributes) = message.into_parts();
        let not_utf8 = |_| {
            Error::refused(
                FaultKind::Invalid,
                &format!("schedule `{name}`"),
                "its payload must be UTF-8",
            )
        };
        let message = String::from_utf8(payload.into()).map_err(not_utf8)?;
        self.create_queue(topic).await?;
        self.set_schedule(
            topic,
            name,
            Some(proto::Schedule {
                message,
                key,
                attributes: attributes.into_iter().collect(),
                ..when.0
            }),
        )
        .await
    }

    /// Removes the schedule `name` from `topic`, so that the broker stops publishing its recurring
    /// message.
    pub async fn unschedule(&self, topic: &str, name: &str) -> Result<(), Error> {
        self.set_schedule(&qualified(topic), name, None).await
    }

    async fn set_schedule(
        &self,
        topic: &str,
        name: &str,
        schedule: Option<proto::Schedule>,
    ) -> Result<(), Error> {
        let request =
            proto::SetScheduleRequest { topic: topic.into(), name: name.into(), schedule };
        self.call_with_retry(topic, request, |mut tasks, request| async move {
            tasks.set_schedule(request).await
        })
        .await
        .map(drop)
    }

    async fn create_queue(&self, topic: &str) -> Result<(), Error> {
        if !is_pattern(topic) && self.cluster.partitions_with_retry(topic).await?.is_empty() {
            let request = proto::CreateQueueRequest { topic: topic.into() };
            self.call_with_retry(topic, request, |mut tasks, request| async move {
                tasks.create_queue(request).await
            })
            .await?;
        }
        Ok(())
    }

    /// Returns the cached producer for a task topic. Creates the topic if it does not exist.
    async fn task_producer(&self, topic: &str) -> Result<Arc<CachedProducer>, Error> {
        let open = async {
            let opening = self.producer(topic).open_with(Some(Box::pin(self.create_queue(topic))));
            Ok(CachedProducer { producer: Box::pin(opening).await?, last_reply: Mutex::default() })
        };
        self.topic_cache.producers.get(topic, open).await
    }

    /// Returns the cached producer for a reply topic. If the topic does not exist, creates it as
    /// non-reliable, which means that it stores no messages.
    async fn reply_producer(&self, topic: &str) -> Result<Arc<CachedProducer>, Error> {
        let open = async {
            Ok(CachedProducer {
                producer: Box::pin(self.producer(topic).non_reliable().open()).await?,
                last_reply: Mutex::default(),
            })
        };
        self.topic_cache.producers.get(topic, open).await
    }

    async fn send(&self, cached: &CachedProducer, message: NewMessage) -> Result<MessageId, Error> {
        // The producer may have failed permanently, for example if its topic was deleted, so evict
        // it on error.
        cached
            .producer
            .send_message(message)
            .await
            .inspect_err(|_| self.topic_cache.producers.evict(cached.producer.topic()))
    }

    /// Sends an RPC to the broker that serves `topic`. Retries transient errors until the call
    /// timeout.
    async fn call_with_retry<R: Clone, T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        topic: &str,
        request: R,
        call: impl Fn(TasksClient, Request<R>) -> F,
    ) -> Result<T, Error> {
        // Raise the response limit: a task with the largest result and its errors exceeds tonic's
        // default of 4 MiB.
        let client = |channel| TasksClient::new(channel).max_decoding_message_size(REQUEST_LEN_MAX);
        let call = move |channel, request| call(client(channel), request);
        self.call_channel_with_retry(topic, request, call).await
    }

    /// Like [`call_with_retry`](Self::call_with_retry), for any service.
    async fn call_channel_with_retry<
        R: Clone,
        T,
        F: Future<Output = Result<Response<T>, Status>>,
    >(
        &self,
        topic: &str,
        request: R,
        call: impl Fn(Channel, Request<R>) -> F,
    ) -> Result<T, Error> {
        let options = &self.cluster.options;
        let mut failures = 0;
        let give_up_at = Instant::now() + options.call_timeout;
        loop {
            failures += 1;
            let backoff = options.backoff(failures);
            match self.call_once(topic, request.clone(), &call).await {
                Err(error) if error.is_retryable() && Instant::now() + backoff < give_up_at => {
                    tokio::time::sleep(backoff).await
                }
                response => return response,
            }
        }
    }

    async fn call_once<R, T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        topic: &str,
        request: R,
        call: impl FnOnce(Channel, Request<R>) -> F,
    ) -> Result<T, Error> {
        let cluster = &self.cluster;
        let route = cluster.route(topic).await?;
        let channel = cluster.channel(&route.connect_url).await?;
        let response = cluster.options.call(call(channel, route.request(request))).await;
        response.map_err(|status| {
            let subject = format!("task request for topic `{topic}`");
            Error::from_status(&route.connect_url, &subject, &status)
        })
    }
}
