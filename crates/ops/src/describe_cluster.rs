//! The `DescribeCluster` RPC, shared by the `brokers` and `cluster` operations.

use crate::channel::{self, call};
use crate::error::OpError;
use crate::session::Session;
use danube_wire::proto::control::{DescribeClusterRequest, DescribeClusterResponse};

/// Fetches the connected broker's view of the cluster: members, versions and topic moves.
pub(crate) async fn describe(session: &Session) -> Result<DescribeClusterResponse, OpError> {
    let response = call(session.control().await?.describe_cluster(DescribeClusterRequest {})).await;
    response.map_err(|status| channel::error("failed to describe the cluster", &status))
}
