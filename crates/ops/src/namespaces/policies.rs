//! `namespaces policies`: shows the limits that apply to the topics of a namespace.

use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::session::Session;
use crate::topics::{Setting, table};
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
pub struct Limits {
    namespace: String,
    policies: Vec<Setting>,
}

impl Limits {
    pub(super) fn of(namespace: &NamespaceName, answer: GetNamespacePoliciesResponse) -> Limits {
        let policies = answer.policies.into_iter().map(Setting::from).collect();
        Limits { namespace: namespace.to_string(), policies }
    }
}

impl Operation for Policies {
    type Output = Limits;
    const SPEC: Spec = Spec {
        path: ("namespaces", "policies"),
        access: access::of("/danube.control.v1.Control/GetNamespacePolicies"),
        effect: Effect::Read,
        example: "default",
    };

    async fn run(self, session: &Session) -> Result<Limits, OpError> {
        let namespace = NamespaceName::parse(&self.namespace)?;
        let mut control = session.control().await?;
        let request = GetNamespacePoliciesRequest { namespace: namespace.to_string() };
        let answer = call(control.get_namespace_policies(request)).await.map_err(|status| {
            channel::error(&format!("policies of namespace `{namespace}` cannot be read"), &status)
        })?;
        Ok(Limits::of(&namespace, answer))
    }
}

impl Output for Limits {
    fn text(&self) -> String {
        format!("Namespace: {}\n\n{}", self.namespace, table(&self.policies))
    }
}
