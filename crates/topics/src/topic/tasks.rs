//! What the rest of the broker asks of a topic about its tasks.
//!
//! Law: a topic knows that its messages may go out of order before the first such message is in its log.

use super::claim::Claim;
use super::message::{Message, Reply};
use super::{Mark, TopicHandle};
use danube_broker_telemetry::Clock;
use danube_catalog::time_limits::check_task;
use danube_core::delivery::Standing;
use danube_core::task::{Task, attribute};
use danube_core::{Fault, Offset, SubscriptionName};

pub(crate) enum TaskCall {
    /// How many deliveries the tombstone of this tree has taken away.
    Interrupted {
        root: String,
        reply: Reply<u32>,
    },
    /// Makes a claim with one subscription, or with all; answers where it had an effect, once a restart would know.
    Change {
        subscription: Option<SubscriptionName>,
        claim: Claim,
        reply: Reply<Vec<SubscriptionName>>,
    },
    Look {
        wanted: Wanted,
        reply: Reply<Seen>,
    },
}

/// Which tasks somebody looks at.
pub enum Wanted {
    At(Vec<Offset>),
    /// About so many of each kind.
    Unfinished(usize),
}

#[derive(Default)]
pub struct Seen {
    /// Consumers with an open stream.
    pub consumers: u64,
    /// Unfinished tasks, of all subscriptions together.
    pub backlog: u64,
    pub tasks: Vec<SeenTask>,
}

pub struct SeenTask {
    pub offset: Offset,
    /// `None` where the topic has none.
    pub subscription: Option<SubscriptionName>,
    pub standing: Standing,
    /// Who runs it.
    pub worker: Option<String>,
}

impl TopicHandle {
    /// Holds the attributes of a message that is about to be published against what they may be.
    ///
    /// # Errors
    /// `Invalid`, naming the attribute.
    pub fn admit_task<'a>(
        &self,
        mut attributes: impl Iterator<Item = (&'a str, &'a str)>,
    ) -> Result<(), Fault> {
        let refuse = |why: String| Fault::invalid(format!("topic `{}`: {why}", self.0.topic.name));
        let mut task = Task::default();
        attributes
            .try_for_each(|(name, value)| task.read(name, value))
            .and_then(|()| check_task(&task))
            .map_err(|it| refuse(it.message))?;
        if self.0.log.is_none() && task.deliver_at.is_some_and(|at| Clock::wall() < at) {
            return Err(refuse(format!(
                "it keeps nothing, so nothing can wait for `{}`; use a task_queue",
                attribute::DELIVER_AT
            )));
        }
        if task.reorders && !self.0.signals.has(Mark::Reorders) {
            self.0.deps.catalog.check_tasks().map_err(|it| refuse(it.message))?;
            self.0.signals.mark(Mark::Reorders);
        }
        Ok(())
    }

    /// Returns once a tombstone that the catalog has holds here, with the number of deliveries that it took away.
    pub async fn interrupted(&self, root: String) -> Result<u32, Fault> {
        self.call(|reply| Message::Tasks(Box::new(TaskCall::Interrupted { root, reply }))).await
    }

    pub async fn change_task(
        &self,
        subscription: Option<SubscriptionName>,
        claim: Claim,
    ) -> Result<Vec<SubscriptionName>, Fault> {
        self.call(|reply| Message::Tasks(Box::new(TaskCall::Change { subscription, claim, reply })))
            .await
    }

    pub async fn look(&self, wanted: Wanted) -> Result<Seen, Fault> {
        self.call(|reply| Message::Tasks(Box::new(TaskCall::Look { wanted, reply }))).await
    }
}
