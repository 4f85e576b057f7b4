//! Task queue requests to a topic's actor, and validation of task attributes on publish.
//!
//! Invariant: a topic is marked as reordering before the first message that can be delivered out of
//! order reaches its log.

use super::message::{Reply, TopicMessage};
use super::settlement::ClientSettlement;
use super::{FeatureMark, TopicHandle};
use crate::wall_time;
use danube_broker_telemetry::Clock;
use danube_catalog::time_limits::check_task;
use danube_core::delivery::task_log::WaitId;
use danube_core::delivery::{ScannedTasks, TaskDeliveryStatus, TaskScan};
use danube_core::task::{TaskOptions, TaskState, attribute};
use danube_core::{Fault, Offset, SubscriptionName, TopicName, WallMs};
use std::ops::Range;
use std::sync::{Arc, Weak};
use tokio::sync::Notify;

pub(crate) enum TaskCall {
    Pull {
        subscription: SubscriptionName,
        call: super::pull::PullCall,
    },
    /// Cancels this topic's descendants of the given tasks. Those tasks belong to other topics, and
    /// their cancellation is already committed to the catalog.
    CancelDescendants(Vec<Arc<str>>),
    Workers(super::workers::WorkerCall),
    Logs(super::task_logs::LogCall),
    /// Counts the deliveries that were revoked by cancelling the task tree `root`.
    Interrupted {
        root: String,
        reply: Reply<u32>,
    },
    /// Applies a settlement to one subscription, or to all if `None`. Replies, once it is
    /// journaled, with the subscriptions that it affected.
    Change {
        subscription: Option<SubscriptionName>,
        /// The wait that the task must still be in.
        wait: Option<WaitId>,
        settlement: ClientSettlement,
        reply: Reply<Vec<SubscriptionName>>,
    },
    /// Replies once all earlier requests are handled, and their progress is journaled.
    Barrier {
        reply: Reply<()>,
    },
    Count {
        subscription: SubscriptionName,
        call: super::survey::DepthCall,
    },
    Inspect {
        selector: TaskSelector,
        reply: Reply<TaskInspection>,
    },
}

/// Selects the tasks to inspect.
pub enum TaskSelector {
    At(Vec<Offset>),
    /// Unfinished tasks, up to roughly this many in each state.
    Unfinished(usize),
    /// The next tasks that may match the filters of a listing.
    Scan(TaskScan),
    /// The latest tasks in each of these states, which are `blocked` or finished.
    Latest {
        states: Vec<TaskState>,
        len_max: usize,
    },
    /// Like `At`, and notifies the call when one of the tasks finishes or becomes blocked.
    Watch(Vec<Offset>, Weak<Notify>),
    /// Like `Watch`, and also notifies the call when the logs of one of the tasks change.
    Follow(Vec<Offset>, Weak<Notify>),
}

#[derive(Default)]
pub struct TaskInspection {
    /// Number of consumers with an open stream.
    pub consumers: u64,
    /// Number of unfinished tasks across all subscriptions.
    pub backlog: u64,
    /// For [`TaskSelector::Latest`], the number of all tasks in its states, if that is known.
    pub total: Option<u64>,
    pub tasks: Vec<InspectedTask>,
    /// For [`TaskSelector::Scan`], the offsets that have not been scanned yet.
    pub unscanned: Range<Offset>,
    /// The earliest time at which an inspected task expires unread. The topic's actor sends no
    /// notification for such an expiry.
    pub next_expiry: Option<WallMs>,
}

impl TaskInspection {
    /// Returns the matches of one subscription's scan. The combined scan ends where the
    /// subscription that got least far has stopped.
    pub(super) fn note_scan(&mut self, scanned: ScannedTasks) -> Vec<Offset> {
        let len = |offsets: &Range<Offset>| offsets.end.0 - offsets.start.0;
        if len(&scanned.rest) > len(&self.unscanned) {
            self.unscanned = scanned.rest;
        }
        scanned.matches
    }
}

pub struct InspectedTask {
    pub offset: Offset,
    /// The subscription that this status belongs to; `None` if the topic has no subscription.
    pub subscription: Option<SubscriptionName>,
    pub status: TaskDeliveryStatus,
    /// Name of the worker that is running the task.
    pub worker: Option<String>,
    pub handover: Option<PendingHandover>,
}

impl InspectedTask {
    /// Returns the key that sorts a task's states in several subscriptions: first that of
    /// `workers`, and then by how likely each subscription is to run the task.
    pub fn runner_order(&self) -> (bool, danube_core::delivery::RunnerRank) {
        let name = self.subscription.as_ref().map(SubscriptionName::as_str);
        (name != Some(danube_core::task::WORKER_SUBSCRIPTION), self.status.rank)
    }
}

/// The unfinished work of passing on a finished task's signals and publishing its successor.
pub struct PendingHandover {
    /// Whether the finished task gets a successor.
    pub continues: bool,
    /// Why the last attempt to hand over to the session's next task failed, if it did.
    pub obstacle: Option<String>,
}

