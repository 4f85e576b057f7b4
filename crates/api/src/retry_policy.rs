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

/// What becomes of a worker's retry options.
#[derive(Default)]
pub(crate) struct Declared {
    /// The options for the messages that the worker gets.
    pub retry: RetryPolicy,
    /// Set if an operator's policy applies instead.
    pub warning: Option<String>,
}

/// Decides how a worker's retry options apply. They become the failure policy only of a
/// subscription that `is_new`, which the worker has just created.
pub(crate) async fn declare(
    catalog: &CatalogClient,
    topic: TopicId,
    name: &TopicName,
    subscription: &SubscriptionName,
    retry: RetryPolicy,
    is_new: bool,
) -> Result<Declared, Fault> {
    let view = catalog.view();
    // Until the upgrade is finalized, the journal cannot hold the options of a single delivery.
    let is_per_delivery = view.has_safe_defaults();
    match view.decide_retry(name, subscription, retry) {
        RetryDecision::Overridden(policy) => {
            let warning = format!(
                "the worker's retry settings do not apply to subscription `{subscription}` of \
                 `{name}`: an operator has set {} retries and a backoff of {} ms",
                policy.max_redelivery_count, policy.base_redelivery_delay_ms
            );
            return Ok(Declared { retry: RetryPolicy::default(), warning: Some(warning) });
        }
        RetryDecision::Set(_) if is_new || !is_per_delivery => {
            let subscription = subscription.clone();
            catalog.commit_and_wait(UpdateQueue::Retry { topic, subscription, retry }).await?;
        }
        RetryDecision::Set(_) | RetryDecision::Unchanged => {}
    }
    Ok(if is_per_delivery { Declared { retry, warning: None } } else { Declared::default() })
}
