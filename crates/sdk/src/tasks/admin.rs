//! Retries tasks, pauses queues and lists schedules. These calls need `ManageTopic`.

use super::proto;
use crate::names::qualified;
use crate::{Client, Error};
use danube_wire::proto::task::task_admin_client::TaskAdminClient;
use std::fmt::Display;

/// How [`Client::retry`] runs a task again. By default it continues at its failure.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[must_use]
pub struct TaskRetry(proto::RetryTaskRequest);

impl TaskRetry {
    /// Makes the retry run the step `name` and all later steps again.
    pub fn from_step(name: impl Into<String>) -> TaskRetry {
        TaskRetry(proto::RetryTaskRequest { from_step: Some(name.into()), ..Default::default() })
    }

    /// Runs all steps again.
    pub fn from_start() -> TaskRetry {
        TaskRetry(proto::RetryTaskRequest { from_start: true, ..Default::default() })
    }

    /// Gives a step a new idempotency key, because its effect was undone.
    pub fn new_key(mut self, step: impl Into<String>) -> TaskRetry {
        self.0.new_keys.push(step.into());
        self
    }

    /// Retries even if the dead letter was already retried or discarded.
    pub fn again(mut self) -> TaskRetry {
        self.0.again = true;
        self
    }

    /// Sets the subscription. The default is the first in which the task has failed.
    pub fn subscription(mut self, name: impl Into<String>) -> TaskRetry {
        self.0.subscription = Some(name.into());
        self
    }

    /// Delivers the copy of a dead letter only to the subscription in which the task has failed.
    /// This is the default.
    pub fn only_failed_subscription(mut self) -> TaskRetry {
        self.0.all_subscriptions = false;
        self
    }

    /// Publishes the copy of a dead letter as a new message, for all subscriptions of the topic.
    pub fn all_subscriptions(mut self) -> TaskRetry {
        self.0.all_subscriptions = true;
        self
    }

    /// Retries a named task although a later, finished task has its name.
    pub fn take_name(mut self) -> TaskRetry {
        self.0.take_name = true;
        self
    }
}

/// Describes the retry of a failed task. Each list of step names is limited to the first 50.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Retried {
    /// The id under which the task runs again. A blocked task keeps its own.
    pub new_task: String,
    /// The subscription in which the task had failed.
    pub subscription: String,
    /// The recorded steps that run again.
    pub repeated: Vec<String>,
    /// The number of steps that run again.
    pub repeated_count: u32,
    /// The failed steps whose recorded failure the retry keeps, instead of running them again.
    pub kept_failures: Vec<String>,
    /// The deferred tasks, such as compensations, that have already run and can run again when the
    /// retry ends.
    pub deferred_again: Vec<String>,
    /// Whether the failed task's step log has expired, so that the retry runs all steps again.
    pub has_expired_steps: bool,
    /// Warnings about effects of the retry that the caller may not expect. These are also logged.
    pub warnings: Vec<String>,
}

/// A schedule of a topic. Returned by [`Client::schedules`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScheduleInfo {
    /// The name that the schedule was created with.
    pub name: String,
    /// A human-readable description of when the schedule fires.
    pub when: String,
    /// When the schedule fires next, in milliseconds since the Unix epoch. `None` if it is
    /// suspended, or never fires again.
    pub next_ms: Option<u64>,
}

impl Client {
    /// Runs a failed task again: a blocked one under its id, a dead-lettered one as a new task.
    ///
    /// # Errors
    /// Fails if the task has not failed, or was already retried. The request is sent only once,
    /// because a repeat could run the task again: after a transient error, check the task.
    pub async fn retry(&self, task: impl Display, how: TaskRetry) -> Result<Retried, Error> {
        let id = self.resolve(task.to_string(), "ManageTopic").await?;
        let request = proto::RetryTaskRequest {
            task: id.to_string(),
            only_failed_subscription: !how.0.all_subscriptions,
            ..how.0
        };
        let retried = self
            .call_once(id.topic.as_str(), request, |channel, request| async move {
                TaskAdminClient::new(channel).retry_task(request).await
            })
            .await?;
        let plan = retried.plan.unwrap_or_default();
        for warning in &plan.warnings {
            tracing::warn!(task = %id, warning, "the task was retried with a warning");
        }
        Ok(Retried {
            new_task: retried.new_task.unwrap_or_default(),
            subscription: retried.subscription,
            repeated: plan.repeated,
            repeated_count: plan.repeated_count,
            kept_failures: plan.kept_failures,
            deferred_again: plan.deferred_again,
            has_expired_steps: retried.has_expired_steps,
            warnings: plan.warnings,
        })
    }

    /// Stops the deliveries of a queue, or of one subscription. Running tasks continue, and new
    /// ones are stored.
    pub async fn pause_queue(&self, topic: &str, subscription: Option<&str>) -> Result<(), Error> {
        self.set_paused(&qualified(topic), subscription, true).await
    }

    /// Ends a pause of [`pause_queue`](Self::pause_queue).
    pub async fn resume_queue(&self, topic: &str, subscription: Option<&str>) -> Result<(), Error> {
        self.set_paused(&qualified(topic), subscription, false).await
    }

    async fn set_paused(
        &self,
        topic: &str,
        subscription: Option<&str>,
        is_paused: bool,
    ) -> Result<(), Error> {
        let subscription = subscription.map(str::to_owned);
        let request = proto::SetQueuePausedRequest { topic: topic.into(), subscription, is_paused };
        self.call_channel_with_retry(topic, request, |channel, request| async move {
            TaskAdminClient::new(channel).set_queue_paused(request).await
        })
        .await
        .map(drop)
    }

    /// Returns the schedules of `topic`, ordered by name.
    pub async fn schedules(&self, topic: &str) -> Result<Vec<ScheduleInfo>, Error> {
        let topic = &*qualified(topic);
        let request = proto::ListSchedulesRequest { topic: topic.into() };
        let found = self
            .call_with_retry(topic, request, |mut tasks, request| async move {
                tasks.list_schedules(request).await
            })
            .await?;
        let schedules = found.schedules.into_iter().map(|listed| ScheduleInfo {
            name: listed.name,
            when: listed.when,
            next_ms: Some(listed.next).filter(|next| *next > 0),
        });
        Ok(schedules.collect())
    }
}
