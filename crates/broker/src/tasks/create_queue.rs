//! Make a topic for tasks, where a producer could make one.

use crate::context::Context;
use danube_core::{Delivery, Fault, Intent, TopicName};
use danube_wire::proto::task as proto;

pub(super) async fn call(
    context: &Context,
    request: proto::CreateQueueRequest,
) -> Result<proto::CreateQueueResponse, Fault> {
    let name = TopicName::parse(&request.topic)?;
    if context.meta.view().partitions(&name).is_empty() {
        context.topics.create(&name, Delivery::Reliable, Some(Intent::TaskQueue)).await?;
    }
    Ok(proto::CreateQueueResponse {})
}
