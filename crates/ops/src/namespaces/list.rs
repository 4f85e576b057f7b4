//! `namespaces list`: lists namespace names.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_admin::Empty;
use schemars::JsonSchema;
use serde::Serialize;

/// List the names of all namespaces
#[derive(Debug, clap::Args)]
pub struct List {}

/// Namespace names, sorted.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(transparent)]
pub struct NamespaceNames(Vec<String>);

impl Operation for List {
    type Output = NamespaceNames;
    const SPEC: Spec = Spec {
        path: ("namespaces", "list"),
        access: access::of("/danube_admin.BrokerAdmin/ListNamespaces"),
        effect: Effect::Read,
        example: "",
    };

    async fn run(self, admin: &AdminClient) -> Result<NamespaceNames, OpError> {
        names(admin).await.map(NamespaceNames)
    }
}

impl Output for NamespaceNames {
    fn text(&self) -> String {
        self.0.join("\n")
    }
}

/// Fetches the names of all namespaces.
///
/// # Errors
/// If the broker rejects the request or cannot be reached.
pub async fn names(admin: &AdminClient) -> Result<Vec<String>, OpError> {
    let mut brokers = admin.brokers().await?;
    let response = call(brokers.list_namespaces(Empty {})).await;
    let response =
        response.map_err(|status| channel::error("namespaces cannot be listed", &status))?;
    Ok(response.namespaces)
}
