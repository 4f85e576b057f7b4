//! Decides which subscriptions get the copy of a replayed dead letter.

use danube_core::{Fault, SubscriptionName, TopicName};
use danube_wire::proto::control::ReplayDeadLettersRequest;
use danube_wire::record::{Record, header};

/// The subscriptions that a replay is meant for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Audience {
    /// The subscription in which the message failed. In a topic that has never had the message, it
    /// is a new one for all.
    Failed,
    /// The subscription with the name of the one in which the message failed, in any topic.
    FailedName,
    All,
}

impl Audience {
    pub(super) fn of(request: &ReplayDeadLettersRequest) -> Result<Audience, Fault> {
        match (request.only_failed_subscription, request.all_subscriptions) {
            (false, false) => Ok(Audience::Failed),
            (true, false) => Ok(Audience::FailedName),
            (false, true) => Ok(Audience::All),
            (true, true) => Err(Fault::invalid(
                "`only_failed_subscription` and `all_subscriptions` exclude each other",
            )),
        }
    }

    /// Returns the only subscription of `to` that gets the copy of `dead_letter`, or `None` if all
    /// do. A dead letter without a subscription, such as a refused MQTT message, has reached none.
    pub(super) fn only(
        self,
        dead_letter: &Record,
        to: &TopicName,
    ) -> Result<Option<SubscriptionName>, Fault> {
        let origin = dead_letter.attribute(header::ORIGINAL_TOPIC);
        let origin = origin.and_then(|name| TopicName::parse(name).ok());
        let failed_in = dead_letter.failed_task().map(|task| task.topic);
        let is_limited = match self {
            Audience::Failed => origin.iter().chain(&failed_in).any(|of| of.base() == to.base()),
            Audience::FailedName => true,
            Audience::All => false,
        };
        let failed = dead_letter.attribute(header::ORIGINAL_SUBSCRIPTION);
        failed.filter(|_| is_limited).map(SubscriptionName::parse).transpose()
    }
}
