//! `cluster remove-node`: removes a broker from the cluster.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_admin::RemoveNodeRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Remove a broker from the cluster; it must not own any topics
#[derive(Debug, clap::Args)]
pub struct RemoveNode {
    /// Broker ID, as shown by `danube ctl cluster status`
    #[arg(long, value_name = "ID")]
    node_id: u64,
}

/// The result of removing a broker.
#[derive(Debug, Serialize, JsonSchema)]
pub struct NodeRemoved {
    message: String,
}

impl Operation for RemoveNode {
    type Output = NodeRemoved;
    const SPEC: Spec = Spec {
        path: ("cluster", "remove-node"),
        access: access::of("/danube_admin.ClusterAdmin/RemoveNode"),
        effect: Effect::Destructive,
        example: "--node-id 7",
    };

    fn warning(&self) -> Option<String> {
        Some(format!("broker {} will be removed from the cluster", self.node_id))
    }

    async fn run(self, admin: &AdminClient) -> Result<NodeRemoved, OpError> {
        let mut cluster = admin.cluster().await?;
        let request = admin.request(RemoveNodeRequest { node_id: self.node_id });
        let done = call(cluster.remove_node(request)).await;
        let done = done.map_err(|status| channel::error("failed to remove the broker", &status))?;
        Ok(NodeRemoved { message: done.message })
    }
}

impl Output for NodeRemoved {
    fn text(&self) -> String {
        self.message.clone()
    }
}
