//! `cluster finalize-upgrade`: completes a rolling upgrade.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::replication_status::DISK_SPACE_NOTE;
use danube_catalog::access::{self, Effect};
use danube_wire::proto::control::FinalizeUpgradeRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Raise the cluster's format level once all brokers run the new version; no broker can be
/// downgraded afterwards, and three or more brokers without remote storage start replicating
#[derive(Debug, clap::Args)]
pub struct FinalizeUpgrade {}

/// The result of finalizing an upgrade.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Finalized {
    /// The version of the data and protocol formats that the cluster now uses.
    level: u32,
    /// Whether this made the brokers start replicating their logs.
    started_replication: bool,
}

impl Operation for FinalizeUpgrade {
    type Output = Finalized;
    const SPEC: Spec = Spec {
        path: ("cluster", "finalize-upgrade"),
        access: access::of("/danube.control.v1.Control/FinalizeUpgrade"),
        effect: Effect::Destructive,
        example: "",
    };

    fn warning(&self) -> Option<String> {
        Some(format!(
            "brokers can no longer be downgraded to the previous version after this; three or more \
             brokers without remote storage start replicating, for which {DISK_SPACE_NOTE}"
        ))
    }

    async fn run(self, admin: &AdminClient) -> Result<Finalized, OpError> {
        let request = admin.request(FinalizeUpgradeRequest {});
        let response = call(admin.control().await?.finalize_upgrade(request)).await;
        let response =
            response.map_err(|status| channel::error("failed to finalize the upgrade", &status))?;
        Ok(Finalized { level: response.level, started_replication: response.started_replication })
    }
}

impl Output for Finalized {
    fn text(&self) -> String {
        let mut text = format!("the cluster is at format level {}", self.level);
        if self.started_replication {
            text += &format!(
                "\nreplication has started: {DISK_SPACE_NOTE}\nexisting topics keep their \
                 persistence; to make one fail over: danube ctl topics configure TOPIC \
                 --persistence tier"
            );
        }
        text
    }
}
