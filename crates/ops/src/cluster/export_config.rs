//! `cluster export-config`: exports a broker's effective configuration.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::flags;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_admin::ExportClusterConfigRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Print a broker's effective configuration (file, environment variables and flags) as one file,
/// without secrets
#[derive(Debug, clap::Args)]
pub struct ExportConfig {
    /// Format of the configuration file
    #[arg(
        long,
        value_name = "FORMAT",
        value_parser = flags::one_of(["yaml", "json"]),
        default_value = "yaml"
    )]
    format: String,
    /// ID of the broker that you expect to reach; the command fails if another broker responds
    #[arg(long, value_name = "ID")]
    broker_id: Option<u64>,
}

/// An exported broker configuration file.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ConfigFile {
    /// File format: `yaml` or `json`.
    format: String,
    /// The contents of the file.
    content: String,
}

impl Operation for ExportConfig {
    type Output = ConfigFile;
    const SPEC: Spec = Spec {
        path: ("cluster", "export-config"),
        access: access::of("/danube_admin.ClusterAdmin/ExportClusterConfig"),
        effect: Effect::Read,
        example: "--format json",
    };

    async fn run(self, admin: &AdminClient) -> Result<ConfigFile, OpError> {
        let request = ExportClusterConfigRequest { broker_id: self.broker_id, format: self.format };
        let response = call(admin.cluster().await?.export_cluster_config(request)).await;
        let response = response
            .map_err(|status| channel::error("failed to export the configuration", &status))?;
        Ok(ConfigFile { format: response.format, content: response.content })
    }
}

impl Output for ConfigFile {
    fn is_document(&self) -> bool {
        true
    }

    fn text(&self) -> String {
        self.content.trim_end().to_owned()
    }
}
