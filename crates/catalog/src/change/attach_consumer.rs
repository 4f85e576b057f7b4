//! Records a consumer on a subscription, creating the subscription if needed.

use super::{Attachment, Outcome, Stamp};
use crate::footprint::consumer_bytes;
use crate::{Catalog, Consumer, IssuedToken, Subscription};
use danube_core::fault::Fault;
use danube_core::ids::{Offset, TopicId};
use danube_core::name::{ConsumerName, SubscriptionName, TopicName};
use danube_core::policy::SubscriptionType;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &[
    "subscription created",
    "consumer added",
    "filters changed",
    "subscription type changed",
    "unchanged",
    "unknown topic: not_found",
    "filters: invalid",
];

/// Maximum number of key filters per consumer.
pub const KEY_FILTERS_MAX: usize = 256;
/// Longest key filter, in bytes.
pub const KEY_FILTER_LEN_MAX: usize = 255;

/// Records a consumer on a subscription. A missing subscription is created with the topic's failure
/// policy.
///
/// An existing subscription keeps its type, unless its topic stores nothing or the format level is
/// below 23. [`Topic::knows_consumer`] tells whether the proposal can be skipped.
///
/// ```
/// # use danube_catalog::{Catalog, change::*};
/// # use danube_core::{name::ConsumerName};
/// # use danube_core::{FaultKind, Offset, SubscriptionName, SubscriptionType, TopicId, WallMs};
/// let attach = AttachConsumer {
///     topic: TopicId(1),
///     subscription: SubscriptionName::parse("workers")?,
///     kind: SubscriptionType::Shared,
///     start: Offset(0),
///     consumer: ConsumerName::parse("worker-1")?,
///     key_filters: vec![],
///     token: None,
/// };
/// let command = Command::new(attach.into(), WallMs(5));
/// let fault = Catalog::default().apply(&command).expect_err("no such topic");
/// assert_eq!(fault.kind, FaultKind::NotFound);
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AttachConsumer {
    pub topic: TopicId,
    pub subscription: SubscriptionName,
    /// Subscription type, which decides how messages are distributed among consumers.
    pub kind: SubscriptionType,
    /// Start offset if the subscription is created; ignored otherwise.
    pub start: Offset,
    pub consumer: ConsumerName,
    /// Filters on the keys that the consumer receives; empty means all keys.
    pub key_filters: Vec<String>,
    /// The token with which the consumer attaches. Needs format level 20.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<Arc<IssuedToken>>,
}

impl AttachConsumer {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        let Some((name, topic)) = catalog.topic_by_id(self.topic) else {
            return Err(Fault::not_found(format!(
                "consumer `{}` cannot attach: topic number {} does not exist; it was deleted",
                self.consumer, self.topic
            )));
        };
        let name = name.clone();
        self.check_filters(&name)?;
        catalog.check_not_retired(&name, &self.subscription)?;
        let fixed = catalog.fixed_type(&name, &self.subscription);
        let kind = fixed.filter(|_| catalog.has_safe_defaults()).unwrap_or(self.kind);
        let is_recorded =
            topic.knows_consumer(&self.subscription, kind, &self.consumer, &self.key_filters)
                && topic.consumer_token(&self.subscription, &self.consumer) == self.token.as_ref();
        let attachment = if !topic.subscriptions.contains_key(&self.subscription) {
            catalog.insert_subscription(
                &name,
                &self.subscription,
                self.kind,
                self.start,
                stamp.at,
            )?;
            Attachment::SubscriptionCreated
        } else if is_recorded {
            Attachment::Unchanged
        } else {
            Attachment::Updated
        };
        let topic = catalog.topic_mut(&name).expect("it was found by its ID");
        let subscription = topic
            .subscriptions
            .get_mut(&self.subscription)
            .expect("the subscription exists by now");
        let id = subscription.id;
        if !is_recorded {
            let replaced = self.replaced_bytes(subscription);
            subscription.kind = kind;
            let key_filters = self.key_filters.clone();
            let consumer =
                Consumer { key_filters, attached_at: stamp.at, token: self.token.clone() };
            subscription.record_consumer(self.consumer.clone(), consumer);
            let added = consumer_bytes(&self.key_filters);
            catalog.footprints.resize_subscriptions(&name, replaced, added);
        }
        Ok(Outcome::ConsumerAttached { subscription: id, attachment })
    }

    /// Returns the size of the record that this consumer replaces or evicts in `subscription`.
    pub(super) fn replaced_bytes(&self, subscription: &Subscription) -> u64 {
        let replaced = subscription.replaced_by(&self.consumer);
        replaced.map_or(0, |(_, record)| consumer_bytes(&record.key_filters))
    }

    fn check_filters(&self, topic: &TopicName) -> Result<(), Fault> {
        let refuse = |why: String| {
            Err(Fault::invalid(format!(
                "consumer `{}` cannot attach to topic `{topic}`: {why}",
                self.consumer
            )))
        };
        if self.key_filters.len() > KEY_FILTERS_MAX {
            let count = self.key_filters.len();
            return refuse(format!("`{count}` key filters; at most {KEY_FILTERS_MAX} are allowed"));
        }
        match self.key_filters.iter().find(|filter| filter.len() > KEY_FILTER_LEN_MAX) {
            None => Ok(()),
            Some(filter) => refuse(format!(
                "a key filter has {} bytes; at most {KEY_FILTER_LEN_MAX} are allowed",
                filter.len()
            )),
        }
    }
}
