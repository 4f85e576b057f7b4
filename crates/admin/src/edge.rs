//! Reports on this broker's MQTT listener and forwarder.

use crate::deps::AdminDeps;
use danube_core::Fault;
use danube_wire::proto::control::{DescribeEdgeRequest, DescribeEdgeResponse};

pub(super) async fn describe(
    deps: &AdminDeps,
    _: DescribeEdgeRequest,
) -> Result<DescribeEdgeResponse, Fault> {
    Ok(deps.describe_edge.get().map(|describe| describe()).unwrap_or_default())
}
