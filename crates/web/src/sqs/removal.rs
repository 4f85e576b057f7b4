//! The SQS actions that remove a queue or its messages.
//!
//! Invariant: they reach only the subscription `sqs`, unless the queue [owns its
//! topic](adoption::owns_topic).

use super::adoption;
use super::call::Call;
use super::error::{ErrorCode, SqsError};
use super::labels::LabelChange;
use super::manage::configure;
use super::params::{Params, TextMap};
use super::queue::SUBSCRIPTION;
use danube_catalog::access::{Access, of_method};
use danube_core::Position;
use danube_wire::proto::control::{PurgeTopicRequest, SeekSubscriptionRequest};
use danube_wire::proto::danube_admin::{SubscriptionRequest, TopicRequest};
use serde_json::{Value, json};

const PURGE: &Access = &of_method("Control", "purge_topic");
const DELETE: &Access = &of_method("TopicAdmin", "delete_topic");

pub(super) async fn purge(call: &Call<'_>, mut params: Params) -> Result<Value, SqsError> {
    let queue = call.latest_queue(PURGE, &mut params).await?;
    let admin = &call.backend.admin;
    let name = queue.topic.to_string();
    let error = if adoption::owns_topic(&queue) {
        let request = PurgeTopicRequest { name, ..Default::default() };
        let purged = admin.purge_topic(&call.credentials, request).await?;
        purged.partitions.into_iter().find_map(|partition| partition.error)
    } else {
        let request = SeekSubscriptionRequest {
            name,
            subscription: SUBSCRIPTION.to_string(),
            position: Position::Latest.to_string(),
            clamp: true,
            ..Default::default()
        };
        let sought = admin.seek_subscription(&call.credentials, request).await?;
        sought.partitions.into_iter().find_map(|partition| partition.error)
    };
    match error {
        Some(error) => Err(ErrorCode::ServiceUnavailable.because(error)),
        None => Ok(json!({})),
    }
}

pub(super) async fn delete(call: &Call<'_>, mut params: Params) -> Result<Value, SqsError> {
    let queue = call.latest_queue(DELETE, &mut params).await?;
    let admin = &call.backend.admin;
    let name = queue.topic.to_string();
    if adoption::owns_topic(&queue) {
        admin.delete_topic(&call.credentials, TopicRequest { name }).await?;
        return Ok(json!({}));
    }
    // The mark comes first, so that an interruption cannot leave a deleted queue without it.
    let mut labels = LabelChange::default();
    adoption::mark_deleted(&mut labels, queue.labels());
    labels.fit(queue.labels())?;
    configure(call.backend, &call.credentials, &queue.topic, labels, TextMap::new()).await?;
    let request = SubscriptionRequest { topic: name, subscription: SUBSCRIPTION.to_string() };
    admin.unsubscribe(&call.credentials, request).await?;
    Ok(json!({}))
}
