//! Decides what users are told about messages that are published while a topic has no subscription.

use crate::{Catalog, Topic};
use danube_core::intent::Delivery;
use danube_core::name::TopicName;

/// What happens to a message that is published while the topic has no subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnsubscribedOutcome {
    /// The message is dropped, because the topic stores nothing.
    Lost,
    /// The message is stored and delivered to the first subscription.
    Waits,
}

impl UnsubscribedOutcome {
    /// Returns what happens to messages published to the topic now. Returns `None` if the topic has
    /// a subscription, or if the next one would skip them because an upgrade is not finalized.
    pub fn of(catalog: &Catalog, name: &TopicName, topic: &Topic) -> Option<UnsubscribedOutcome> {
        if !topic.subscriptions.is_empty() {
            return None;
        }
        match topic.delivery {
            Delivery::NonReliable => Some(UnsubscribedOutcome::Lost),
            Delivery::Reliable => catalog
                .first_subscription_gets_backlog(name, topic)
                .then_some(UnsubscribedOutcome::Waits),
        }
    }

    /// Returns a sentence that explains to a user what happens to messages while the topic has no
    /// subscription.
    pub fn describe(self, name: &TopicName) -> String {
        match self {
            UnsubscribedOutcome::Lost => format!(
                "topic `{name}` has no subscription and stores nothing: messages published \
                 now are lost; subscribe first, or create topics with an intent that stores \
                 messages, such as task_queue"
            ),
            UnsubscribedOutcome::Waits => format!(
                "topic `{name}` has no subscription: its messages are stored and will be \
                 delivered to the next subscription"
            ),
        }
    }
}

impl Catalog {
    /// Returns a warning for producers if the topic has no subscription and new messages would
    /// reach no consumer. Topics with an intent get no warning, because that behaviour was chosen
    /// explicitly.
    pub fn no_subscription_warning(&self, name: &TopicName) -> Option<String> {
        let topic = self.topic(name).filter(|topic| topic.settings.is_none())?;
        let outcome = UnsubscribedOutcome::of(self, name, topic)?;
        (outcome == UnsubscribedOutcome::Lost).then(|| outcome.describe(&name.base()))
    }
}
