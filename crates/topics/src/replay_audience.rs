//! Limits the copy of a replayed dead letter to the subscription in which it failed.
//!
//! Invariant: such a copy is no part of the topic's history. No other subscription, later
//! subscription of the same name, reader or exporter gets it.

use bytes::Bytes;
use danube_catalog::Catalog;
use danube_core::{Fault, SubscriptionId, SubscriptionName, TopicId, TopicName};
use danube_wire::record::Record;
use danube_wire::record::header::{REPLAYED_ONLY_FOR, REPLAYED_ONLY_FOR_ID};
use std::collections::BTreeMap;

/// Limits the copy with these `attributes` to `subscription` of the partition `to`.
///
/// # Errors
/// `Precondition` if the partition lacks the subscription, so that none would get the copy.
pub fn limit(
    view: &Catalog,
    to: &TopicName,
    subscription: &SubscriptionName,
    attributes: &mut BTreeMap<String, String>,
) -> Result<(), Fault> {
    let id = view.topic(to).and_then(|topic| {
        Some(identify(topic.original_id(), topic.subscriptions.get(subscription)?.id))
    });
    let id = id.ok_or_else(|| {
        Fault::precondition(format!(
            "topic `{to}` has no subscription `{subscription}`, in which the message failed; \
             create it, or replay to all subscriptions with --only-failed-subscription=false"
        ))
    })?;
    attributes.insert(REPLAYED_ONLY_FOR.to_owned(), subscription.to_string());
    attributes.insert(REPLAYED_ONLY_FOR_ID.to_owned(), id);
    Ok(())
}

/// Returns whether `copy` was made for another subscription that had the same name.
pub(crate) fn is_for_namesake(copy: &Record, topic: TopicId, subscription: SubscriptionId) -> bool {
    copy.attribute(REPLAYED_ONLY_FOR_ID).is_some_and(|id| id != identify(topic, subscription))
}

/// Returns whether a stored record is part of its topic's history.
pub(crate) fn is_history(stored: &Bytes) -> bool {
    !Record::parse(stored.clone()).is_ok_and(|record| record.only_for().is_some())
}

fn identify(topic: TopicId, subscription: SubscriptionId) -> String {
    format!("{}:{}", topic.0, subscription.0)
}
