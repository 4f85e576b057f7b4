//! The compatible API's RPC that explains why a subscription is stalled and suggests a remedy.

use crate::admin::deps::AdminDeps;
use danube_core::text::shell_flag;
use danube_core::{Fault, SubscriptionName, TopicName};
use danube_wire::proto::danube_admin as proto;
use std::sync::Arc;

pub(super) async fn call(
    deps: &Arc<AdminDeps>,
    request: proto::ExplainConsumerStallRequest,
) -> Result<proto::ExplainConsumerStallResponse, Fault> {
    let topic = TopicName::parse(&request.topic)?;
    let subscription = SubscriptionName::parse(&request.subscription)?;
    let mut response = proto::ExplainConsumerStallResponse {
        topic: request.topic,
        subscription: request.subscription,
        status: "subscription_not_found".to_owned(),
        diagnosis: format!("topic `{topic}` has no subscription `{subscription}`"),
        suggestions: vec![format!("see what it has: danube ctl topics subscriptions {topic}")],
        ..Default::default()
    };
    let mut parts = Vec::new();
    for partition in deps.catalog.partitions(&topic)? {
        let found = deps.topics.describe(&partition).await?;
        let own = found.subscriptions.into_iter().find(|described| described.name == subscription);
        parts.extend(own.map(|own| (partition, own)));
    }
    // Diagnose the partition with the largest backlog.
    let Some((partition, worst)) = parts.iter().max_by_key(|(_, part)| part.backlog) else {
        return Ok(response);
    };
    for (_, part) in &parts {
        let consumers = part.consumers.iter().filter(|consumer| consumer.connected);
        // A consumer attaches to every partition, so take the maximum instead of the sum.
        response.consumer_count = response.consumer_count.max(consumers.count() as u64);
        response.backlog += part.backlog;
        response.in_flight_count += part.in_flight;
    }
    response.ack_timeout_pending = matches!(worst.why_code, "awaiting_ack" | "window_full");
    let (status, diagnosis) = match (response.backlog, response.consumer_count) {
        (0, _) => ("caught_up", "nothing waits for it".to_owned()),
        (_, 0) => ("no_active_consumers", format!("{partition}: {}", worst.why)),
        _ if worst.why.is_empty() => ("backlogged_or_stalled", format!("{partition}: it moves")),
        _ => ("backlogged_or_stalled", format!("{partition}: {}", worst.why)),
    };
    response.suggestions = match response.backlog {
        0 => Vec::new(),
        _ => suggest(worst.why_code, &topic, &subscription).into_iter().collect(),
    };
    (response.status, response.diagnosis) = (status.to_owned(), diagnosis);
    Ok(response)
}

/// Returns the suggested remedy for a stall reason code, if there is one.
fn suggest(why: &str, topic: &TopicName, subscription: &SubscriptionName) -> Option<String> {
    let of = format!("{topic} {}", shell_flag("subscription", subscription.as_str()));
    Some(match why {
        "no_consumer" | "no_consumer_for_key" => {
            format!("start a consumer: danube consume --topic {of}")
        }
        "consumers_full" | "awaiting_drain" => {
            "add consumers, or let those that there are read faster".to_owned()
        }
        "window_full" => format!(
            "acknowledge sooner, or allow more at a time: danube ctl topics set-dispatch-config {of} \
             --max-unacked-messages N"
        ),
        "awaiting_ack" => {
            "look at what its consumer does with the message; it comes back when its time is up"
                .to_owned()
        }
        "key_limited" | "not_due" | "deferred_full" | "parked" => {
            format!("see what its tasks wait for: danube ctl tasks list --topic {topic}")
        }
        "delayed_full" | "awaiting_retry" => {
            format!("see what fails, and why: danube ctl topics describe {topic}")
        }
        "key_blocked" | "blocked" => format!(
            "look at the message that blocks: danube ctl topics peek {of} --count 1; then mend its \
             consumer, or step over it with danube ctl topics seek"
        ),
        "dead_letter_failing" => {
            format!(
                "see what is wrong with its dead-letter topic: danube ctl topics describe {topic}"
            )
        }
        "rate_limited" => format!(
            "allow more in a second: danube ctl topics configure {topic} --limit \
             max_subscription_dispatch_rate=N"
        ),
        "read_failing" | "stalled" => {
            "look at the log: danube ctl brokers logs --level warn".to_owned()
        }
        _ => return None,
    })
}
