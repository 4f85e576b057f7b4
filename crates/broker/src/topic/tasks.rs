//! What the rest of the broker asks of a topic about its tasks.
//!
//! Law: a topic knows that its messages may go out of order before the first such message is in its log.

use super::TopicHandle;
use super::claim::Claim;
use super::message::{Message, Reply};
use crate::clock::Clock;
use danube_core::delivery::Standing;
use danube_core::delivery::records::Keyed;
use danube_core::task::{KeyHash, Task, attribute};
use danube_core::{Fault, Offset, SubscriptionId, SubscriptionName};
use danube_store::TopicLog;
use std::collections::BTreeMap;

/// Among [`task_keys`]: the topic has had a message with queue attributes.
pub(crate) const REORDERS: KeyHash = KeyHash([0; 16]);

/// What the broker has noted in a topic's log: [`REORDERS`], and how far each schedule has fired.
pub(crate) fn task_keys(log: &TopicLog) -> BTreeMap<KeyHash, Keyed> {
    log.subscription(SubscriptionId::TASKS, Offset(0)).tasks().keys.clone()
}

/// Whether the topic has had a message with queue attributes.
pub(crate) fn reorders(log: &TopicLog) -> bool {
    task_keys(log).contains_key(&REORDERS)
}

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
pub(crate) enum Wanted {
    At(Vec<Offset>),
    /// About so many of each kind.
    Unfinished(usize),
}

#[derive(Default)]
pub(crate) struct Seen {
    /// Consumers with an open stream.
    pub(crate) consumers: u64,
    /// Unfinished tasks, of all subscriptions together.
    pub(crate) backlog: u64,
    pub(crate) tasks: Vec<SeenTask>,
}

pub(crate) struct SeenTask {
    pub(crate) offset: Offset,
    /// `None` where the topic has none.
    pub(crate) subscription: Option<SubscriptionName>,
    pub(crate) standing: Standing,
    /// Who runs it.
    pub(crate) worker: Option<String>,
}

impl TopicHandle {
    /// Holds the attributes of a message that is about to be published against what they may be.
    ///
    /// # Errors
    /// `Invalid`, naming the attribute.
    pub(crate) fn admit_task<'a>(
        &self,
        mut attributes: impl Iterator<Item = (&'a str, &'a str)>,
    ) -> Result<(), Fault> {
        let refuse = |why: String| Fault::invalid(format!("topic `{}`: {why}", self.0.topic.name));
        let mut task = Task::default();
        attributes
            .try_for_each(|(name, value)| task.read(name, value))
            .map_err(|it| refuse(it.message))?;
        if self.0.log.is_none() && task.deliver_at.is_some_and(|at| Clock::wall() < at) {
            return Err(refuse(format!(
                "it keeps nothing, so nothing can wait for `{}`; use a task_queue",
                attribute::DELIVER_AT
            )));
        }
        if task.reorders && !self.0.signals.reorders() {
            self.0.home.check_tasks().map_err(|it| refuse(it.message))?;
            self.0.signals.set_reorders();
        }
        Ok(())
    }

    /// Returns once a tombstone that the catalog has holds here, with the number of deliveries that it took away.
    pub(crate) async fn interrupted(&self, root: String) -> Result<u32, Fault> {
        self.call(|reply| Message::Tasks(Box::new(TaskCall::Interrupted { root, reply }))).await
    }

    pub(crate) async fn change_task(
        &self,
        subscription: Option<SubscriptionName>,
        claim: Claim,
    ) -> Result<Vec<SubscriptionName>, Fault> {
        self.call(|reply| Message::Tasks(Box::new(TaskCall::Change { subscription, claim, reply })))
            .await
    }

    pub(crate) async fn look(&self, wanted: Wanted) -> Result<Seen, Fault> {
        self.call(|reply| Message::Tasks(Box::new(TaskCall::Look { wanted, reply }))).await
    }
}
