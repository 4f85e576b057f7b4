//! `metadata get`: prints one catalog document.

use super::parse_document;
use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::control::GetDocumentRequest;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

/// Print one document from the metadata catalog
#[derive(Debug, clap::Args)]
pub struct Get {
    /// Document key, such as /topics/default/jobs/intent
    key: String,
}

/// A document from the metadata catalog.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(transparent)]
pub struct Document(Value);

impl Operation for Get {
    type Output = Document;
    const SPEC: Spec = Spec {
        path: ("metadata", "get"),
        access: access::of("/danube.control.v1.Control/GetDocument"),
        effect: Effect::Read,
        example: "/topics/default/agent-jobs/intent",
    };

    async fn run(self, admin: &AdminClient) -> Result<Document, OpError> {
        let key = self.key;
        let context = format!("document `{}` cannot be read", key.escape_debug());
        let mut control = admin.control().await?;
        let response = call(control.get_document(GetDocumentRequest { key })).await;
        let response = response.map_err(|status| channel::error(&context, &status))?;
        Ok(Document(parse_document(&response.document.unwrap_or_default().json)))
    }
}

impl Output for Document {
    fn is_document(&self) -> bool {
        true
    }

    fn text(&self) -> String {
        format!("{:#}", self.0)
    }
}
