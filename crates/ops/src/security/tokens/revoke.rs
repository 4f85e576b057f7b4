//! `security tokens revoke`: revokes a subject's tokens.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_admin::RevokeTokenRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Revoke all existing tokens of a subject immediately; new ones can still be issued
#[derive(Debug, clap::Args)]
pub struct Revoke {
    /// Name of the principal whose tokens to revoke
    #[arg(long, value_name = "NAME")]
    subject: String,
}

/// The subject whose tokens were revoked.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Revoked {
    revoked: String,
}

impl Operation for Revoke {
    type Output = Revoked;
    const SPEC: Spec = Spec {
        path: ("security tokens", "revoke"),
        access: access::of("/danube_admin.SecurityAdmin/RevokeToken"),
        effect: Effect::Destructive,
        example: "--subject shop",
    };

    fn warning(&self) -> Option<String> {
        let subject = self.subject.escape_debug();
        Some(format!(
            "all tokens of `{subject}` will be revoked, and clients that use them will be \
             disconnected"
        ))
    }

    async fn run(self, admin: &AdminClient) -> Result<Revoked, OpError> {
        let mut security = admin.security().await?;
        let request = RevokeTokenRequest { subject: self.subject.clone() };
        call(security.revoke_token(admin.request(request))).await.map_err(|status| {
            channel::error(&format!("tokens of `{}` cannot be revoked", self.subject), &status)
        })?;
        Ok(Revoked { revoked: self.subject })
    }
}

impl Output for Revoked {
    fn text(&self) -> String {
        format!(
            "revoked all tokens of {}; its bindings are kept, and a newly issued token will \
             work",
            self.revoked
        )
    }
}
