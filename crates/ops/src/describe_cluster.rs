//! The `DescribeCluster` RPC, shared by the `brokers` and `cluster` operations.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use danube_wire::proto::control::{DescribeClusterRequest, DescribeClusterResponse};

/// Fetches the connected broker's view of the cluster: members, versions and topic moves.
pub(crate) async fn describe(admin: &AdminClient) -> Result<DescribeClusterResponse, OpError> {
    let response = call(admin.control().await?.describe_cluster(DescribeClusterRequest {})).await;
    response.map_err(|status| channel::error("failed to describe the cluster", &status))
}
