//! `metadata list`: prints catalog documents by key prefix.

use super::parse_document;
use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::control::ListDocumentsRequest;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeMap;

/// Print all documents in the metadata catalog, or those under a key prefix
#[derive(Debug, clap::Args)]
pub struct List {
    /// Show only documents whose key starts with this
    #[arg(default_value = "")]
    prefix: String,
}

/// Catalog documents, indexed by key.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(transparent)]
pub struct Documents(BTreeMap<String, Value>);

impl Operation for List {
    type Output = Documents;
    const SPEC: Spec = Spec {
        path: ("metadata", "list"),
        access: access::of("/danube.control.v1.Control/ListDocuments"),
        effect: Effect::Read,
        example: "/topics/default/agent-jobs",
    };

    async fn run(self, admin: &AdminClient) -> Result<Documents, OpError> {
        let prefix = self.prefix;
        let context = format!("documents under `{}` cannot be read", prefix.escape_debug());
        let mut control = admin.control().await?;
        let response = call(control.list_documents(ListDocumentsRequest { prefix })).await;
        let response = response.map_err(|status| channel::error(&context, &status))?;
        let documents = response.documents.into_iter();
        Ok(Documents(
            documents.map(|document| (document.key, parse_document(&document.json))).collect(),
        ))
    }
}

impl Output for Documents {
    fn is_document(&self) -> bool {
        true
    }

    fn text(&self) -> String {
        let lines = self.0.iter().map(|(key, document)| format!("{key} {document}"));
        lines.collect::<Vec<_>>().join("\n")
    }
}
