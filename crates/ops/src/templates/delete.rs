//! `templates delete`: deletes a topic template.

use crate::args::topic_pattern;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::session::Session;
use danube_catalog::access::{self, Effect};
use danube_core::TopicPattern;
use danube_wire::proto::control::DeleteTemplateRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Delete a template; topics created from it are kept and no longer expire
#[derive(Debug, clap::Args)]
pub struct Delete {
    /// Template pattern, as shown by `templates list`
    #[arg(value_name = "PATTERN")]
    pattern: String,
}

/// The template that was deleted.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Deleted {
    #[schemars(with = "String")]
    deleted: TopicPattern,
}

impl Operation for Delete {
    type Output = Deleted;
    const SPEC: Spec = Spec {
        path: ("templates", "delete"),
        access: access::of("/danube.control.v1.Control/DeleteTemplate"),
        effect: Effect::Destructive,
        example: "/agents/**",
    };

    fn warning(&self) -> Option<String> {
        Some(format!(
            "template `{}` will be deleted; topics created from it are kept",
            self.pattern.escape_debug()
        ))
    }

    async fn run(self, session: &Session) -> Result<Deleted, OpError> {
        let pattern = topic_pattern(&self.pattern)?;
        let mut control = session.control().await?;
        let request = DeleteTemplateRequest { pattern: pattern.to_string() };
        call(control.delete_template(session.request(request))).await.map_err(|status| {
            channel::error(&format!("template `{pattern}` cannot be deleted"), &status)
        })?;
        Ok(Deleted { deleted: pattern })
    }
}

impl Output for Deleted {
    fn text(&self) -> String {
        format!("deleted template {}", self.deleted)
    }
}
