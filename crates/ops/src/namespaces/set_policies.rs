//! `namespaces set-policies`: changes the limits of a namespace.

use super::policies::NamespaceLimits;
use crate::admin_client::AdminClient;
use crate::args::{KeyValueArg, limits};
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Spec};
use danube_catalog::access::{self, Effect};
use danube_core::NamespaceName;
use danube_wire::proto::control::SetNamespacePoliciesRequest;

/// Set limits for a namespace's topics; omitted limits stay unchanged
#[derive(Debug, clap::Args)]
pub struct SetPolicies {
    /// Namespace name
    #[arg(value_name = "NAMESPACE")]
    namespace: String,
    #[command(flatten)]
    change: LimitChanges,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = true)]
struct LimitChanges {
    /// Limit to set, such as max_producers_per_topic=10; 0 means unlimited
    #[arg(long, value_name = "NAME=N")]
    limit: Vec<KeyValueArg>,
    /// Limit to remove, so that the broker's default applies again
    #[arg(long, value_name = "NAME")]
    unset: Vec<String>,
}

impl Operation for SetPolicies {
    type Output = NamespaceLimits;
    const SPEC: Spec = Spec {
        path: ("namespaces", "set-policies"),
        access: access::of("/danube.control.v1.Control/SetNamespacePolicies"),
        effect: Effect::Write,
        example: "default --limit max_producers_per_topic=10 --unset max_publish_rate",
    };

    async fn run(self, admin: &AdminClient) -> Result<NamespaceLimits, OpError> {
        let namespace = NamespaceName::parse(&self.namespace)?;
        let request = SetNamespacePoliciesRequest {
            namespace: namespace.to_string(),
            set: limits(&self.change.limit)?,
            clear: self.change.unset,
        };
        let mut control = admin.control().await?;
        let response = call(control.set_namespace_policies(admin.request(request))).await;
        let response = response.map_err(|status| {
            channel::error(&format!("policies of namespace `{namespace}` cannot be set"), &status)
        })?;
        Ok(NamespaceLimits::from_proto(&namespace, response))
    }
}
