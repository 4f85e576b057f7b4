//! `templates list`: lists topic templates.

use super::{Template, templates};
use crate::admin_client::AdminClient;
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::view::Table;
use danube_catalog::access::{self, Effect};
use schemars::JsonSchema;
use serde::Serialize;

/// List all templates, most specific first; a new topic is created from the first one that matches
#[derive(Debug, clap::Args)]
pub struct List {}

/// Topic templates, most specific first.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(transparent)]
pub struct Templates(Vec<Template>);

impl Operation for List {
    type Output = Templates;
    const SPEC: Spec = Spec {
        path: ("templates", "list"),
        access: access::of("/danube.control.v1.Control/ListTemplates"),
        effect: Effect::Read,
        example: "",
    };

    async fn run(self, admin: &AdminClient) -> Result<Templates, OpError> {
        templates(admin, None).await.map(Templates)
    }
}

impl Output for Templates {
    fn text(&self) -> String {
        let mut table =
            Table::new(&["PATTERN", "INTENT", "DELIVERY", "EXPIRES AFTER IDLE MS", "TOPICS"]);
        for template in &self.0 {
            table.row([
                template.pattern.clone(),
                template.setting_text("intent"),
                template.setting_text("delivery"),
                template.setting_text("expires_after_idle_ms"),
                template.topics.to_string(),
            ]);
        }
        table.render()
    }
}
