//! `schemas set-compatibility`: changes a subject's compatibility settings.

use super::definition::SubjectArg;
use super::get_compatibility::with_level;
use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::choices;
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_catalog::{CompatibilitySettings, schema_warnings};
use danube_core::schema::{JsonLevel, ProtobufLevel};
use danube_core::{Compatibility, CompatibilityLevels};
use danube_wire::proto::control::{DescribeSubjectRequest, SetCompatibilityRequest};
use schemars::JsonSchema;
use serde::Serialize;

/// Set the compatibility rules for new versions of a subject; omitted options stay unchanged
#[derive(Debug, clap::Args)]
pub struct SetCompatibility {
    #[command(flatten)]
    subject: SubjectArg,
    #[command(flatten)]
    change: CompatibilityChanges,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = true)]
struct CompatibilityChanges {
    /// Compatibility mode: which versions must be able to read each other's messages
    #[arg(long, value_name = "MODE", value_parser = choices::compatibility())]
    mode: Option<String>,
    /// How strictly JSON Schema objects that allow additional properties are compared
    #[arg(long, value_name = "LEVEL", value_parser = choices::json_level())]
    json_level: Option<String>,
    /// Which aspects of a Protobuf schema must stay compatible
    #[arg(long, value_name = "LEVEL", value_parser = choices::protobuf_level())]
    protobuf_level: Option<String>,
}

/// The subject's compatibility settings after the change.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CompatibilityUpdated {
    subject: String,
    compatibility_mode: String,
    json_level: String,
    protobuf_level: String,
    #[serde(skip)]
    previous: Option<CompatibilitySettings>,
}

impl Operation for SetCompatibility {
    type Output = CompatibilityUpdated;
    const SPEC: Spec = Spec {
        path: ("schemas", "set-compatibility"),
        access: access::of("/danube.control.v1.Control/SetCompatibility"),
        effect: Effect::Write,
        example: "order-events --mode full",
    };

    async fn run(self, admin: &AdminClient) -> Result<CompatibilityUpdated, OpError> {
        let subject = self.subject.name()?;
        let mode: Option<Compatibility> =
            self.change.mode.as_deref().map(str::parse).transpose()?;
        let json: Option<JsonLevel> =
            self.change.json_level.as_deref().map(str::parse).transpose()?;
        let protobuf: Option<ProtobufLevel> =
            self.change.protobuf_level.as_deref().map(str::parse).transpose()?;
        let request = admin.request(SetCompatibilityRequest {
            subject: subject.to_string(),
            compatibility_mode: mode.map(|mode| mode.to_string()),
            json_level: json.map(|level| level.to_string()),
            protobuf_level: protobuf.map(|level| level.to_string()),
        });
        let mut control = admin.control().await?;
        let describe =
            DescribeSubjectRequest { subject: subject.to_string(), with_storing_topics: false };
        // If the subject cannot be described, the change reports the reason.
        let previous = call(control.describe_subject(describe)).await.ok();
        let wire = call(control.set_compatibility(request)).await.map_err(|status| {
            channel::error(&format!("compatibility of `{subject}` cannot be set"), &status)
        })?;
        Ok(CompatibilityUpdated {
            subject: subject.to_string(),
            compatibility_mode: wire.compatibility_mode,
            json_level: wire.json_level,
            protobuf_level: wire.protobuf_level,
            previous: previous.and_then(|previous| {
                settings(
                    &previous.compatibility_mode,
                    &previous.json_level,
                    &previous.protobuf_level,
                )
            }),
        })
    }
}

fn settings(mode: &str, json: &str, protobuf: &str) -> Option<CompatibilitySettings> {
    let levels = CompatibilityLevels { json: json.parse().ok()?, protobuf: protobuf.parse().ok()? };
    Some(CompatibilitySettings { mode: mode.parse().ok()?, levels })
}

impl Output for CompatibilityUpdated {
    fn text(&self) -> String {
        let CompatibilityUpdated {
            subject, compatibility_mode, json_level, protobuf_level, ..
        } = self;
        let mode = with_level(compatibility_mode, None, json_level, protobuf_level);
        format!("Subject: {subject}\nCompatibility: {mode}")
    }

    fn notes(&self) -> Vec<String> {
        let current = settings(&self.compatibility_mode, &self.json_level, &self.protobuf_level);
        let change = self.previous.zip(current);
        let warning =
            change.and_then(|(old, new)| schema_warnings::weakened_compatibility(old, new));
        warning.map(|warning| format!("warning: {warning}")).into_iter().collect()
    }
}
