//! Decides where a new subscription starts if it names no position.

use crate::{Catalog, Subscription, Topic};
use danube_core::ids::Offset;
use danube_core::intent::StreamSettings;
use danube_core::name::TopicName;
use std::ops::Range;

impl Topic {
    /// Returns the end of the messages that a branch shares with its source, or 0 for other topics.
    pub fn inherited_end(&self) -> Offset {
        self.branch_of.as_ref().map_or(Offset(0), |branch| branch.end)
    }
}

impl Catalog {
    /// Returns where a new subscription starts, given the `retained` offsets and the cursor of each
    /// existing subscription: at the earliest message, or on a task queue at the earliest
    /// unfinished one. What a branch has inherited is left out.
    ///
    /// A queue that expires when idle is read from its earliest message too, because the
    /// subscription may have existed before the queue last expired.
    pub fn default_start_offset(
        &self,
        name: &TopicName,
        topic: &Topic,
        retained: Range<Offset>,
        cursor_of: impl Fn(&Subscription) -> Offset,
    ) -> Offset {
        if !self.has_safe_defaults() {
            return self.compatible_start_offset(name, topic, retained);
        }
        let mut start = self.unsubscribed_start(name, topic);
        if topic.has_task_intent() && self.expires_after_idle_ms(name).is_none() {
            let cursors = topic.runners().map(|(_, subscription)| cursor_of(subscription));
            start = cursors.min().unwrap_or(start);
        }
        start.max(topic.inherited_end()).max(topic.chains_end).clamp(retained.start, retained.end)
    }

    /// Returns the offset from which the messages of a topic without a subscription wait for the
    /// next one. The unfinished tasks of a queue end with its last subscription.
    pub fn unsubscribed_start(&self, name: &TopicName, topic: &Topic) -> Offset {
        let holds_tasks = topic.has_task_intent() || topic.has_names;
        if self.expires_after_idle_ms(name).is_some() {
            Offset(0)
        } else if holds_tasks || !self.has_safe_defaults() {
            topic.unsubscribed_from
        } else {
            topic.inherited_end()
        }
    }

    /// Returns where a new subscription of the compatible API starts. Its clients expect the end of
    /// the log, and cannot tell "latest" from "not given".
    ///
    /// On a topic whose messages must all be processed, a subscription that finds no other starts
    /// at the first message published with no subscription. On a topic that expires when idle,
    /// every subscription starts at the earliest offset.
    pub fn compatible_start_offset(
        &self,
        name: &TopicName,
        topic: &Topic,
        retained: Range<Offset>,
    ) -> Offset {
        if self.expires_after_idle_ms(name).is_some() {
            retained.start
        } else if !topic.is_subscribed() && must_process_all(name, topic) {
            topic.unsubscribed_from.clamp(retained.start, retained.end)
        } else {
            retained.end
        }
    }

    /// Returns whether the first subscription of a reliable topic gets the messages before it.
    pub(super) fn first_subscription_gets_backlog(&self, name: &TopicName, topic: &Topic) -> bool {
        self.has_safe_defaults()
            || must_process_all(name, topic)
            || self.expires_after_idle_ms(name).is_some()
    }
}

fn must_process_all(name: &TopicName, topic: &Topic) -> bool {
    let waits = |settings: &StreamSettings| settings.intent.waits_for_subscription();
    name.is_dead_letter() || topic.settings.as_ref().is_some_and(waits)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DEFAULTS_LEVEL;
    use crate::change::{
        BranchTopic, Change, Command, CreateSubscription, CreateTopic, DeleteSubscription,
    };
    use crate::settings::UnsubscribedOutcome;
    use danube_core::name::SubscriptionName;
    use danube_core::{Delivery, Intent, SubscriptionType, WallMs};
    use expect_test::expect;

    fn apply(catalog: &mut Catalog, change: impl Into<Change>) {
        catalog.apply(&Command::new(change.into(), WallMs(1))).expect("the change is accepted");
    }

    /// Describes a topic that retains 10 to 90, and whose subscriptions have reached 30.
    fn summary(catalog: &Catalog, name: &TopicName) -> String {
        let topic = catalog.topic(name).expect("it exists");
        let retained = Offset(10)..Offset(90);
        let start = catalog.default_start_offset(name, topic, retained.clone(), |_| Offset(30));
        let compatible = catalog.compatible_start_offset(name, topic, retained);
        let outcome = UnsubscribedOutcome::of(catalog, name, topic);
        assert_eq!(catalog.no_subscription_warning(name), None);
        format!("{start}/{compatible} {outcome:?}")
    }

    fn table(level: u32) -> String {
        let mut table = String::new();
        let intents = [Intent::EventStream, Intent::TaskQueue, Intent::AuditLog];
        for intent in intents.map(Some).into_iter().chain([None]) {
            let mut catalog = Catalog::default();
            catalog.raise_level(level);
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
            let first = summary(&catalog, &name);
            let subscription = SubscriptionName::parse("s").expect("well formed");
            let subscribe = CreateSubscription {
                topic: name.clone(),
                subscription: subscription.clone(),
                kind: SubscriptionType::Shared,
                starts: Default::default(),
            };
            apply(&mut catalog, subscribe);
            let second = summary(&catalog, &name);
            let ends = [(name.clone(), Offset(50))].into();
            apply(&mut catalog, DeleteSubscription { topic: name.clone(), subscription, ends });
            let later = summary(&catalog, &name);
            let target = TopicName::parse("/default/b").expect("well formed");
            let ends = vec![Offset(70)];
            apply(&mut catalog, BranchTopic { source: name, target: target.clone(), ends });
            let branch = summary(&catalog, &target);
            let intent = intent.map_or("none", Intent::as_str);
            table +=
                &format!("{intent}: {first}, second {second}, later {later}, branch {branch}\n");
        }
        table
    }

    #[test]
    fn a_subscription_starts_at_the_earliest_message_except_in_the_compatible_api() {
        expect![[r#"
            event_stream: 10/90 Some(Waits), second 10/90 None, later 10/90 Some(Waits), branch 70/90 Some(Waits)
            task_queue: 10/10 Some(Waits), second 30/90 None, later 50/50 Some(Waits), branch 70/70 Some(Waits)
            audit_log: 10/10 Some(Waits), second 10/90 None, later 10/50 Some(Waits), branch 70/70 Some(Waits)
            none: 10/90 Some(Waits), second 10/90 None, later 10/90 Some(Waits), branch 70/90 Some(Waits)
        "#]]
        .assert_eq(&table(DEFAULTS_LEVEL));
    }

    #[test]
    fn brokers_of_different_versions_agree_until_the_upgrade_is_finalized() {
        expect![[r#"
            event_stream: 90/90 None, second 90/90 None, later 90/90 None, branch 90/90 None
            task_queue: 10/10 Some(Waits), second 90/90 None, later 50/50 Some(Waits), branch 70/70 Some(Waits)
            audit_log: 10/10 Some(Waits), second 90/90 None, later 50/50 Some(Waits), branch 70/70 Some(Waits)
            none: 90/90 None, second 90/90 None, later 90/90 None, branch 90/90 None
        "#]]
        .assert_eq(&table(DEFAULTS_LEVEL - 1));
    }
}
