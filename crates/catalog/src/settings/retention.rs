//! Decides the retention of a topic where no user has set one.
//!
//! Invariant: no default limit deletes a pending dead letter, which is one that has been neither
//! replayed nor discarded.

use crate::{Catalog, Topic, TopicRole, is_audit_topic};
use danube_core::name::TopicName;
use danube_core::{Intent, Retention};

impl Catalog {
    /// Returns the retention of `topic` that its overrides are applied to.
    pub fn default_retention(&self, name: &TopicName, topic: &Topic) -> Retention {
        // Earlier versions could create an audit log as a dead-letter topic, with another intent.
        if is_audit_topic(name) {
            return Retention::FOREVER;
        }
        let by_name = Retention::by_default(name, topic.settings.as_ref());
        if !self.has_safe_defaults() {
            return by_name;
        }
        // The broker creates dead-letter topics as event streams, so only another intent is a
        // user's choice.
        let intent = topic.settings.as_ref().map(|settings| settings.intent);
        if intent.is_some_and(|intent| intent != Intent::EventStream) {
            return Retention::of_intent(intent);
        }
        if self.topic_role(name) != TopicRole::DeadLetters {
            return by_name;
        }
        let own = &topic.overrides;
        if own.retention_time_ms.is_some() || own.retention_bytes.is_some() {
            // A limit that is set also deletes pending dead letters, so no default joins it.
            return Retention::FOREVER;
        }
        Retention { keeps_pending: true, ..by_name }
    }
}

#[cfg(test)]
mod tests {
    use crate::change::{Change, Command, ConfigureTopic, CreateTopic};
    use crate::settings::{BrokerDefaults, Limits, TopicSettings};
    use crate::{Catalog, DEAD_LETTERS_KEPT_MS, DEFAULTS_LEVEL, TopicOverrides};
    use danube_core::{Delivery, Intent, Retention, TopicName, WallMs};

    fn name(text: &str) -> TopicName {
        TopicName::parse(&format!("/default/{text}")).expect("well formed")
    }

    fn apply(catalog: &mut Catalog, change: impl Into<Change>) {
        catalog.apply(&Command::new(change.into(), WallMs(1))).expect("the change is accepted");
    }

    fn catalog_with(topics: &[(&str, Intent)]) -> Catalog {
        let mut catalog = Catalog::default();
        catalog.raise_level(DEFAULTS_LEVEL);
        for (topic, intent) in topics {
            let create = CreateTopic {
                name: name(topic),
                partitions: None,
                intent: Some(*intent),
                delivery: Delivery::Reliable,
                schema_subject: None,
                dead_letter_topic: None,
                implicit: false,
            };
            apply(&mut catalog, create);
        }
        catalog
    }

    fn configure(catalog: &mut Catalog, topic: &str, set: TopicOverrides) {
        apply(catalog, ConfigureTopic { topic: name(topic), set, clear: Vec::new() });
    }

    fn retention(catalog: &Catalog, topic: &str) -> Retention {
        let broker = BrokerDefaults {
            limits: Limits::default(),
            max_unacked_messages: 1,
            max_unacked_messages_native: 1,
            message_len_max: 1,
        };
        let name = name(topic);
        let topic = catalog.topic(&name).expect("it exists");
        TopicSettings::resolve(catalog, &name, topic, &broker).retention(topic, |_| true, false)
    }

    #[test]
    fn only_a_limit_that_is_set_deletes_pending_dead_letters() {
        let mut catalog = catalog_with(&[("jobs", Intent::TaskQueue)]);
        let time_ms = Some(DEAD_LETTERS_KEPT_MS);
        let default = Retention { time_ms, keeps_pending: true, ..Retention::FOREVER };
        assert_eq!(retention(&catalog, "jobs-dlq"), default);
        let set = TopicOverrides { retention_bytes: Some(7), ..TopicOverrides::default() };
        configure(&mut catalog, "jobs-dlq", set);
        let by_size = Retention { bytes: Some(7), ..Retention::FOREVER };
        assert_eq!(retention(&catalog, "jobs-dlq"), by_size);
    }

    #[test]
    fn a_stream_keeps_pending_dead_letters_once_a_topic_sends_them_there() {
        let mut catalog =
            catalog_with(&[("jobs", Intent::TaskQueue), ("failed", Intent::EventStream)]);
        assert!(!retention(&catalog, "failed").keeps_pending);
        let before = catalog.clone();
        let dead_letter_topic = Some(name("failed"));
        let set = TopicOverrides { dead_letter_topic, ..TopicOverrides::default() };
        configure(&mut catalog, "jobs", set);
        assert!(retention(&catalog, "failed").keeps_pending);
        let failed = catalog.topic(&name("failed")).expect("it exists");
        assert!(catalog.affected_since(&before).contains(&failed.id));
    }

    #[test]
    fn an_intent_wins_over_the_suffix() {
        let catalog = catalog_with(&[("x-dlq", Intent::AuditLog)]);
        let settings = catalog.topic(&name("x-dlq")).expect("it exists");
        assert_eq!(catalog.default_retention(&name("x-dlq"), settings), Retention::FOREVER);
    }
}
