//! Returns the next messages of an attached consumer, at the owner of its topic.

use super::deps::{QueueDeps, deadline};
use super::pull::check_max;
use super::{Receive, ReceiveReply};
use danube_core::Fault;

pub(super) async fn at_owner(deps: &QueueDeps, request: Receive) -> Result<ReceiveReply, Fault> {
    let deadline = deadline(request.wait_ms)?;
    check_max(request.max)?;
    deps.attached.receive(request, deadline).await
}
