//! `Queues/Receive`: the next messages of an attached consumer, at the owner of its topic.

use super::deps::{QueueDeps, deadline};
use super::pull::check_max;
use danube_core::{Fault, TopicName};
use danube_wire::proto::queue::{ReceiveRequest, ReceiveResponse};

pub(super) async fn call(
    deps: &QueueDeps,
    request: ReceiveRequest,
) -> Result<ReceiveResponse, Fault> {
    let topic = TopicName::parse(&request.topic)?;
    let deadline = deadline(request.wait_ms)?;
    check_max(request.max)?;
    Ok(ReceiveResponse { messages: deps.attached.receive(topic, request, deadline).await? })
}
