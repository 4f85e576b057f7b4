//! Sets, changes or removes the webhook of a subscription.

use super::{CreateSubscription, Outcome, Stamp, TopicRef};
use crate::security::Creator;
use crate::{Catalog, Webhook};
use danube_core::{Delivery, Fault, Offset, Secret, SubscriptionName, SubscriptionType, TopicName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &[
    "created",
    "changed",
    "removed",
    "exists: already_exists",
    "unknown subscription: not_found",
    "no secret: invalid",
    "one partition: invalid",
    "not reliable: precondition",
];

/// Sets the webhook of a subscription on all partitions of a topic. The subscription keeps its
/// progress. The broker must first validate the URL and the secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetWebhook {
    pub topic: TopicName,
    pub subscription: SubscriptionName,
    /// Creates the subscription, which must not exist. Without this, it must exist.
    pub create: Option<NewSubscription>,
    /// `None` removes the webhook.
    pub set: Option<WebhookUpdate>,
}

/// The settings of a new subscription, as in [`CreateSubscription`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewSubscription {
    pub kind: SubscriptionType,
    pub starts: BTreeMap<TopicName, Offset>,
}

/// New values for a [`Webhook`]. An absent URL or secret stays as it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WebhookUpdate {
    pub url: Option<Secret>,
    pub secret: Option<Secret>,
    pub creator: Option<Creator>,
}

impl WebhookUpdate {
    fn merge(&self, current: Option<&Webhook>) -> Result<Arc<Webhook>, Fault> {
        let url = self.url.as_ref().or(current.map(|webhook| &webhook.url)).cloned();
        let secret = self.secret.as_ref().or(current.map(|webhook| &webhook.secret)).cloned();
        let (url, secret) = url.zip(secret).ok_or_else(|| {
            Fault::invalid(
                "a new webhook needs both a URL (--push-url) and a secret (--push-secret-file)",
            )
        })?;
        Ok(Arc::new(Webhook { url, secret, creator: self.creator.clone() }))
    }
}

impl SetWebhook {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        if let Some((base, _)) = self.topic.partition() {
            return Err(Fault::invalid(format!(
                "a webhook covers all partitions; name the topic `{base}`"
            )));
        }
        let current = catalog.webhook(&self.topic, &self.subscription);
        let webhook = self.set.as_ref().map(|update| update.merge(current)).transpose()?;
        let NewSubscription { kind, starts } = self.subscription_settings(catalog)?;
        let topic = self.topic.clone();
        let subscription = self.subscription.clone();
        if webhook.is_some() {
            CreateSubscription { topic, subscription, kind, starts }.apply(catalog, stamp)?;
        }
        let mut topics = Vec::new();
        for name in catalog.partitions(&self.topic) {
            let topic = catalog.topic_mut(&name).expect("the catalog listed it");
            if let Some(record) = topic.subscriptions.get_mut(&self.subscription) {
                record.webhook.clone_from(&webhook);
                topics.push(TopicRef { name, id: topic.id });
            }
        }
        Ok(Outcome::DispatchConfigSet { topics })
    }

    /// Returns the settings for the partitions that lack the subscription.
    fn subscription_settings(&self, catalog: &Catalog) -> Result<NewSubscription, Fault> {
        let SetWebhook { topic, subscription, .. } = self;
        let partitions = catalog.partitions(topic);
        let existing =
            partitions.iter().find_map(|name| catalog.topic(name)?.subscriptions.get(subscription));
        match (existing, &self.create) {
            (None, Some(create)) => Ok(create.clone()),
            (Some(existing), None) => {
                Ok(NewSubscription { kind: existing.kind, starts: BTreeMap::new() })
            }
            (Some(_), Some(_)) => Err(Fault::already_exists(format!(
                "subscription `{subscription}` of topic `{topic}` exists; change it with `danube \
                 ctl topics set-webhook`"
            ))),
            (None, None) => Err(Fault::not_found(format!(
                "topic `{topic}` has no subscription `{subscription}`"
            ))),
        }
    }
}

/// Copies a topic's webhook subscriptions to a partition that a producer has just created. Other
/// subscriptions are created there by their consumers, which a webhook does not have.
pub(super) fn inherit(catalog: &mut Catalog, added: &TopicName, stamp: Stamp) -> Result<(), Fault> {
    let Some((base, _)) = added.partition() else { return Ok(()) };
    let sibling = catalog.partitions(&base).into_iter().find(|name| name != added);
    let Some(sibling) = sibling.and_then(|name| catalog.topic(&name)) else { return Ok(()) };
    let subscriptions = sibling.subscriptions.clone();
    let level = catalog.level;
    for (name, source) in subscriptions.iter().filter(|(_, record)| record.webhook.is_some()) {
        let topic = catalog.topic_mut(added).filter(|topic| topic.delivery == Delivery::Reliable);
        let Some(topic) = topic else { break };
        topic.subscribe(added, name, source.kind, Offset(0), stamp.at, level)?;
        let copy = topic.subscriptions.get_mut(name).expect("it was just created");
        copy.webhook.clone_from(&source.webhook);
        copy.failure_policy.clone_from(&source.failure_policy);
        copy.policy_set_manually = source.policy_set_manually;
        copy.max_unacked_messages = source.max_unacked_messages;
    }
    Ok(())
}
