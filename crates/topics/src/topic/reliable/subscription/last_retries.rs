//! Enters a subscription's last retries into the broker's [`LastRetries`], so that the loss of a
//! consumer of several topics dead-letters only one message. Warns if that may still be the wrong
//! one.

use super::{ReliableSubscription, Turn};
use crate::topic::last_retries::{ConsumerKey, LastRetries, LastRetry};
use danube_core::delivery::{DeliveryNotice, EngineConfig, EngineEvent};
use danube_core::small_map::SmallMap;
use danube_core::{ConsumerId, Offset};
use std::sync::Arc;

/// The message for which each consumer would be blamed for the last time, if it has one.
pub(super) struct LeadRetries {
    all: Arc<LastRetries>,
    own: SmallMap<ConsumerId, (Offset, Arc<LastRetry>)>,
    pub(super) doubt: Doubt,
}

/// Follows the failures of a subscription whose consumer has a buffer but reports no starts. A
/// frozen process looks like one that never acks, and a crash may be due to another broker's topic.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Doubt {
    #[default]
    None,
    /// Such a consumer has connected. `unanswered` has just timed out, or lost its consumer.
    Possible {
        unanswered: Option<Offset>,
    },
    Reported,
}

impl Doubt {
    pub(super) fn on_silent_consumer(&mut self) {
        if *self == Doubt::None {
            *self = Doubt::Possible { unanswered: None };
        }
    }

    /// Returns the first message that uses up its retries without an answer from its consumer.
    pub(super) fn on_notice(&mut self, notice: DeliveryNotice) -> Option<Offset> {
        let Doubt::Possible { unanswered } = self else { return None };
        match notice {
            DeliveryNotice::AckTimeout(offset) | DeliveryNotice::ConsumerGone(offset) => {
                *unanswered = Some(offset);
            }
            DeliveryNotice::Nack(_) => *unanswered = None,
            DeliveryNotice::RetryExhausted(offset) if *unanswered == Some(offset) => {
                *self = Doubt::Reported;
                return Some(offset);
            }
            _ => {}
        }
        None
    }
}

/// Returns how to keep a message that was only buffered from using its last attempt. Returns `None`
/// if the settings already rule that out.
pub(super) fn remedy_for_doubt(config: &EngineConfig) -> Option<&'static str> {
    if config.policy.max_redelivery_count == 0 {
        Some("Upgrade that client, or allow a retry in the failure policy")
    } else if config.queue.blames_only_reported {
        None
    } else {
        Some("To keep retrying, use `danube ctl topics configure TOPIC --queue blame=reported`")
    }
}

impl LeadRetries {
    pub(super) fn new(all: &Arc<LastRetries>) -> LeadRetries {
        LeadRetries { all: Arc::clone(all), own: SmallMap::default(), doubt: Doubt::None }
    }
}

impl ReliableSubscription {
    /// Registers the delivery `ticket` of a last retry, if its loss would dead-letter the message.
    pub(super) fn register_last_retry(
        &mut self,
        turn: &Turn<'_>,
        consumer: ConsumerId,
        offset: Offset,
        ticket: u64,
    ) {
        if self.engine.lead_on_last_retry(consumer) == Some(offset)
            && let Some(name) = self.names.get(&consumer)
            && let Some(queue) = self.streams.get(&consumer)
        {
            let retry = Arc::new(self.last_retries.all.register(ConsumerKey {
                namespace: turn.topic.name.namespace(),
                subscription: self.name.clone(),
                consumer: name.clone(),
            }));
            queue.watch_last_retry(ticket, &retry);
            self.last_retries.own.insert(consumer, (offset, retry));
        }
    }

    /// Removes the last retries whose deliveries have ended.
    #[inline]
    pub(super) fn prune_last_retries(&mut self) {
        if self.last_retries.own.is_empty() {
            return;
        }
        let has_ended = |consumer, offset| self.engine.lead_on_last_retry(consumer) != Some(offset);
        let own = self.last_retries.own.iter();
        let ended = own.filter(|(consumer, (offset, _))| has_ended(**consumer, *offset));
        for consumer in ended.map(|(consumer, _)| *consumer).collect::<Vec<_>>() {
            self.last_retries.own.remove(&consumer);
        }
    }

    /// Returns the event that must precede the loss of `consumer`, if its application cannot have
    /// reached this topic's last retry.
    pub(super) fn excuse_last_retry(&self, consumer: ConsumerId) -> Option<EngineEvent> {
        let (_, retry) = self.last_retries.own.get(&consumer)?;
        retry.on_lost().then_some(EngineEvent::LeadWasBehind { consumer })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use DeliveryNotice::{AckTimeout, ConsumerGone, Nack, RetryExhausted};
    use danube_core::{FailurePolicy, SubscriptionType};

    fn reported(doubt: &mut Doubt, notices: &[fn(Offset) -> DeliveryNotice]) -> usize {
        notices.iter().filter_map(|notice| doubt.on_notice(notice(Offset(7)))).count()
    }

    #[test]
    fn the_setting_is_recommended_only_where_it_helps() {
        let remedy = |max_redelivery_count, blames_only_reported| {
            let policy = FailurePolicy { max_redelivery_count, ..FailurePolicy::default() };
            let mut config = EngineConfig::new(SubscriptionType::Shared, policy, 1);
            Arc::make_mut(&mut config.queue).blames_only_reported = blames_only_reported;
            remedy_for_doubt(&config).map(|text| text.contains("blame=reported"))
        };
        assert_eq!([remedy(1, false), remedy(1, true)], [Some(true), None]);
        assert_eq!([remedy(0, false), remedy(0, true)], [Some(false); 2]);
    }

    #[test]
    fn only_the_first_unanswered_last_attempt_of_a_silent_consumer_is_reported() {
        let mut doubt = Doubt::default();
        assert_eq!(reported(&mut doubt, &[AckTimeout, RetryExhausted]), 0);
        doubt.on_silent_consumer();
        assert_eq!(reported(&mut doubt, &[AckTimeout, Nack, RetryExhausted]), 0);
        assert_eq!(reported(&mut doubt, &[ConsumerGone, RetryExhausted]), 1);
        doubt.on_silent_consumer();
        assert_eq!(reported(&mut doubt, &[AckTimeout, RetryExhausted]), 0);
    }
}
