//! Decides on which terms a consumer may use a subscription.
//!
//! Invariant: on a topic that stores messages, a consumer neither changes the type of a
//! subscription, nor creates one that was deleted.

use crate::topic::DeletedSubscription;
use crate::{Catalog, Topic};
use danube_core::{Delivery, Fault, Offset, Reason, SubscriptionName, SubscriptionType, TopicName};

/// Maximum number of deleted subscriptions that a topic keeps consumers from creating again. The
/// oldest is forgotten first.
const RETIRED_SUBSCRIPTIONS_MAX: usize = 32;

impl Catalog {
    /// Returns the type of the subscription for a consumer that has `requested` a type, or none.
    ///
    /// # Errors
    /// `Precondition` if the subscription has another type.
    pub fn consumer_type(
        &self,
        partition: &TopicName,
        subscription: &SubscriptionName,
        requested: Option<SubscriptionType>,
    ) -> Result<SubscriptionType, Fault> {
        let fixed = self.fixed_type(partition, subscription);
        if let (Some(stored), Some(requested)) = (fixed, requested)
            && stored != requested
        {
            let base = partition.base();
            let stored = stored.as_str();
            let requested = requested.as_str();
            return Err(Fault::precondition(format!(
                "subscription `{subscription}` of `{base}` is {stored}, and the consumer asks for \
                 {requested}; omit the consumer's type, or run `danube ctl topics \
                 create-subscription {base} -s {subscription} --type {requested}`"
            )));
        }
        let record = self.topic(partition).and_then(|topic| topic.subscriptions.get(subscription));
        Ok(requested.or(record.map(|record| record.kind)).unwrap_or(SubscriptionType::Shared))
    }

    /// Returns the type of a subscription, if consumers cannot choose it. On a topic that stores
    /// nothing, a subscription has no state apart from its consumers, so the first of them chooses.
    pub fn fixed_type(
        &self,
        partition: &TopicName,
        subscription: &SubscriptionName,
    ) -> Option<SubscriptionType> {
        let topic = self.topic(partition).filter(|topic| topic.delivery == Delivery::Reliable)?;
        topic.subscriptions.get(subscription).map(|record| record.kind)
    }

    /// Fails if a consumer would create a subscription that was deleted.
    pub fn check_not_retired(
        &self,
        partition: &TopicName,
        subscription: &SubscriptionName,
    ) -> Result<(), Fault> {
        let Some(topic) = self.topic(partition) else { return Ok(()) };
        if topic.subscriptions.contains_key(subscription) {
            return Ok(());
        }
        // A partition that was added after the deletion has no record of its own.
        let base = partition.base();
        let has_retired = |topic: &Topic| topic.has_retired(subscription);
        if has_retired(topic) || self.first_partition(&base).is_some_and(has_retired) {
            return Err(Fault::precondition(format!(
                "subscription `{subscription}` of `{base}` was deleted, so no consumer creates it \
                 again; to use it, run `danube ctl topics create-subscription {base} -s \
                 {subscription}`"
            ))
            .because(Reason::SubscriptionDeleted));
        }
        Ok(())
    }

    /// Fails unless a worker that names no subscription may use `partition`. Elsewhere than on a
    /// task queue, two services would share the default one, and each would miss messages.
    pub fn check_default_subscription(&self, partition: &TopicName) -> Result<(), Fault> {
        if self.topic(partition).is_none_or(Topic::has_task_intent) {
            return Ok(());
        }
        Err(Fault::precondition(format!(
            "`{}` is not a task queue, so a worker must name its subscription; give each service \
             its own `subscription`",
            partition.base()
        )))
    }
}

impl Topic {
    fn has_retired(&self, name: &SubscriptionName) -> bool {
        self.deleted_subscriptions.iter().any(|deleted| deleted.is_retired && deleted.name == *name)
    }

    /// Keeps consumers from creating the subscription `name`, which was just deleted.
    pub(crate) fn retire(&mut self, name: &SubscriptionName) {
        if self.delivery != Delivery::Reliable {
            return;
        }
        let deleted = &mut *self.deleted_subscriptions;
        deleted.retain(|earlier| earlier.name != *name);
        if deleted.len() >= RETIRED_SUBSCRIPTIONS_MAX {
            deleted.remove(0);
        }
        deleted.push(DeletedSubscription { name: name.clone(), end: Offset(0), is_retired: true });
    }

