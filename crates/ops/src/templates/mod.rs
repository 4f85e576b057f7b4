//! Operations on topic templates: one file per verb. Templates are created and changed with
//! `apply`.

mod delete;
mod get;
mod list;

pub use delete::Delete;
pub use get::Get;
pub use list::List;

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use danube_core::TopicPattern;
use danube_wire::proto::control::{self, ListTemplatesRequest};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeMap;

/// Settings for topics that are created automatically on first use.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Template {
    /// The pattern of topic names that the template matches.
    pattern: String,
    /// The settings for new topics, under the field names that manifest plans use.
    settings: BTreeMap<String, Value>,
    /// Number of existing topics and topic partitions that were created from the template.
    topics: u32,
}

impl From<control::Template> for Template {
    fn from(wire: control::Template) -> Template {
        let read = |text: String| serde_json::from_str(&text).unwrap_or(Value::String(text));
        let settings = wire.fields.into_iter().map(|(name, value)| (name, read(value))).collect();
        Template { pattern: wire.pattern, settings, topics: wire.topics }
    }
}

impl Template {
    /// Returns a setting as text, or `-` if it is not set.
    fn setting_text(&self, name: &str) -> String {
        match self.settings.get(name) {
            Some(Value::String(word)) => word.clone(),
            Some(value) => value.to_string(),
            None => "-".to_owned(),
        }
    }
}

/// Fetches all templates, or only the one with `pattern`.
async fn templates(
    admin: &AdminClient,
    pattern: Option<&TopicPattern>,
) -> Result<Vec<Template>, OpError> {
    let mut control = admin.control().await?;
    let request = ListTemplatesRequest { pattern: pattern.map(ToString::to_string) };
    let response = call(control.list_templates(request)).await;
    let response =
        response.map_err(|status| channel::error("templates cannot be read", &status))?;
    Ok(response.templates.into_iter().map(Template::from).collect())
}
