//! Enters a subscription's last retries into the broker's [`LastRetries`], so that the loss of a
//! consumer of several topics dead-letters only one message.

use super::{ReliableSubscription, Turn};
use crate::topic::last_retries::{ConsumerKey, LastRetries, LastRetry};
use danube_core::delivery::EngineEvent;
use danube_core::small_map::SmallMap;
use danube_core::{ConsumerId, Offset};
use std::sync::Arc;

/// The message for which each consumer would be blamed for the last time, if it has one.
pub(super) struct LeadRetries {
    all: Arc<LastRetries>,
    own: SmallMap<ConsumerId, (Offset, Arc<LastRetry>)>,
}

impl LeadRetries {
    pub(super) fn new(all: &Arc<LastRetries>) -> LeadRetries {
        LeadRetries { all: Arc::clone(all), own: SmallMap::default() }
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
