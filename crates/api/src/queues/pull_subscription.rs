//! Creates the subscription of a pull, or checks that it suits the pull's options.

use super::SubscriptionOptions;
use super::deps::QueueDeps;
use danube_broker_topics::IfMissing;
use danube_catalog::{Catalog, Topic};
use danube_core::{Fault, Position, SubscriptionName, SubscriptionType, TopicId, TopicName};

impl SubscriptionOptions {
    /// Validates the options.
    pub(super) fn check(self) -> Result<(), Fault> {
        if let Some(kind @ (SubscriptionType::Exclusive | SubscriptionType::Failover)) = self.kind {
            return Err(Fault::invalid(format!(
                "a pull cannot have the type {}, because all pulls count as one consumer; attach a \
                 consumer instead",
                kind.as_str()
            )));
        }
        Ok(())
    }

    /// Returns how to create the subscription on a topic that the client has named.
    pub(super) fn if_missing(self) -> IfMissing {
        self.start.map_or(IfMissing::Create, IfMissing::CreateAt)
    }

    /// Returns how to create the subscription on a topic of a pattern, to which topics are new
    /// from the ID `first_new`.
    pub(super) fn if_missing_on_match(
        self,
        topic: &Topic,
        subscription: &SubscriptionName,
        first_new: Option<TopicId>,
    ) -> IfMissing {
        if first_new.is_none_or(|id| topic.id < id) {
            return self.if_missing();
        }
        IfMissing::CreateAt(Position::Offset(topic.start_on_new_match(subscription, self.start)))
    }

    /// Returns whether a pull would create the subscription or may be refused, so that it must not
    /// skip the topic for being empty.
    pub(super) fn needs_visit(
        self,
        view: &Catalog,
        topic: &Topic,
        subscription: &SubscriptionName,
    ) -> bool {
        let Some(stored) = topic.subscriptions.get(subscription) else { return true };
        stored.kind == SubscriptionType::Exclusive
            || self.kind.is_some_and(|kind| kind != stored.kind)
            || (self.is_default_subscription && !topic.has_task_intent())
            || (self.runs_workflows && view.order(topic, subscription).waits_for_parked())
    }
}

/// Checks that the subscription exists at this broker and suits `options`. Returns its type.
pub(super) async fn prepare(
    deps: &QueueDeps,
    name: &TopicName,
    subscription: &SubscriptionName,
    if_missing: IfMissing,
    options: SubscriptionOptions,
) -> Result<SubscriptionType, Fault> {
    if options.is_default_subscription {
        deps.catalog.view().check_default_subscription(name)?;
    }
    if options.runs_workflows {
        deps.topics.admit_workflows(name, subscription).await?;
    }
    let kind = options.kind.unwrap_or(SubscriptionType::Shared);
    deps.topics.prepare_pull_as(name, subscription, if_missing, kind).await?;
    deps.catalog.view().consumer_type(name, subscription, options.kind)
}
