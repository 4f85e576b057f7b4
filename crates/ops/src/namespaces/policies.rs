//! `namespaces policies`: shows the limits that apply to the topics of a namespace.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::topics::{Setting, settings_table};
use danube_catalog::access::{self, Effect};
use danube_core::NamespaceName;
use danube_wire::proto::control::{GetNamespacePoliciesRequest, GetNamespacePoliciesResponse};
use schemars::JsonSchema;
use serde::Serialize;

/// Show the limits that apply to a namespace's topics, and where each is set
#[derive(Debug, clap::Args)]
pub struct Policies {
    /// Namespace name
    #[arg(value_name = "NAMESPACE")]
    namespace: String,
}

/// The effective limits of a namespace.
#[derive(Debug, Serialize, JsonSchema)]
pub struct NamespaceLimits {
    namespace: String,
    policies: Vec<Setting>,
}

impl NamespaceLimits {
    pub(super) fn from_proto(
        namespace: &NamespaceName,
        response: GetNamespacePoliciesResponse,
    ) -> NamespaceLimits {
        let policies = response.policies.into_iter().map(Setting::from).collect();
        NamespaceLimits { namespace: namespace.to_string(), policies }
    }
}

impl Operation for Policies {
    type Output = NamespaceLimits;
    const SPEC: Spec = Spec {
        path: ("namespaces", "policies"),
        access: access::of("/danube.control.v1.Control/GetNamespacePolicies"),
        effect: Effect::Read,
        example: "default",
    };

    async fn run(self, admin: &AdminClient) -> Result<NamespaceLimits, OpError> {
        let namespace = NamespaceName::parse(&self.namespace)?;
        let mut control = admin.control().await?;
        let request = GetNamespacePoliciesRequest { namespace: namespace.to_string() };
        let response = call(control.get_namespace_policies(request)).await.map_err(|status| {
            channel::error(&format!("policies of namespace `{namespace}` cannot be read"), &status)
        })?;
        Ok(NamespaceLimits::from_proto(&namespace, response))
    }
}

impl Output for NamespaceLimits {
    fn text(&self) -> String {
        format!("Namespace: {}\n\n{}", self.namespace, settings_table(&self.policies))
    }
}
