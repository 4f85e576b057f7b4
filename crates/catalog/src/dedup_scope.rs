//! Decides what a topic's deduplication keys cover, and which messages it refuses for that.

use crate::{Catalog, Schedule, Topic};
use danube_core::fault::Fault;
use danube_core::intent::Delivery;
use danube_core::key_moves::RoutingHash;
use danube_core::name::TopicName;
use danube_core::task::attribute::DEDUP_KEY;
use danube_core::task::{
    DEDUP_SCOPE, DedupScope, QueuePolicy, check_routed_by_dedup_key, partition_key,
};

impl Topic {
    /// Returns whether this topic, named `name`, is a partition that stores messages.
    pub(crate) fn is_stored_partition(&self, name: &TopicName) -> bool {
        self.delivery == Delivery::Reliable && name.partition().is_some()
    }

    /// Returns the scope of the topic's deduplication keys, given its parsed queue settings.
    pub(crate) fn dedup_scope(&self, queue: &QueuePolicy) -> DedupScope {
        if self.dedups_by_routing_key && !self.overrides.queue.contains_key(DEDUP_SCOPE) {
            return DedupScope::RoutingKey;
        }
        queue.dedup_scope
    }
}

impl Catalog {
    /// Returns whether `name` is a partition of a topic whose deduplication keys cover all its
    /// partitions.
    pub(crate) fn dedups_across_partitions(
        &self,
        name: &TopicName,
        topic: &Topic,
        queue: &QueuePolicy,
    ) -> bool {
        self.has_safe_defaults()
            && topic.dedup_scope(queue) == DedupScope::Topic
            && topic.is_stored_partition(name)
    }

    /// Checks that `dedup_key` selects the partition `name`, or did so before partitions were
    /// added, because a producer learns of those a little later.
    ///
    /// # Errors
    /// `Invalid` if the key's duplicates are in another partition.
    pub fn check_dedup_partition(&self, name: &TopicName, dedup_key: &str) -> Result<(), Fault> {
        let Some((base, index)) = name.partition() else { return Ok(()) };
        let history = self.partition_history(&base);
        if history.latest_stay(RoutingHash::of(dedup_key), index).is_some() {
            return Ok(());
        }
        Err(Fault::invalid(format!(
            "the message's deduplication key does not select the partition `{name}`, so its \
             duplicates would not be found; publish to `{base}`, or give it that key as its \
             routing key too"
        )))
    }

