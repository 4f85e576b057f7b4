//! The SQS actions that find and describe queues. They need the `Lookup` permission, which
//! producers and consumers have.

use super::address::{is_queue_name, topic_of_url};
use super::call::{Call, LOOKUP, no_queue};
use super::error::{ErrorCode, SqsError, invalid};
use super::labels::is_tag;
use super::params::{Params, TextMap};
use super::queue::{Queue, SUBSCRIPTION};
use super::queue_attributes::report;
use danube_broker_api::queues::Count;
use danube_catalog::access::Permission;
use danube_core::delivery::{Depth, REQUESTED_LEASES_MAX};
use danube_core::{NamespaceName, TopicName};
use danube_wire::proto::queue::FindReadyRequest;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum number of queues in one page of an SQS queue listing.
const LISTED_QUEUES_MAX: u64 = 1_000;
const COUNTS: [&str; 3] = [
    "ApproximateNumberOfMessages",
    "ApproximateNumberOfMessagesNotVisible",
    "ApproximateNumberOfMessagesDelayed",
];

pub(super) async fn url(call: &Call<'_>, mut params: Params) -> Result<Value, SqsError> {
    let topic = topic_of_url(call.namespace, &params.required("QueueName")?)?;
    call.find_latest(LOOKUP, &topic).await?.ok_or_else(|| no_queue(&topic))?;
    Ok(json!({ "QueueUrl": call.url(&topic) }))
}

pub(super) async fn tags(call: &Call<'_>, mut params: Params) -> Result<Value, SqsError> {
    let mut tags = call.latest_queue(LOOKUP, &mut params).await?.labels().clone();
    tags.retain(|key, _| is_tag(key));
    Ok(unless_empty("Tags", &tags))
}

pub(super) async fn attributes(call: &Call<'_>, mut params: Params) -> Result<Value, SqsError> {
    let queue = call.latest_queue(LOOKUP, &mut params).await?;
    let names = params.names("AttributeNames")?;
    let mut all = report(&queue, call.region);
    let is_known = |name: &str| name == "All" || COUNTS.contains(&name) || all.contains_key(name);
    if let Some(name) = names.iter().find(|name| !is_known(name)) {
        return Err(
            ErrorCode::InvalidAttributeName.because(format!("`{name}` is not a queue attribute"))
        );
    }
    let is_selected = |attribute: &str| names.iter().any(|name| name == "All" || name == attribute);
    if COUNTS.into_iter().any(is_selected) {
        let Depth { ready, running, delayed, paused, .. } = count(call, &queue).await?;
        for (name, count) in COUNTS.into_iter().zip([ready, running, delayed + paused]) {
            all.insert(name.to_owned(), count.to_string());
        }
    }
    all.retain(|name, value| is_selected(name) && !value.is_empty());
    Ok(unless_empty("Attributes", &all))
}

fn unless_empty(field: &str, values: &TextMap) -> Value {
    if values.is_empty() { json!({}) } else { json!({ field: values }) }
}

pub(super) async fn count(call: &Call<'_>, queue: &Queue) -> Result<Depth, SqsError> {
    let queues = &call.backend.queues;
    let mut total = Depth::default();
    let may_consume = call
        .identify()
        .await?
        .check(&call.backend.access, Permission::Consume, &queue.topic)
        .is_ok();
    for partition in queue.view.partitions(&queue.topic) {
        let request = Count { topic: partition, subscription: SUBSCRIPTION.clone() };
        if may_consume {
            // Call `FindReady` before counting, so that an idle subscription reads its log and
            // drops duplicate messages. If the call fails, the duplicates are counted as ready.
            let find = FindReadyRequest {
                topics: vec![request.topic.to_string()],
                subscription: request.subscription.to_string(),
                must_exist: true,
                leases_max: REQUESTED_LEASES_MAX,
                ..Default::default()
            };
            let _ = queues.find_ready(&call.credentials, find).await;
        }
        total = total + queues.count(&call.credentials, request).await?;
    }
    Ok(total)
}

pub(super) async fn queues(call: &Call<'_>, params: Params) -> Result<Value, SqsError> {
    let (urls, mut response) = page(call, params, None).await?;
    if !urls.is_empty() {
        response["QueueUrls"] = urls.into();
    }
    Ok(response)
}

pub(super) async fn dead_letter_sources(
    call: &Call<'_>,
    mut params: Params,
) -> Result<Value, SqsError> {
    let target = call.queue(LOOKUP, &mut params).await?;
    let (urls, mut response) = page(call, params, Some(&target.topic)).await?;
    response["queueUrls"] = urls.into();
    Ok(response)
}

/// Lists one page of the queues that the caller may see. Returns their URLs, and a JSON response
/// that has `NextToken` if more queues follow.
async fn page(
    call: &Call<'_>,
    mut params: Params,
    redrive_target: Option<&TopicName>,
) -> Result<(Vec<String>, Value), SqsError> {
    let caller = call.identify().await?;
    let prefix = params.text("QueueNamePrefix")?.unwrap_or_default();
    let len = params.number("MaxResults", 1..=LISTED_QUEUES_MAX)?.unwrap_or(LISTED_QUEUES_MAX);
    let after = params.text("NextToken")?.unwrap_or_default();
    if !after.is_empty() && !is_queue_name(&after) {
        return Err(invalid("`NextToken` is not that of an earlier response"));
    }
    call.backend.catalog.catch_up().await;
    let view = call.backend.catalog.view();
    let namespace = NamespaceName::parse(call.namespace)?;
    let candidates: BTreeSet<TopicName> = view
        .topics_in(&namespace)
        .map(|(name, _)| name.base())
        .filter(|name| name.topic().starts_with(&prefix) && name.topic() > after.as_str())
        .collect();
    let mut visible = candidates.iter().filter(|name| {
        Queue::find(Arc::clone(&view), name).is_some_and(|queue| {
            redrive_target.is_none() || queue.redrive_target() == redrive_target
        }) && caller.check(&call.backend.access, Permission::Lookup, name).is_ok()
    });
    let listed: Vec<_> = visible.by_ref().take(len as usize).collect();
    let response = match visible.next().and(listed.last()) {
        Some(last) => json!({ "NextToken": last.topic() }),
        None => json!({}),
    };
    Ok((listed.into_iter().map(|name| call.url(name)).collect(), response))
}
