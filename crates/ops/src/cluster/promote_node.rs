//! `cluster promote-node`: turns a Raft learner into a voter.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_admin::PromoteNodeRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Promote a non-voting broker to a Raft voter once it has caught up
#[derive(Debug, clap::Args)]
pub struct PromoteNode {
    /// Broker ID, as shown by `danube ctl cluster status`
    #[arg(long, value_name = "ID")]
    node_id: u64,
}

/// The result of promoting a broker.
#[derive(Debug, Serialize, JsonSchema)]
pub struct NodePromoted {
    message: String,
}

impl Operation for PromoteNode {
    type Output = NodePromoted;
    const SPEC: Spec = Spec {
        path: ("cluster", "promote-node"),
        access: access::of("/danube_admin.ClusterAdmin/PromoteNode"),
        effect: Effect::Write,
        example: "--node-id 7",
    };

    async fn run(self, admin: &AdminClient) -> Result<NodePromoted, OpError> {
        let mut cluster = admin.cluster().await?;
        let request = admin.request(PromoteNodeRequest { node_id: self.node_id });
        let done = call(cluster.promote_node(request)).await;
        let done =
            done.map_err(|status| channel::error("failed to promote the broker", &status))?;
        Ok(NodePromoted { message: done.message })
    }
}

impl Output for NodePromoted {
    fn text(&self) -> String {
        self.message.clone()
    }
}
