//! `brokers leader-broker`: shows the cluster leader.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_admin::Empty;
use schemars::JsonSchema;
use serde::Serialize;

/// Show which broker is the cluster leader
#[derive(Debug, clap::Args)]
pub struct Leader {}

/// The current leader of the cluster.
#[derive(Debug, Serialize, JsonSchema)]
pub struct LeaderInfo {
    leader: String,
}

impl Operation for Leader {
    type Output = LeaderInfo;
    const SPEC: Spec = Spec {
        path: ("brokers", "leader-broker"),
        access: access::of("/danube_admin.BrokerAdmin/GetLeaderBroker"),
        effect: Effect::Read,
        example: "",
    };

    async fn run(self, admin: &AdminClient) -> Result<LeaderInfo, OpError> {
        let mut brokers = admin.brokers().await?;
        let response = call(brokers.get_leader_broker(Empty {})).await;
        let response =
            response.map_err(|status| channel::error("failed to find the leader", &status))?;
        Ok(LeaderInfo { leader: response.leader })
    }
}

impl Output for LeaderInfo {
    fn text(&self) -> String {
        format!("Leader: {}", self.leader)
    }
}
