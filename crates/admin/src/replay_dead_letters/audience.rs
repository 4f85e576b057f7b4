//! Decides which subscriptions get the copy of a replayed dead letter.

use danube_catalog::Catalog;
use danube_core::{Fault, SubscriptionName, TopicName};
use danube_wire::record::{Record, header};

/// Returns the subscription in which `dead_letter` failed. The partition `to` must have it, because
/// no other would get a copy that is only for it.
pub(super) fn failed_subscription(
    view: &Catalog,
    dead_letter: &Record,
    to: &TopicName,
) -> Result<SubscriptionName, Fault> {
    let name = dead_letter.attribute(header::ORIGINAL_SUBSCRIPTION).ok_or_else(|| {
        Fault::precondition(
            "the dead letter does not say in which subscription it failed; omit \
             --only-failed-subscription to replay it to all",
        )
    })?;
    let name = SubscriptionName::parse(name)?;
    if view.subscription(to, &name).is_none() {
        return Err(Fault::precondition(format!(
            "topic `{to}` has no subscription `{name}`, in which the message failed; create it, or \
             omit --only-failed-subscription"
        )));
    }
    Ok(name)
}

/// Returns the subscriptions of `to` that get a copy of `dead_letter`, although it failed in
/// another one.
pub(super) fn other_subscriptions(
    view: &Catalog,
    dead_letter: &Record,
    to: &TopicName,
) -> Vec<SubscriptionName> {
    let Some(topic) = view.topic(to) else { return Vec::new() };
    let failed = dead_letter.attribute(header::ORIGINAL_SUBSCRIPTION);
    let others = topic.subscriptions.iter().filter(|(name, record)| {
        let filter = record.filter.as_deref();
        Some(name.as_str()) != failed
            && !topic.is_for_export(name)
            && filter.is_none_or(|filter| filter.accepts(|name| dead_letter.attribute(name)))
    });
    others.map(|(name, _)| name.clone()).take(super::OTHER_SUBSCRIPTIONS_MAX).collect()
}
