//! `cluster finalize-upgrade`: completes a rolling upgrade.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::control::FinalizeUpgradeRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Raise the cluster's format level once all brokers run the new version; no broker can be
/// downgraded afterwards
#[derive(Debug, clap::Args)]
pub struct FinalizeUpgrade {}

/// The result of finalizing an upgrade.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Finalized {
    /// The version of the data and protocol formats that the cluster now uses.
    level: u32,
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
        Some("brokers can no longer be downgraded to the previous version after this".to_owned())
    }

    async fn run(self, admin: &AdminClient) -> Result<Finalized, OpError> {
        let request = admin.request(FinalizeUpgradeRequest {});
        let response = call(admin.control().await?.finalize_upgrade(request)).await;
        let response =
            response.map_err(|status| channel::error("failed to finalize the upgrade", &status))?;
        Ok(Finalized { level: response.level })
    }
}

impl Output for Finalized {
    fn text(&self) -> String {
        format!("the cluster is at format level {}", self.level)
    }
}
