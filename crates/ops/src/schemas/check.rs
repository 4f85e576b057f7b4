//! `schemas check`: tests a definition for compatibility without registering it.

use super::definition::{DefinitionArg, SubjectArg};
use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::choices;
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::view;
use danube_catalog::access::{self, Effect};
use danube_catalog::schema_warnings;
use danube_core::Compatibility;
use danube_core::schema::{JsonLevel, ProtobufLevel};
use danube_wire::proto::control::{CheckSchemaRequest, CheckSchemaResponse, SchemaBreak};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

/// Check whether a definition is compatible with a subject's versions and show what it would break,
/// without registering it; exits with code 1 if it is incompatible
#[derive(Debug, clap::Args)]
pub struct Check {
    #[command(flatten)]
    subject: SubjectArg,
    #[command(flatten)]
    definition: DefinitionArg,
    /// Compatibility mode to use instead of the subject's
    #[arg(long, value_name = "MODE", value_parser = choices::compatibility())]
    mode: Option<String>,
    /// JSON Schema strictness level to use instead of the subject's
    #[arg(long, value_name = "LEVEL", value_parser = choices::json_level())]
    json_level: Option<String>,
    /// Protobuf strictness level to use instead of the subject's
    #[arg(long, value_name = "LEVEL", value_parser = choices::protobuf_level())]
    protobuf_level: Option<String>,
}

