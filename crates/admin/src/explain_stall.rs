//! The compatible API's RPC that explains why a subscription is stalled and suggests a remedy.

use crate::deps::AdminDeps;
use danube_core::delivery::OverdueHandler;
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
        suggestions: vec![format!(
            "list its subscriptions: danube ctl topics subscriptions {topic}"
        )],
        ..Default::default()
    };
    let mut parts = Vec::new();
    for (partition, found) in deps.partitions.describe(&topic).await? {
        let matching = found
            .subscriptions
            .into_iter()
            .find(|described| described.name == subscription.as_str());
        parts.extend(matching.map(|matching| (partition, matching)));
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
    response.ack_timeout_pending =
        matches!(worst.why_code.as_str(), "awaiting_ack" | "window_full");
    let (status, diagnosis) = match (response.backlog, response.consumer_count) {
        (0, _) => ("caught_up", "the subscription has no backlog".to_owned()),
        (_, 0) => ("no_active_consumers", format!("{partition}: {}", worst.why)),
        _ if worst.why.is_empty() => {
            ("backlogged_or_stalled", format!("{partition}: delivery is progressing"))
        }
        _ => ("backlogged_or_stalled", format!("{partition}: {}", worst.why)),
    };
    let view = deps.catalog.view();
    let first = view.partitions(&topic).into_iter().next();
    let is_task_queue =
        first.and_then(|name| view.topic(&name)).is_some_and(|queue| queue.has_task_intent());
    response.suggestions = match response.backlog {
        0 => Vec::new(),
        // Do not suggest `danube consume`, which would acknowledge the tasks without running them.
        _ if is_task_queue && worst.why_code == "no_consumer" => {
            let flag = shell_flag("subscription", subscription.as_str());
            vec![format!(
                "start a consumer, which for tasks is a worker; to see what waits for it: danube \
                 ctl topics peek {topic} {flag}"
            )]
        }
        _ => suggest(worst.why_code.as_str(), &topic, &subscription).into_iter().collect(),
    };
    response.suggestions.extend(worst.holdup.clone());
    response.status = status.to_owned();
    response.diagnosis = diagnosis;
    Ok(response)
}

/// Returns the suggested remedy for a stall reason code, if there is one.
fn suggest(why: &str, topic: &TopicName, subscription: &SubscriptionName) -> Option<String> {
    let args = format!("{topic} {}", shell_flag("subscription", subscription.as_str()));
    Some(match why {
        "no_consumer" | "no_consumer_for_key" => {
            format!("start a consumer: danube consume --topic {args} --type keep")
        }
        "consumers_full" | "awaiting_drain" => {
            "add consumers, or make the existing ones read faster".to_owned()
        }
        "window_full" => format!(
            "acknowledge sooner, or allow more unacknowledged messages: danube ctl topics \
             set-dispatch-config {args} --max-unacked-messages N"
        ),
        "awaiting_ack" => {
            "check the consumer that holds the message; it is redelivered after the ack timeout"
                .to_owned()
        }
        OverdueHandler::CODE => OverdueHandler::REMEDY.to_owned(),
        "key_limited" | "not_due" | "deferred_full" | "parked" => {
            format!("check what the tasks are waiting for: danube ctl tasks list --topic {topic}")
        }
        "state_limited" => {
            "finish or cancel the namespace's tasks, delete topics, or raise `limits.state_bytes`"
                .to_owned()
        }
        "delayed_full" | "awaiting_retry" => {
            format!("check which messages fail, and why: danube ctl topics describe {topic}")
        }
        "key_blocked" | "blocked" => format!(
            "inspect the blocking message: danube ctl topics peek {args} --count 1; then fix the \
             consumer, or skip the message with danube ctl tasks skip TASK -s NAME"
        ),
        "dead_letter_failing" => {
            format!("check the dead-letter topic: danube ctl topics describe {topic}")
        }
        "webhook_paused" | "webhook_suspended" | "webhook_backing_off" => format!(
            "check the endpoint, then resume at once: danube ctl topics set-webhook {args} \
             --push-url URL"
        ),
        "companion_elsewhere" => "wait for the move: danube ctl brokers moves".to_owned(),
        "paused" => format!("see what is paused: danube ctl topics describe {topic}"),
        "rate_limited" => format!(
            "raise the dispatch rate limit: danube ctl topics configure {topic} --limit \
             max_subscription_dispatch_rate=N"
        ),
        "read_failing" | "stalled" => {
            "check the broker log: danube ctl brokers logs --level warn".to_owned()
        }
        _ => return None,
    })
}