    /// Returns the key that selects the partition which fires `schedule`. Below level 23 only the
    /// routing key counts, so that brokers of different versions agree.
    pub fn schedule_partition_key<'a>(&self, schedule: &'a Schedule) -> Option<&'a str> {
        partition_key(schedule.key.as_deref(), |name| {
            schedule.attributes.get(name).filter(|_| self.has_safe_defaults()).map(String::as_str)
        })
    }

    /// Fails if the partition `name` would refuse the messages of one of its schedules for their
    /// keys.
    pub(crate) fn check_schedule_keys(&self, name: &TopicName) -> Result<(), Fault> {
        let Some(topic) = self.topic(name) else { return Ok(()) };
        let queue = QueuePolicy::parse(&topic.overrides.queue)?;
        if !self.dedups_across_partitions(name, topic, &queue) {
            return Ok(());
        }
        for (label, schedule) in &topic.overrides.schedules {
            let dedup_key = schedule.attributes.get(DEDUP_KEY).map(String::as_str);
            check_routed_by_dedup_key(name, schedule.key.as_deref(), dedup_key).map_err(
                |fault| Fault::invalid(format!("schedule `{label}`: {}", fault.message)),
            )?;
        }
        Ok(())
    }

    /// Gives the existing partitioned topics the scope that they have had in effect.
    pub(crate) fn scope_existing_dedup_keys(&mut self) {
        let partitions: Vec<TopicName> = self
            .topics()
            .filter(|(name, topic)| topic.is_stored_partition(name))
            .map(|(name, _)| name.clone())
            .collect();
        for name in partitions {
            self.topic_mut(&name).expect("the catalog listed it").dedups_by_routing_key = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::{AddPartitions, Change, Command, ConfigureTopic, CreateTopic};
    use crate::settings::{BrokerDefaults, Limits, TopicSettings};
    use crate::{DEFAULTS_LEVEL, MIN_LEVEL, TopicOverrides};
    use danube_core::WallMs;

    fn name(topic: &str) -> TopicName {
        TopicName::parse(&format!("/default/{topic}")).expect("well formed")
    }

    fn apply(catalog: &mut Catalog, change: impl Into<Change>) -> Result<(), Fault> {
        catalog.apply(&Command::new(change.into(), WallMs(1))).map(drop)
    }

    fn create(catalog: &mut Catalog, topic: &str, partitions: Option<u32>) {
        let create = CreateTopic {
            name: name(topic),
            partitions,
            intent: None,
            delivery: Delivery::Reliable,
            schema_subject: None,
            dead_letter_topic: None,
            implicit: false,
        };
        apply(catalog, create).expect("created");
    }

    fn scope(catalog: &Catalog, topic: &str) -> (DedupScope, bool) {
        let name = name(topic);
        let record = catalog.topic(&name).expect("it exists");
        let broker = BrokerDefaults {
            limits: Limits::default(),
            max_unacked_messages: 1,
            max_unacked_messages_native: 1,
            message_len_max: 1,
        };
        let settings = TopicSettings::resolve(catalog, &name, record, &broker);
        (settings.queue.dedup_scope, settings.dedups_across_partitions)
    }

    #[test]
    fn partitioned_topics_from_before_the_upgrade_keep_accepting_both_keys() {
        let mut catalog = Catalog::default();
        catalog.raise_level(MIN_LEVEL);
        create(&mut catalog, "old", Some(2));
        create(&mut catalog, "plain", None);
        assert_eq!(scope(&catalog, "old-part-0"), (DedupScope::Topic, false));
        catalog.raise_level(DEFAULTS_LEVEL);
        create(&mut catalog, "new", Some(2));
        apply(&mut catalog, AddPartitions { topic: name("old"), partitions: 3 }).expect("added");
        assert_eq!(scope(&catalog, "old-part-0"), (DedupScope::RoutingKey, false));
        assert_eq!(scope(&catalog, "old-part-2"), (DedupScope::RoutingKey, false));
        assert_eq!(scope(&catalog, "plain"), (DedupScope::Topic, false));
        assert_eq!(scope(&catalog, "new-part-1"), (DedupScope::Topic, true));
    }

    #[test]
    fn a_schedule_with_both_keys_needs_the_scope() {
        let mut catalog = Catalog::default();
        catalog.raise_level(DEFAULTS_LEVEL);
        create(&mut catalog, "jobs", Some(2));
        let schedule = Schedule {
            every: Some("1h".to_owned()),
            key: Some("eu".to_owned()),
            attributes: [(DEDUP_KEY.to_owned(), "report".to_owned())].into(),
            ..Schedule::default()
        };
        let mut set = TopicOverrides::default();
        set.schedules.insert("hourly".to_owned(), schedule);
        let configure = |set, clear| ConfigureTopic { topic: name("jobs"), set, clear };
        let refusal = apply(&mut catalog, configure(set.clone(), Vec::new())).expect_err("refused");
        assert!(refusal.message.contains("dedup_scope=routing_key"), "{refusal}");
        set.queue.insert(DEDUP_SCOPE.to_owned(), "routing_key".to_owned());
        apply(&mut catalog, configure(set, Vec::new())).expect("it has the scope");
        let clear = configure(TopicOverrides::default(), vec!["queue.dedup_scope".to_owned()]);
        apply(&mut catalog, clear).expect_err("the schedule needs it");
    }
}
