//! Enforces limit ceilings: a namespace or topic administrator cannot raise or remove a limit that
//! an administrator with a wider scope ([`Authority`]) has set.

use crate::change::Change;
use crate::limits::{Authority, Limit, Limits, ScopedLimit, exceeds};
use crate::settings::{BrokerDefaults, TopicSettings, resolve_limit};
use crate::{Catalog, ObjectKey};
use danube_core::Reason;
use danube_core::fault::{Fault, FaultKind};
use danube_core::name::{SubscriptionName, TopicName};

impl Catalog {
    /// Checks that `change` does not raise or remove a limit that was set by an administrator with
    /// a wider scope than the requester's `authority`.
    ///
    /// # Errors
    /// `Denied`, naming the highest allowed value; `Exhausted` if a new subscription would exceed
    /// the topic's limit.
    pub fn check_ceilings(
        &self,
        change: &Change,
        authority: Authority,
        broker: &BrokerDefaults,
    ) -> Result<(), Fault> {
        if authority.is_cluster() {
            return Ok(());
        }
        match change {
            Change::SetNamespacePolicies(change) => {
                let object = ObjectKey::Namespace(change.namespace.clone());
                requested(&change.set, change.clear.iter().copied()).try_for_each(|request| {
                    let current = self.namespace_limit(&change.namespace, request.limit);
                    let above = current.above(authority);
                    let ceiling =
                        resolve_limit(request.limit, broker, above, ScopedLimit::default());
                    request.check(
                        &object,
                        current.is_only_set_above(authority),
                        ceiling.value,
                        broker,
                    )
                })
            }
            Change::ConfigureTopic(change) => {
                let object = ObjectKey::Topic(change.topic.clone());
                let namespace = change.topic.namespace();
                for name in self.partitions(&change.topic) {
                    let Some(topic) = self.topic(&name) else { continue };
                    let cleared = change.clear.iter().filter_map(|name| Limit::parse(name).ok());
                    for request in requested(&change.set.limits, cleared) {
                        let current = topic.overrides.scoped_limit(request.limit);
                        let above = current.above(authority);
                        let policy = self.namespace_limit(&namespace, request.limit);
                        let ceiling =
                            resolve_limit(request.limit, broker, policy.above(authority), above);
                        request.check(
                            &object,
                            current.is_only_set_above(authority),
                            ceiling.value,
                            broker,
                        )?;
                    }
                }
                Ok(())
            }
            Change::SetWebhook(change) if change.set.is_some() => {
                self.check_subscription_count(&change.topic, &change.subscription, broker)
            }
            Change::CreateSubscription(change) => {
                self.check_subscription_count(&change.topic, &change.subscription, broker)
            }
            Change::ConfigureSubscription(change) => {
                self.check_subscription_count(&change.topic, &change.subscription, broker)
            }
            _ => Ok(()),
        }
    }

    /// Checks that creating `subscription` would not exceed `max_subscriptions_per_topic` on any
    /// partition.
    ///
    /// # Errors
    /// `Exhausted`, naming the limit.
    pub fn check_subscription_count(
        &self,
        base: &TopicName,
        subscription: &SubscriptionName,
        broker: &BrokerDefaults,
    ) -> Result<(), Fault> {
        for name in self.partitions(base) {
            let Some(topic) = self.topic(&name) else { continue };
            let settings = TopicSettings::resolve(self, &name, topic, broker);
            let max = settings.limit(Limit::MaxSubscriptionsPerTopic).value;
            let is_full = max > 0 && topic.subscriptions.size() >= max as usize;
            if is_full && !topic.subscriptions.contains_key(subscription) {
                return Err(Fault::exhausted(format!(
                    "topic `{name}` is at its max_subscriptions_per_topic of {max}; remove a \
                     subscription first"
                ))
                .because(Reason::LimitReached));
            }
        }
        Ok(())
    }
}

/// A request to set one limit, or to unset it.
struct LimitRequest {
    limit: Limit,
    value: Option<u32>,
}

fn requested(
    set: &Limits,
    cleared: impl Iterator<Item = Limit>,
) -> impl Iterator<Item = LimitRequest> {
    let set = set.iter().map(|(limit, value)| LimitRequest { limit, value: Some(value) });
    set.chain(cleared.map(|limit| LimitRequest { limit, value: None }))
}

impl LimitRequest {
    /// Rejects a value above `ceiling`, and rejects unsetting a limit that only a wider-scoped
    /// administrator has set.
    fn check(
        &self,
        object: &ObjectKey,
        is_only_set_above: bool,
        ceiling: u32,
        broker: &BrokerDefaults,
    ) -> Result<(), Fault> {
        let name = self.limit.as_str();
        let why = match self.value {
            Some(value) if exceeds(broker.capped(self.limit, value), ceiling) => format!(
                "{name} of {object} cannot be {value}: an administrator of a wider scope, or the \
                 broker's configuration, limits it to {ceiling}; give 1 to {ceiling}"
            ),
            None if is_only_set_above => format!(
                "{name} of {object} cannot be unset: an administrator of a wider scope has set it"
            ),
            _ => return Ok(()),
        };
        Err(Fault::new(FaultKind::Denied, why))
    }
}
