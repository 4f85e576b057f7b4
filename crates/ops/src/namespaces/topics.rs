//! `namespaces topics`: lists the topics of a namespace.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_core::NamespaceName;
use danube_wire::proto::danube_admin::NamespaceRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// List the names of a namespace's topics
#[derive(Debug, clap::Args)]
pub struct Topics {
    /// Namespace name
    #[arg(value_name = "NAMESPACE")]
    namespace: String,
}

/// The names of a namespace's topics, sorted.
#[derive(Debug, Serialize, JsonSchema)]
pub struct NamespaceTopics {
    topics: Vec<String>,
}

impl Operation for Topics {
    type Output = NamespaceTopics;
    const SPEC: Spec = Spec {
        path: ("namespaces", "topics"),
        access: access::of("/danube_admin.NamespaceAdmin/GetNamespaceTopics"),
        effect: Effect::Read,
        example: "default",
    };

    async fn run(self, admin: &AdminClient) -> Result<NamespaceTopics, OpError> {
        let namespace = NamespaceName::parse(&self.namespace)?;
        let mut namespaces = admin.namespaces().await?;
        let request = NamespaceRequest { name: namespace.to_string() };
        let response = call(namespaces.get_namespace_topics(request)).await.map_err(|status| {
            channel::error(&format!("topics of namespace `{namespace}` cannot be listed"), &status)
        })?;
        Ok(NamespaceTopics { topics: response.topics })
    }
}

impl Output for NamespaceTopics {
    fn text(&self) -> String {
        self.topics.join("\n")
    }
}
