//! Creates a task queue topic if it does not exist, under the same rules as a topic that a producer
//! creates.

use crate::tasks::deps::TaskDeps;
use danube_core::{Delivery, Fault, Intent, TopicName};
use danube_wire::proto::task as proto;

pub(super) async fn call(
    deps: &TaskDeps,
    request: proto::CreateQueueRequest,
) -> Result<proto::CreateQueueResponse, Fault> {
    let name = TopicName::parse(&request.topic)?;
    if deps.catalog.view().partitions(&name).is_empty() {
        deps.topics.create(&name, Delivery::Reliable, Some(Intent::TaskQueue)).await?;
    }
    Ok(proto::CreateQueueResponse {})
}