/// The result of a schema compatibility check.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CompatibilityReport {
    subject: String,
    compatible: bool,
    mode: String,
    json_level: String,
    protobuf_level: String,
    /// The versions that the definition was checked against.
    versions: Vec<u32>,
    /// The existing version that the definition is equivalent to, if any.
    same_as: Option<u32>,
    breaks: Vec<Incompatibility>,
    warnings: Vec<CompatibilityWarning>,
    /// Whether more problems were found than are listed.
    truncated: bool,
    fingerprint: String,
    #[serde(skip)]
    producer_warning: Option<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct Incompatibility {
    version: u32,
    /// The direction that fails: `new_reads_old` (backward) or `old_reads_new` (forward).
    direction: String,
    path: String,
    rule: String,
    old: String,
    new: String,
    why: String,
    witness: Option<Value>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct CompatibilityWarning {
    version: u32,
    path: String,
    rule: String,
    why: String,
}

impl Operation for Check {
    type Output = CompatibilityReport;
    const SPEC: Spec = Spec {
        path: ("schemas", "check"),
        access: access::of("/danube.control.v1.Control/CheckSchema"),
        effect: Effect::Read,
        example: "order-events --schema-type avro --file order.avsc --mode full",
    };

    async fn run(self, admin: &AdminClient) -> Result<CompatibilityReport, OpError> {
        let subject = self.subject.name()?;
        let (schema_type, definition) = self.definition.read()?;
        let mode: Option<Compatibility> = self.mode.as_deref().map(str::parse).transpose()?;
        let json: Option<JsonLevel> = self.json_level.as_deref().map(str::parse).transpose()?;
        let protobuf: Option<ProtobufLevel> =
            self.protobuf_level.as_deref().map(str::parse).transpose()?;
        let request = CheckSchemaRequest {
            subject: subject.to_string(),
            schema_type: schema_type.to_string(),
            schema_definition: definition,
            compatibility_mode: mode.map(|mode| mode.to_string()),
            json_level: json.map(|level| level.to_string()),
            protobuf_level: protobuf.map(|level| level.to_string()),
        };
        let mut control = admin.control().await?;
        let response = call(control.check_schema(request)).await.map_err(|status| {
            channel::error(
                &format!("subject `{subject}`: the definition cannot be checked"),
                &status,
            )
        })?;
        Ok(CompatibilityReport::from_proto(subject.to_string(), response))
    }
}

impl CompatibilityReport {
    fn from_proto(subject: String, wire: CheckSchemaResponse) -> CompatibilityReport {
        let producer_warning = producer_warning(&subject, &wire, wire.same_as.is_none());
        CompatibilityReport {
            subject,
            producer_warning,
            compatible: wire.compatible,
            mode: wire.compatibility_mode,
            json_level: wire.json_level,
            protobuf_level: wire.protobuf_level,
            versions: wire.versions,
            same_as: wire.same_as,
            breaks: wire.breaks.into_iter().map(Incompatibility::from).collect(),
            warnings: wire
                .warnings
                .into_iter()
                .map(|wire| CompatibilityWarning {
                    version: wire.version,
                    path: wire.path,
                    rule: wire.rule,
                    why: wire.why,
                })
                .collect(),
            truncated: wire.truncated,
            fingerprint: wire.fingerprint,
        }
    }

    fn headline(&self) -> String {
        let subject = &self.subject;
        if let Some(version) = self.same_as {
            return format!("compatible: equivalent to version {version} of {subject}");
        }
        let against = match self.versions.as_slice() {
            [] => "which has no versions yet".to_owned(),
            [one] => format!("version {one}"),
            [first, .., last] => format!("{} versions, {first} to {last}", self.versions.len()),
        };
        let word = if self.compatible { "compatible" } else { "INCOMPATIBLE" };
        format!("{word}: {subject} ({against}), mode {}", self.mode)
    }
}

/// Returns the warning about what a checked definition means for producers without a pinned
/// version: a new version may stop them, and an earlier one does not reach them.
pub(super) fn producer_warning(
    subject: &str,
    checked: &CheckSchemaResponse,
    is_new_version: bool,
) -> Option<String> {
    let warning = if is_new_version {
        let stopped = checked.stopped_producers.as_ref()?;
        schema_warnings::stopped_producers(stopped.version, &stopped.why, &stopped.topics)
    } else {
        schema_warnings::not_latest(subject, checked.same_as?, &checked.versions)?
    };
    Some(format!("warning: {warning}"))
}

impl From<SchemaBreak> for Incompatibility {
    fn from(wire: SchemaBreak) -> Incompatibility {
        Incompatibility {
            version: wire.version,
            direction: wire.direction,
            path: wire.path,
            rule: wire.rule,
            old: wire.old,
            new: wire.new,
            why: wire.why,
            witness: wire.witness.map(|text| serde_json::from_str(&text).unwrap_or(text.into())),
        }
    }
}

/// Returns the heading that says which readers cannot read which data.
fn direction_heading(direction: &str) -> &str {
    match direction {
        "new_reads_old" => "readers of the new schema cannot read what was written with",
        "old_reads_new" => "what is written with the new schema cannot be read by readers of",
        other => other,
    }
}

impl Output for CompatibilityReport {
    fn text(&self) -> String {
        let mut lines = vec![self.headline()];
        let mut heading = None;
        for found in &self.breaks {
            let current = (found.version, found.direction.as_str());
            if heading != Some(current) {
                heading = Some(current);
                lines.push(String::new());
                lines.push(format!(
                    "{} version {}:",
                    direction_heading(&found.direction),
                    found.version
                ));
            }
            let path = if found.path.is_empty() { "(root)" } else { &found.path };
            lines.push(format!("  {path}  [{}]", found.rule));
            if !(found.old.is_empty() && found.new.is_empty()) {
                for (sign, text) in [("-", &found.old), ("+", &found.new)] {
                    let text = if text.is_empty() { "(absent)" } else { text };
                    lines.push(format!("    {sign} {text}"));
                }
            }
            lines.push(format!("    {}", found.why));
            if let Some(witness) = &found.witness {
                lines.push(format!("    for example {witness}"));
            }
        }
        for warning in &self.warnings {
            lines.push(String::new());
            lines.push(format!(
                "warning, version {}: {}  [{}]",
                warning.version, warning.path, warning.rule
            ));
            lines.push(format!("    {}", warning.why));
        }
        view::lines(&lines)
    }

    fn notes(&self) -> Vec<String> {
        let truncated = "more problems were found than are listed; fix these first";
        let truncated = self.truncated.then(|| truncated.to_owned());
        truncated.into_iter().chain(self.producer_warning.clone()).collect()
    }

    fn refused(&self) -> Option<String> {
        let count = self.breaks.len();
        (!self.compatible).then(|| {
            format!(
                "subject `{}` would reject the definition: {count} {}",
                self.subject,
                if count == 1 { "incompatibility" } else { "incompatibilities" }
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_wire::proto::control::SchemaWarning;
    use expect_test::expect;

    #[test]
    fn the_report_is_rendered_as_a_diff() {
        let found = |version: u32, direction: &str, path: &str, old: &str, new: &str| SchemaBreak {
            version,
            direction: direction.into(),
            path: path.into(),
            rule: "type_changed".into(),
            old: old.into(),
            new: new.into(),
            why: "a long does not fit an int".into(),
            witness: (version == 2).then(|| "{\"a\":1.5}".into()),
        };
        let wire = CheckSchemaResponse {
            compatible: false,
            breaks: vec![
                found(1, "new_reads_old", "R.f1", "long", "int"),
                found(1, "new_reads_old", "", "", "int"),
                found(2, "old_reads_new", "#/properties/a", "int", "long"),
            ],
            warnings: vec![SchemaWarning {
                version: 2,
                path: "M.1".into(),
                rule: "deleted".into(),
                why: "reserve the number".into(),
            }],
            truncated: true,
            compatibility_mode: "full".into(),
            versions: vec![1, 2],
            ..Default::default()
        };
        let report = CompatibilityReport::from_proto("orders".into(), wire);
        expect![[r#"
            INCOMPATIBLE: orders (2 versions, 1 to 2), mode full

            readers of the new schema cannot read what was written with version 1:
              R.f1  [type_changed]
                - long
                + int
                a long does not fit an int
              (root)  [type_changed]
                - (absent)
                + int
                a long does not fit an int

            what is written with the new schema cannot be read by readers of version 2:
              #/properties/a  [type_changed]
                - int
                + long
                a long does not fit an int
                for example {"a":1.5}

            warning, version 2: M.1  [deleted]
                reserve the number"#]]
        .assert_eq(&report.text());
        assert_eq!(
            report.refused().as_deref(),
            Some("subject `orders` would reject the definition: 3 incompatibilities")
        );
        let compatible =
            CheckSchemaResponse { compatible: true, same_as: Some(3), ..Default::default() };
        let compatible = CompatibilityReport::from_proto("orders".into(), compatible);
        assert_eq!(compatible.text(), "compatible: equivalent to version 3 of orders");
        assert_eq!(compatible.refused(), None);
    }
}
