//! Ephemeral reply subscriptions. Upstream clients create one per request, so they must be cheap.
//!
//! A reply subscription is never stored in the catalog, and is removed when its consumer
//! disconnects.

use super::super::{Subscribe, TopicIdentity};
use danube_broker_telemetry::Clock;
use danube_catalog::Subscription;
use danube_core::task::REPLY_SUBSCRIPTION;
use danube_core::{Delivery, Offset, SubscriptionId};
use std::sync::atomic::{AtomicU32, Ordering};

/// Bit set in the ids of ephemeral subscriptions. Ids assigned by the catalog never reach it.
const EPHEMERAL: u32 = 1 << 31;

/// Returns an in-memory substitute for the catalog entry if the request is for a reply subscription
/// on a non-reliable topic.
pub(crate) fn ephemeral(topic: &TopicIdentity, request: &Subscribe) -> Option<Subscription> {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let is_for_replies = request.subscription.as_str().starts_with(REPLY_SUBSCRIPTION);
    (is_for_replies && topic.delivery == Delivery::NonReliable).then(|| Subscription {
        id: SubscriptionId(EPHEMERAL | NEXT.fetch_add(1, Ordering::Relaxed)),
        kind: request.kind,
        start: Offset(0),
        created_at: Clock::wall(),
        first_new_topic: None,
        failure_policy: None,
        policy_set_manually: false,
        max_unacked_messages: None,
        webhook: None,
        is_ordered: false,
        is_unordered: false,
        may_have_workflows: false,
        filter: None,
        consumers: Default::default(),
    })
}

pub(super) fn is_ephemeral(id: SubscriptionId) -> bool {
    id.0 & EPHEMERAL != 0
}
