//! Decides what happens to messages that are published while a topic has no subscription: where the
//! next subscription starts, and what warning producers get. Both are computed here so that they
//! agree.

use crate::{Catalog, Topic};
use danube_core::ids::Offset;
use danube_core::intent::{Delivery, StreamSettings};
use danube_core::name::TopicName;
use std::ops::Range;

/// What happens to a message that is published while the topic has no subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnsubscribedOutcome {
    /// The message is dropped, because the topic stores nothing.
    Lost,
    /// The message is stored, but a later subscription starts after it unless it requests an
    /// earlier position.
    Skipped,
    /// The message is stored and delivered to the first subscription.
    Waits,
}

impl UnsubscribedOutcome {
    /// Returns what happens to messages published to the topic now, or `None` if the topic has a
    /// subscription.
    pub fn of(catalog: &Catalog, name: &TopicName, topic: &Topic) -> Option<UnsubscribedOutcome> {
        if !topic.subscriptions.is_empty() {
            return None;
        }
        let waits = holds_for_next_subscription(name, topic)
            || catalog.expires_after_idle_ms(name).is_some();
        Some(match topic.delivery {
            Delivery::NonReliable => UnsubscribedOutcome::Lost,
            Delivery::Reliable if waits => UnsubscribedOutcome::Waits,
            Delivery::Reliable => UnsubscribedOutcome::Skipped,
        })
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
            UnsubscribedOutcome::Skipped => format!(
                "topic `{name}` has no subscription: messages published now are stored, but \
                 a new subscription skips them unless it starts from the earliest offset"
            ),
            UnsubscribedOutcome::Waits => format!(
                "topic `{name}` has no subscription: its messages are stored and will be \
                 delivered to the next subscription"
            ),
        }
    }
}

/// Returns whether messages published while the topic has no subscription must be delivered to the
/// next subscription.
fn holds_for_next_subscription(name: &TopicName, topic: &Topic) -> bool {
    let waits = |settings: &StreamSettings| settings.intent.waits_for_subscription();
    name.is_dead_letter() || topic.settings.as_ref().is_some_and(waits)
}

impl Catalog {
    /// Returns the default start offset for a new subscription, given the range `retained` of
    /// readable offsets.
    ///
    /// Normally this is the end of the log. On a topic whose messages must all be processed, a
    /// subscription that finds no other starts at the first message published with no subscription.
    /// On a topic that expires when idle, every subscription starts at the earliest offset, because
    /// it may have existed before the topic last expired.
    pub fn default_start_offset(
        &self,
        name: &TopicName,
        topic: &Topic,
        retained: Range<Offset>,
    ) -> Offset {
        if self.expires_after_idle_ms(name).is_some() {
            retained.start
        } else if !topic.is_subscribed() && holds_for_next_subscription(name, topic) {
            topic.unsubscribed_from.clamp(retained.start, retained.end)
        } else {
            retained.end
        }
    }

    /// Returns a warning for producers if the topic has no subscription and new messages would
    /// reach no consumer. Topics with an intent get no warning, because that behaviour was chosen
    /// explicitly.
    pub fn no_subscription_warning(&self, name: &TopicName) -> Option<String> {
        let topic = self.topic(name).filter(|topic| topic.settings.is_none())?;
        let outcome = UnsubscribedOutcome::of(self, name, topic)?;
        (outcome != UnsubscribedOutcome::Waits).then(|| outcome.describe(&name.base()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::{Change, Command, CreateSubscription, CreateTopic, DeleteSubscription};
    use danube_core::name::SubscriptionName;
    use danube_core::{Intent, SubscriptionType, WallMs};
    use expect_test::expect;

    fn apply(catalog: &mut Catalog, change: impl Into<Change>) {
        catalog.apply(&Command::new(change.into(), WallMs(1))).expect("the change is accepted");
    }

    fn summary(catalog: &Catalog, name: &TopicName) -> String {
        let topic = catalog.topic(name).expect("it exists");
        let outcome = UnsubscribedOutcome::of(catalog, name, topic);
        let warns = if catalog.no_subscription_warning(name).is_some() { ", warns" } else { "" };
        let start = catalog.default_start_offset(name, topic, Offset(10)..Offset(90));
        format!("begins at {start}: {outcome:?}{warns}\n")
    }

    #[test]
    fn the_default_start_offset_depends_on_the_intent() {
        let mut table = String::new();
        let intents = [Intent::Realtime, Intent::EventStream, Intent::TaskQueue, Intent::AuditLog];
        for intent in intents.map(Some).into_iter().chain([None]) {
            let mut catalog = Catalog::default();
            let name = TopicName::parse("/default/t").expect("well formed");
            let create = CreateTopic {
                name: name.clone(),
                partitions: None,
                intent,
                delivery: Delivery::Reliable,
                schema_subject: None,
                dead_letter_topic: None,
                implicit: false,
            };
            apply(&mut catalog, create);
            table +=
                &format!("{}: {}", intent.map_or("none", Intent::as_str), summary(&catalog, &name));
            if intent == Some(Intent::TaskQueue) {
                table += &format!(
                    "its dead letters: {}",
                    summary(&catalog, &name.dead_letter().expect("short"))
                );
                let subscription = SubscriptionName::parse("s").expect("well formed");
                apply(
                    &mut catalog,
                    CreateSubscription {
                        topic: name.clone(),
                        subscription: subscription.clone(),
                        kind: SubscriptionType::Shared,
                        starts: Default::default(),
                    },
                );
                table += &format!("with a subscription: {}", summary(&catalog, &name));
                let ends = [(name.clone(), Offset(50))].into();
                apply(&mut catalog, DeleteSubscription { topic: name.clone(), subscription, ends });
                table += &format!("after it: {}", summary(&catalog, &name));
            }
        }
        expect![[r#"
            realtime: begins at 90: Some(Lost)
            event_stream: begins at 90: Some(Skipped)
            task_queue: begins at 10: Some(Waits)
            its dead letters: begins at 10: Some(Waits)
            with a subscription: begins at 90: None
            after it: begins at 50: Some(Waits)
            audit_log: begins at 10: Some(Waits)
            none: begins at 90: Some(Skipped), warns
        "#]]
        .assert_eq(&table);
    }
}
