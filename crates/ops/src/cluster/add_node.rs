//! `cluster add-node`: adds a broker to the cluster as a Raft learner.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_admin::AddNodeRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Add a broker that is waiting to join (danube up --join) as a non-voting member with no topics
#[derive(Debug, clap::Args)]
pub struct AddNode {
    /// Peer address of the new broker, which it prints while it waits to join
    #[arg(long, value_name = "HOST:PORT")]
    node_addr: String,
}

/// The broker that was added.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Added {
    node_id: u64,
    message: String,
}

impl Operation for AddNode {
    type Output = Added;
    const SPEC: Spec = Spec {
        path: ("cluster", "add-node"),
        access: access::of("/danube_admin.ClusterAdmin/AddNode"),
        effect: Effect::Write,
        example: "--node-addr broker-4:7650",
    };

    async fn run(self, admin: &AdminClient) -> Result<Added, OpError> {
        let mut cluster = admin.cluster().await?;
        let request = AddNodeRequest { addr: self.node_addr, node_id: 0 };
        let added = call(cluster.add_node(admin.request(request))).await;
        let added = added.map_err(|status| channel::error("failed to add the broker", &status))?;
        Ok(Added { node_id: added.node_id, message: added.message })
    }
}

impl Output for Added {
    fn text(&self) -> String {
        self.message.clone()
    }
}
