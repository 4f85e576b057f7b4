//! Decides which messages of a topic a subscription receives, for its delivery and for its depth.

use danube_core::{AttributeFilter, SubscriptionName};
use danube_wire::record::Record;

/// Returns whether the message was replayed for another subscription, or fails the filter.
#[inline]
pub(super) fn excludes(
    record: &Record,
    subscription: &SubscriptionName,
    filter: Option<&AttributeFilter>,
) -> bool {
    match (record.only_for(), filter) {
        (Some(only), _) => only != subscription.as_str(),
        (None, Some(filter)) => !filter.accepts(|name| record.attribute(name)),
        (None, None) => false,
    }
}