/// Parses the task attributes of a message for `topic`, which need not exist.
///
/// # Errors
/// `Invalid`, naming the offending attribute.
pub fn parse_task<'a>(
    topic: &TopicName,
    mut attributes: impl Iterator<Item = (&'a str, &'a str)>,
) -> Result<TaskOptions, Fault> {
    let mut task = TaskOptions::default();
    attributes
        .try_for_each(|(name, value)| task.apply_attribute(name, value))
        .and_then(|()| check_task(&task))
        .map_err(|fault| Fault::invalid(format!("topic `{topic}`: {}", fault.message)))?;
    Ok(task)
}

impl TopicHandle {
    /// Validates the task attributes of a message before it is published.
    ///
    /// # Errors
    /// `Invalid`, naming the offending attribute, or `Exhausted` if the task's state has no room.
    pub(super) fn admit_task<'a>(
        &self,
        attributes: impl Iterator<Item = (&'a str, &'a str)>,
    ) -> Result<(), Fault> {
        let refuse = |why: String| Fault::invalid(format!("topic `{}`: {why}", self.0.topic.name));
        let mut is_request = false;
        let attributes = attributes.inspect(|(name, _)| is_request |= *name == attribute::REPLY_TO);
        let task = parse_task(&self.0.topic.name, attributes)?;
        if self.0.log.is_none() && task.deliver_at.is_some_and(|at| Clock::wall() < at) {
            return Err(refuse(format!(
                "the topic does not store messages, so no task can wait for `{}`; use a \
                 task_queue",
                attribute::DELIVER_AT
            )));
        }
        if task.reorders {
            self.check_task_memory(&task)?;
        }
        // Without a log, a message expires only until it is sent. That suffices for a request,
        // because a worker takes no more than it can start.
        if task.expires_at.is_some() && !is_request {
            self.check_may_expire()?;
        }
        if task.expires_at.is_some() && !self.0.signals.has(FeatureMark::Expiry) {
            self.0.signals.mark(FeatureMark::Expiry);
        }
        if task.reorders && !self.0.signals.has(FeatureMark::Reorders) {
            self.0.signals.mark(FeatureMark::Reorders);
        }
        if task.dedup_key.is_some() && !self.0.signals.has(FeatureMark::Dedup) {
            self.0.signals.mark(FeatureMark::Dedup);
        }
        // A cancellation looks for descendants only on topics that have `FeatureMark::Trees`.
        let may_descend_from_root = task.root.as_deref().is_some_and(|root| root.contains('@'));
        if (task.ancestors.is_some() || may_descend_from_root)
            && !self.0.signals.has(FeatureMark::Trees)
        {
            self.0.signals.mark(FeatureMark::Trees);
        }
        Ok(())
    }

    /// Has the actor cancel the descendants of `ancestors`, if the topic may have any.
    pub(crate) async fn cancel_descendants(&self, ancestors: &[Arc<str>]) {
        if self.0.signals.has(FeatureMark::Trees) {
            let call = TaskCall::CancelDescendants(ancestors.to_vec());
            // Ignore a failure if the topic's actor has just stopped. The next actor checks each
            // task for cancelled ancestors when it reads the task.
            let _ = self.0.enqueue(TopicMessage::Tasks(Box::new(call))).await;
        }
    }

    fn check_may_expire(&self) -> Result<(), Fault> {
        let name = &self.0.topic.name;
        if self.0.log.is_none() {
            return Err(Fault::invalid(format!(
                "topic `{name}` does not store messages, so no task can be discarded by `{}`; use \
                 a task_queue",
                attribute::EXPIRES_AT
            )));
        }
        Ok(())
    }

    /// Waits until the committed cancellation of task tree `root` is applied to this topic. Returns
    /// the number of deliveries that it revoked.
    pub async fn interrupted(&self, root: String) -> Result<u32, Fault> {
        self.call(|reply| TopicMessage::Tasks(Box::new(TaskCall::Interrupted { root, reply })))
            .await
    }

    /// Waits until the actor has handled all earlier requests and catalog changes, and has released
    /// the deliveries that waited for their leases to be journaled.
    pub async fn barrier(&self) -> Result<(), Fault> {
        self.call(|reply| TopicMessage::Tasks(Box::new(TaskCall::Barrier { reply }))).await
    }

    pub async fn change_task(
        &self,
        subscription: Option<SubscriptionName>,
        settlement: ClientSettlement,
        wait: Option<WaitId>,
    ) -> Result<Vec<SubscriptionName>, Fault> {
        self.call(|reply| {
            let change = TaskCall::Change { subscription, settlement, wait, reply };
            TopicMessage::Tasks(Box::new(change))
        })
        .await
    }

    pub async fn inspect_tasks(&self, selector: TaskSelector) -> Result<TaskInspection, Fault> {
        let asked_at = wall_time::time();
        let call = |reply| TopicMessage::Tasks(Box::new(TaskCall::Inspect { selector, reply }));
        let mut inspection = self.call(call).await?;
        if self.0.signals.has(FeatureMark::Expiry) {
            Box::pin(self.apply_unread_expiries(&mut inspection, asked_at)).await?;
        }
        Ok(inspection)
    }
}
