//! `export`: writes the current configuration as a manifest.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::control::ExportManifestRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Print the existing objects as a manifest; applying it to the same cluster changes nothing
#[derive(Debug, clap::Args)]
pub struct Export {
    /// Export only this namespace; repeatable [default: all]
    #[arg(long, value_name = "NAMESPACE")]
    namespace: Vec<String>,
    /// Owner name to write into the manifest
    #[arg(long, value_name = "NAME")]
    owner: Option<String>,
}

/// An exported manifest.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Exported {
    /// The manifest, in YAML.
    manifest: String,
}

impl Operation for Export {
    type Output = Exported;
    const SPEC: Spec = Spec {
        path: ("", "export"),
        access: access::of("/danube.control.v1.Control/ExportManifest"),
        effect: Effect::Read,
        example: "--namespace agents",
    };

    async fn run(self, admin: &AdminClient) -> Result<Exported, OpError> {
        let request = ExportManifestRequest { namespaces: self.namespace, owner: self.owner };
        let mut control = admin.control().await?;
        let response = call(control.export_manifest(request)).await;
        let response =
            response.map_err(|status| channel::error("failed to export a manifest", &status))?;
        Ok(Exported { manifest: response.text })
    }
}

impl Output for Exported {
    fn is_document(&self) -> bool {
        true
    }

    fn text(&self) -> String {
        self.manifest.trim_end().to_owned()
    }
}