    pub(crate) fn end_retirement(&mut self, name: &SubscriptionName) {
        if self.has_retired(name) {
            self.deleted_subscriptions.retain(|deleted| deleted.name != *name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DEFAULTS_LEVEL;
    use crate::change::{
        AttachConsumer, Change, Command, CreateSubscription, CreateTopic, DeleteSubscription,
    };
    use danube_core::name::ConsumerName;
    use danube_core::{FaultKind, WallMs};
    use std::collections::BTreeMap;

    fn orders() -> TopicName {
        TopicName::parse("/default/orders").expect("a valid name")
    }

    fn billing() -> SubscriptionName {
        SubscriptionName::parse("billing").expect("a valid name")
    }

    fn apply(catalog: &mut Catalog, change: impl Into<Change>) -> Result<(), FaultKind> {
        catalog.apply(&Command::new(change.into(), WallMs(1))).map(drop).map_err(|fault| fault.kind)
    }

    fn create(catalog: &mut Catalog, kind: SubscriptionType) {
        let starts = BTreeMap::new();
        let create = CreateSubscription { topic: orders(), subscription: billing(), kind, starts };
        apply(catalog, create).expect("created");
    }

    fn delete(catalog: &mut Catalog) {
        let ends = BTreeMap::new();
        let delete = DeleteSubscription { topic: orders(), subscription: billing(), ends };
        apply(catalog, delete).expect("deleted");
    }

    fn attach_as_shared(catalog: &mut Catalog) -> Result<(), FaultKind> {
        let attach = AttachConsumer {
            topic: catalog.topic(&orders()).expect("the topic").id,
            subscription: billing(),
            kind: SubscriptionType::Shared,
            start: Offset(0),
            consumer: ConsumerName::parse("c").expect("a valid name"),
            key_filters: Vec::new(),
            token: None,
        };
        apply(catalog, attach)
    }

    fn with_key_shared_billing(level: u32) -> Catalog {
        let mut catalog = Catalog::default();
        catalog.raise_level(level);
        let topic = CreateTopic {
            name: orders(),
            partitions: None,
            intent: None,
            delivery: Delivery::Reliable,
            schema_subject: None,
            dead_letter_topic: None,
            implicit: false,
        };
        apply(&mut catalog, topic).expect("created");
        create(&mut catalog, SubscriptionType::KeyShared);
        catalog
    }

    #[test]
    fn a_consumer_takes_the_stored_type_or_is_refused() {
        let mut catalog = with_key_shared_billing(DEFAULTS_LEVEL);
        // This consumer has raced with the creation, and has not seen the type.
        attach_as_shared(&mut catalog).expect("recorded");
        let type_for = |requested| {
            catalog.consumer_type(&orders(), &billing(), requested).map_err(|fault| fault.kind)
        };
        assert_eq!(type_for(None), Ok(SubscriptionType::KeyShared));
        assert_eq!(type_for(Some(SubscriptionType::KeyShared)), Ok(SubscriptionType::KeyShared));
        assert_eq!(type_for(Some(SubscriptionType::Shared)), Err(FaultKind::Precondition));
    }

    #[test]
    fn only_an_operator_creates_a_deleted_subscription_again() {
        let mut catalog = with_key_shared_billing(DEFAULTS_LEVEL);
        delete(&mut catalog);
        assert_eq!(Catalog::decode(&catalog.encode()), Ok(catalog.clone()));
        assert_eq!(attach_as_shared(&mut catalog), Err(FaultKind::Precondition));
        assert!(catalog.check_pattern_may_join(&orders(), &billing()).is_err());
        create(&mut catalog, SubscriptionType::Shared);
        assert_eq!(attach_as_shared(&mut catalog), Ok(()));
    }

    #[test]
    fn commands_below_the_level_replay_as_before() {
        let mut catalog = with_key_shared_billing(DEFAULTS_LEVEL - 1);
        attach_as_shared(&mut catalog).expect("recorded");
        assert_eq!(catalog.fixed_type(&orders(), &billing()), Some(SubscriptionType::Shared));
        delete(&mut catalog);
        assert_eq!(attach_as_shared(&mut catalog), Ok(()));
    }
}
