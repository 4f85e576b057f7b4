//! Applies a subscription's setting `ordered`, and warns of a subscription that seems to need it.

use super::{ReliableSubscription, Turn};
use crate::topic::TopicIdentity;
use danube_core::delivery::{EngineEvent, Overtaking};

#[derive(Debug, Clone, Copy)]
pub(super) struct OrderSettings {
    /// The subscription's own setting. The topic's can also make it ordered.
    is_declared: bool,
    /// Whether each delivery waits until the acks before it are journaled. After a crash, only the
    /// last message is then repeated. A stream cannot stop doing so, so this is never reset.
    pub(super) awaits_acks: bool,
}

impl OrderSettings {
    pub(super) fn new(topic: &TopicIdentity, record: &danube_catalog::Subscription) -> Self {
        let mut settings = OrderSettings { is_declared: record.is_ordered, awaits_acks: false };
        settings.awaits_acks = settings.is_ordered(topic);
        settings
    }

    pub(super) fn is_ordered(self, topic: &TopicIdentity) -> bool {
        self.is_declared || topic.settings.load().is_ordered
    }
}

impl ReliableSubscription {
    pub(super) fn set_declared_order(&mut self, turn: &mut Turn<'_>, is_declared: bool) {
        if std::mem::replace(&mut self.order.is_declared, is_declared) != is_declared {
            self.apply_queue_policy(turn);
        }
    }

    /// Tells the engine and the streams if the subscription has become ordered or unordered.
    pub(super) fn apply_order(&mut self, turn: &mut Turn<'_>) {
        let is_ordered = self.order.is_ordered(turn.topic);
        if is_ordered == self.engine.config().is_ordered {
            return;
        }
        let mut events = self.withdraw_all();
        events.push(EngineEvent::OrderChanged { is_ordered });
        self.streams.values().for_each(|queue| queue.set_ordered(is_ordered));
        self.order.awaits_acks |= is_ordered;
        self.reorders = false;
        self.step_all(turn, events);
    }

    /// Logs and returns a warning if an ack has overtaken a failed message for the first time.
    pub(super) fn warn_of_overtaking(&mut self, turn: &Turn<'_>) -> Option<Box<str>> {
        let Overtaking { failed, by } = self.engine.take_overtaking()?;
        let topic = &turn.topic.name;
        let subscription = &self.name;
        let warning = format!(
            "subscription `{subscription}` of `{topic}` has processed offset {by} before offset \
             {failed}, which has failed and is still being retried: the policy `block` applies \
             only after the last retry. To keep the order, run `danube ctl topics \
             create-subscription {} -s {subscription} --type {} --ordered`",
            topic.base(),
            self.kind.as_str()
        );
        tracing::warn!(%topic, %subscription, "{warning}");
        Some(warning.into())
    }
}
