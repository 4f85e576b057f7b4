//! `templates delete`: deletes a topic template.

use crate::admin_client::AdminClient;
use crate::args::topic_pattern;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_catalog::schema_warnings::deleted_template;
use danube_core::{TopicPattern, ValidationPolicy};
use danube_wire::proto::control::{
    DeleteTemplateRequest, ListTemplatesRequest, ListTemplatesResponse,
};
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
    /// The validation policy that the template gave its topics, if it had a schema.
    #[serde(skip)]
    policy: Option<ValidationPolicy>,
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

    async fn run(self, admin: &AdminClient) -> Result<Deleted, OpError> {
        let pattern = topic_pattern(&self.pattern)?;
        let mut control = admin.control().await?;
        let list = ListTemplatesRequest { pattern: Some(pattern.to_string()) };
        // If the template cannot be read, the deletion reports the reason.
        let listed = call(control.list_templates(list)).await.ok();
        let request = DeleteTemplateRequest { pattern: pattern.to_string() };
        call(control.delete_template(admin.request(request))).await.map_err(|status| {
            channel::error(&format!("template `{pattern}` cannot be deleted"), &status)
        })?;
        Ok(Deleted { deleted: pattern, policy: listed.as_ref().and_then(validation_policy) })
    }
}

fn validation_policy(listed: &ListTemplatesResponse) -> Option<ValidationPolicy> {
    serde_json::from_str(listed.templates.first()?.fields.get("schema.validation")?).ok()
}

impl Output for Deleted {
    fn text(&self) -> String {
        format!("deleted template {}", self.deleted)
    }

    fn notes(&self) -> Vec<String> {
        let warning = self.policy.and_then(deleted_template);
        warning.map(|warning| format!("warning: {warning}")).into_iter().collect()
    }
}
