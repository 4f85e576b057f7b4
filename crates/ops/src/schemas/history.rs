//! `schemas history`: shows the change history of a subject or of a topic's schema settings.

use super::or_dash;
use crate::admin_client::AdminClient;
use crate::args::topic_name;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::view::{Table, one_line};
use danube_catalog::access::{self, Effect};
use danube_core::position::Rfc3339;
use danube_core::{SubjectName, WallMs};
use danube_wire::proto::control::{ListSchemaHistoryRequest, SchemaHistoryEntry};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

/// Show the change history of a subject, or of a topic's schema settings: who changed what and
/// when, with old and new values
#[derive(Debug, clap::Args)]
pub struct History {
    /// Subject name; a deleted subject also has a history
    #[arg(value_name = "SUBJECT", required_unless_present = "topic")]
    subject: Option<String>,
    /// Show changes to this topic's subject and validation policy instead
    #[arg(long, value_name = "TOPIC", conflicts_with = "subject")]
    topic: Option<String>,
}

/// The latest 200 schema changes, oldest first.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(transparent)]
pub struct SchemaChanges(Vec<SchemaChange>);

#[derive(Debug, Serialize, JsonSchema)]
struct SchemaChange {
    /// Time of the change, in milliseconds since the Unix epoch.
    at: u64,
    by: String,
    event: String,
    version: Option<u32>,
    topic: Option<String>,
    from: Value,
    to: Value,
}

impl Operation for History {
    type Output = SchemaChanges;
    const SPEC: Spec = Spec {
        path: ("schemas", "history"),
        access: access::of("/danube.control.v1.Control/ListSchemaHistory"),
        effect: Effect::Read,
        example: "order-events",
    };

    async fn run(self, admin: &AdminClient) -> Result<SchemaChanges, OpError> {
        let subject = self.subject.as_deref().map(SubjectName::parse).transpose()?;
        let topic = self.topic.as_deref().map(topic_name).transpose()?;
        let request = ListSchemaHistoryRequest {
            subject: subject.map(|name| name.to_string()),
            topic: topic.map(|name| name.to_string()),
        };
        let mut control = admin.control().await?;
        let response = call(control.list_schema_history(request)).await;
        let response =
            response.map_err(|status| channel::error("the history cannot be read", &status))?;
        Ok(SchemaChanges(response.entries.into_iter().map(SchemaChange::from).collect()))
    }
}

impl From<SchemaHistoryEntry> for SchemaChange {
    fn from(wire: SchemaHistoryEntry) -> SchemaChange {
        let value = |text: String| {
            if text.is_empty() {
                Value::Null
            } else {
                serde_json::from_str(&text).unwrap_or(Value::String(text))
            }
        };
        SchemaChange {
            at: wire.at,
            by: wire.by,
            event: wire.event,
            version: wire.version,
            topic: wire.topic,
            from: value(wire.from),
            to: value(wire.to),
        }
    }
}

/// Formats a JSON value on one line, with object fields as `key=value`.
fn format_value(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => one_line(text),
        Value::Object(fields) => {
            let fields = fields.iter().map(|(key, value)| match value {
                Value::String(text) => format!("{key}={}", one_line(text)),
                other => format!("{key}={other}"),
            });
            fields.collect::<Vec<_>>().join(" ")
        }
        other => other.to_string(),
    }
}

impl Output for SchemaChanges {
    fn text(&self) -> String {
        let mut table = Table::new(&["WHEN", "BY", "EVENT", "WHAT", "FROM", "TO"]);
        for entry in &self.0 {
            let what = match (&entry.version, &entry.topic) {
                (Some(version), _) => format!("version {version}"),
                (None, Some(topic)) => topic.clone(),
                (None, None) => String::new(),
            };
            table.row([
                Rfc3339(WallMs(entry.at)).to_string(),
                or_dash(&entry.by),
                entry.event.clone(),
                or_dash(&what),
                or_dash(&format_value(&entry.from)),
                or_dash(&format_value(&entry.to)),
            ]);
        }
        table.render()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn a_history_is_a_table() {
        let wire = |event: &str, version, topic: Option<&str>, from: &str, to: &str| {
            SchemaChange::from(SchemaHistoryEntry {
                at: 1_796_040_000_250,
                by: "ann from 10.0.0.7".into(),
                event: event.into(),
                from: from.into(),
                to: to.into(),
                version,
                topic: topic.map(Into::into),
            })
        };
        let entries = SchemaChanges(vec![
            wire("registered", Some(1), None, "", "\"sha256:ab\""),
            wire("compatibility_set", None, None, r#"{"mode":"backward"}"#, r#"{"mode":"full"}"#),
            wire(
                "configured",
                None,
                Some("/default/t"),
                r#"{"subject":null,"validation_policy":"warn"}"#,
                r#"{"subject":"s","validation_policy":"enforce"}"#,
            ),
        ]);
        expect![[r#"
            WHEN                      BY                 EVENT              WHAT        FROM                                 TO
            2026-11-30T12:00:00.250Z  ann from 10.0.0.7  registered         version 1   -                                    sha256:ab
            2026-11-30T12:00:00.250Z  ann from 10.0.0.7  compatibility_set  -           mode=backward                        mode=full
            2026-11-30T12:00:00.250Z  ann from 10.0.0.7  configured         /default/t  subject=null validation_policy=warn  subject=s validation_policy=enforce"#]]
        .assert_eq(&entries.text());
    }
}
