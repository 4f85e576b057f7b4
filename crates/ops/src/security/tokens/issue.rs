//! `security tokens issue`: issues an authentication token.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::{choices, view};
use danube_catalog::access::{self, Effect};
use danube_catalog::manifest::lifetime_s;
use danube_keys::COMPACT_TOKEN_HEADER;
use danube_wire::proto::danube_admin::IssueTokenRequest;
use schemars::JsonSchema;
use serde::Serialize;
use std::fmt;
use tonic::metadata::MetadataValue;

/// Issue a token signed by the broker, and print it
#[derive(Debug, clap::Args)]
pub struct Issue {
    /// Name of the principal that will use the token, as bindings refer to it
    #[arg(long, value_name = "NAME")]
    subject: String,
    /// Whether the principal is a person or a program
    #[arg(
        long,
        value_name = "TYPE",
        default_value = "service_account",
        value_parser = choices::principal_type()
    )]
    r#type: String,
    /// Lifetime of the token, such as 30m, 24h, 30d or 4w
    #[arg(long, value_name = "TIME", default_value = "24h")]
    ttl: String,
    /// Issue the short form of the token, for devices with small buffers
    #[arg(long)]
    compact: bool,
}

/// A newly issued authentication token.
#[derive(Serialize, JsonSchema)]
pub struct Issued {
    /// The bearer token. Any caller that presents it has all permissions of its subject.
    token: String,
    /// When the token expires.
    expires_at: String,
}

impl fmt::Debug for Issued {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Issued").field("expires_at", &self.expires_at).finish_non_exhaustive()
    }
}

impl Operation for Issue {
    type Output = Issued;
    const SPEC: Spec = Spec {
        path: ("security tokens", "issue"),
        access: access::of("/danube_admin.SecurityAdmin/IssueToken"),
        effect: Effect::Write,
        example: "--subject shop --ttl 30d",
    };

    async fn run(self, admin: &AdminClient) -> Result<Issued, OpError> {
        let ttl_seconds = lifetime_s(&self.ttl)?;
        let Issue { subject, r#type: principal_type, compact, .. } = self;
        let context = format!("failed to issue a token for `{subject}`");
        let mut request = admin.request(IssueTokenRequest { subject, principal_type, ttl_seconds });
        if compact {
            request.metadata_mut().insert(COMPACT_TOKEN_HEADER, MetadataValue::from_static("1"));
        }
        let mut security = admin.security().await?;
        let issued = call(security.issue_token(request)).await;
        let issued = issued.map_err(|status| channel::error(&context, &status))?;
        let expires_at = view::time(issued.expires_at.saturating_mul(1_000));
        Ok(Issued { token: issued.token, expires_at })
    }
}

impl Output for Issued {
    /// Returns only the token, so that a shell script can capture it.
    fn text(&self) -> String {
        self.token.clone()
    }

    fn notes(&self) -> Vec<String> {
        vec![format!("valid until {}; keep it secret, like a password", self.expires_at)]
    }

    fn is_secret(&self) -> bool {
        true
    }
}
