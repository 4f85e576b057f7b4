//! Operations on the cluster: one file per verb.

mod add_node;
mod finalize_upgrade;
mod load_manager;
mod promote_node;
mod remove_node;
mod status;
pub mod storage;
mod upgrade_status;
pub mod write_buffer;

use crate::channel::{self, call};
use crate::error::OpError;
use crate::session::Session;
use danube_wire::proto::control::{DescribeClusterRequest, DescribeClusterResponse};

pub use add_node::AddNode;
pub use finalize_upgrade::FinalizeUpgrade;
pub use load_manager::LoadManager;
pub use promote_node::PromoteNode;
pub use remove_node::RemoveNode;
pub use status::Status;
pub use upgrade_status::UpgradeStatus;

/// Everything that a broker tells of its cluster.
pub(crate) async fn describe(session: &Session) -> Result<DescribeClusterResponse, OpError> {
    let told = call(session.control().await?.describe_cluster(DescribeClusterRequest {})).await;
    told.map_err(|status| channel::error("the cluster cannot be described", &status))
}
