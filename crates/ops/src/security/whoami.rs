//! `security whoami`: shows the caller's identity and permissions.

use super::{Grant, format_scope};
use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::view::{self, Table};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::control::WhoAmIRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Show the principal that you are authenticated as, when your token expires, and your permissions
#[derive(Debug, clap::Args)]
pub struct WhoAmI {}

/// The caller's identity and permissions, as the broker sees them.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Identity {
    /// The authenticated principal, such as `user:ann`; null if authentication is off.
    principal: Option<String>,
    /// When the token expires.
    expires_at: Option<String>,
    /// Whether the caller has full access regardless of bindings.
    may_do_everything: bool,
    /// The roles and permissions that bindings grant to the caller.
    grants: Vec<Grant>,
}

impl Operation for WhoAmI {
    type Output = Identity;
    const SPEC: Spec = Spec {
        path: ("security", "whoami"),
        access: access::of("/danube.control.v1.Control/WhoAmI"),
        effect: Effect::Read,
        example: "",
    };

    async fn run(self, admin: &AdminClient) -> Result<Identity, OpError> {
        let mut control = admin.control().await?;
        let response = call(control.who_am_i(admin.request(WhoAmIRequest {}))).await;
        let response = response
            .map_err(|status| channel::error("failed to look up the caller's identity", &status))?;
        Ok(Identity {
            principal: response.principal,
            expires_at: response.expires_at_ms.map(view::time),
            may_do_everything: response.may_do_everything,
            grants: response.grants.into_iter().map(Grant::from).collect(),
        })
    }
}

impl Output for Identity {
    fn text(&self) -> String {
        let (Some(principal), Some(expires_at)) = (&self.principal, &self.expires_at) else {
            return "anonymous: authentication is off, so every client that reaches this broker has \
                 full access"
                .to_owned();
        };
        let who = format!("{principal}, until {expires_at}");
        if self.may_do_everything {
            return format!("{who}\nfull access, granted by the broker's configuration");
        }
        if self.grants.is_empty() {
            return format!("{who}\nno permissions: no binding grants this principal a role");
        }
        let mut table = Table::new(&["ON", "ROLES", "PERMISSIONS", "BINDING"]);
        for grant in &self.grants {
            table.row([
                format_scope(&grant.scope, &grant.resource),
                grant.roles.join(", "),
                grant.permissions.join(", "),
                grant.binding.clone(),
            ]);
        }
        format!("{who}\n\n{}", table.render())
    }
}
