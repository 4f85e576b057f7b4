//! Chooses the subscription whose outcome is a task's result, if the caller names none.

use crate::Topic;
use danube_core::fault::Fault;
use danube_core::name::{SubscriptionName, TopicName};
use danube_core::task::WORKER_SUBSCRIPTION;

impl Topic {
    /// Returns `workers`, or else the only subscription, or `None` if the topic has none.
    ///
    /// # Errors
    /// `Precondition` if the topic, which is called `name`, has several others.
    pub fn result_subscription(
        &self,
        name: &TopicName,
    ) -> Result<Option<&SubscriptionName>, Fault> {
        let mut names = self.subscriptions.keys();
        if self.subscriptions.size() <= 1 {
            return Ok(names.next());
        }
        names.find(|name| name.as_str() == WORKER_SUBSCRIPTION).map(Some).ok_or_else(|| {
            Fault::precondition(format!(
                "topic `{name}` has several subscriptions with results of their own, and none is \
                 `{WORKER_SUBSCRIPTION}`; name the `subscription` that you mean"
            ))
        })
    }
}
