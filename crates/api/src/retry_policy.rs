//! The retry policy that a worker or a pull asks for.

use danube_broker_node::CatalogClient;
use danube_catalog::change::{RetryDecision, RetryPolicy, UpdateQueue};
use danube_catalog::time_limits::check_duration;
use danube_core::{Fault, SubscriptionName, TopicId, TopicName};
use danube_wire::proto::stream as proto;

pub(crate) fn parse(retry: proto::RetryPolicy) -> Result<RetryPolicy, Fault> {
    let retry = RetryPolicy { retries: retry.retries, backoff_ms: retry.backoff_ms };
    check(retry).map(|()| retry)
}

pub(crate) fn check(retry: RetryPolicy) -> Result<(), Fault> {
    check_duration("backoff_ms", retry.backoff_ms.unwrap_or(0))
}

/// Applies a worker's retry policy to its subscription. Returns a warning if another policy
/// applies.
pub(crate) async fn apply(
    catalog: &CatalogClient,
    topic: TopicId,
    name: &TopicName,
    subscription: &SubscriptionName,
    retry: RetryPolicy,
) -> Result<Option<String>, Fault> {
    let view = catalog.view();
    match view.decide_retry(name, subscription, retry) {
        RetryDecision::Unchanged => Ok(None),
        RetryDecision::Set(_) => {
            let subscription = subscription.clone();
            catalog.commit_and_wait(UpdateQueue::Retry { topic, subscription, retry }).await?;
            Ok(None)
        }
        RetryDecision::Overridden(policy) => Ok(Some(format!(
            "the worker's retry settings do not apply to subscription `{subscription}` of \
             `{name}`: an operator has set {} retries and a backoff of {} ms",
            policy.max_redelivery_count, policy.base_redelivery_delay_ms
        ))),
    }
}
