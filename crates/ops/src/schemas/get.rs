//! `schemas get`: prints one schema version.

use super::at_seconds;
use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::view::one_line;
use danube_catalog::access::{self, Effect};
use danube_core::SubjectName;
use danube_wire::proto::danube_schema::{
    GetLatestSchemaRequest, GetSchemaRequest, GetSchemaResponse,
};
use schemars::JsonSchema;
use serde::Serialize;

/// Print the latest or a specific version of a schema
#[derive(Debug, clap::Args)]
pub struct Get {
    #[command(flatten)]
    which: SchemaSelector,
    /// Version number [default: the latest]
    #[arg(long, value_name = "N")]
    version: Option<u32>,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct SchemaSelector {
    /// Subject name
    #[arg(long, value_name = "SUBJECT")]
    subject: Option<String>,
    /// Schema ID, as carried by messages
    #[arg(long, value_name = "ID")]
    id: Option<u64>,
}

/// One version of a schema subject.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Version {
    subject: String,
    schema_id: u64,
    version: u32,
    schema_type: String,
    compatibility_mode: String,
    fingerprint: String,
    created_by: String,
    /// Registration time, in seconds since the Unix epoch.
    created_at: u64,
    description: String,
    tags: Vec<String>,
    /// The definition, exactly as it was registered.
    definition: String,
}

impl Operation for Get {
    type Output = Version;
    const SPEC: Spec = Spec {
        path: ("schemas", "get"),
        access: access::of("/danube_schema.SchemaRegistry/GetSchema"),
        effect: Effect::Read,
        example: "--subject order-events --version 2",
    };

    async fn run(self, admin: &AdminClient) -> Result<Version, OpError> {
        let mut schemas = admin.schemas().await?;
        let description = match (&self.which.subject, self.which.id) {
            (Some(subject), None) => {
                format!("schema of subject `{}`", SubjectName::parse(subject)?)
            }
            (None, Some(id)) => format!("schema with id `{id}`"),
            _ => return Err(OpError::usage("give either --subject or --id")),
        };
        let failed = |status| channel::error(&format!("{description} cannot be read"), &status);
        let latest = match (self.which.subject, self.which.id) {
            (Some(subject), _) => {
                let request = GetLatestSchemaRequest { subject };
                call(schemas.get_latest_schema(request)).await.map_err(failed)?
            }
            (None, id) => {
                let schema_id = id.unwrap_or_default();
                let request = GetSchemaRequest { schema_id, version: self.version };
                call(schemas.get_schema(request)).await.map_err(failed)?
            }
        };
        if self.version.is_none_or(|version| version == latest.version) {
            return Ok(latest.into());
        }
        let request = GetSchemaRequest { schema_id: latest.schema_id, version: self.version };
        Ok(call(schemas.get_schema(request)).await.map_err(failed)?.into())
    }
}

impl From<GetSchemaResponse> for Version {
    fn from(wire: GetSchemaResponse) -> Version {
        Version {
            subject: wire.subject,
            schema_id: wire.schema_id,
            version: wire.version,
            schema_type: wire.schema_type,
            compatibility_mode: wire.compatibility_mode,
            fingerprint: wire.fingerprint,
            created_by: wire.created_by,
            created_at: wire.created_at,
            description: wire.description,
            tags: wire.tags,
            definition: String::from_utf8_lossy(&wire.schema_definition).into_owned(),
        }
    }
}

impl Output for Version {
    fn is_document(&self) -> bool {
        true
    }

    fn text(&self) -> String {
        let mut lines = vec![
            format!("Subject: {}", self.subject),
            format!("Schema ID: {}", self.schema_id),
            format!("Version: {}", self.version),
            format!("Type: {}", self.schema_type),
            format!("Compatibility: {}", self.compatibility_mode),
            format!("Fingerprint: {}", self.fingerprint),
            format!("Created: {} by {}", at_seconds(self.created_at), one_line(&self.created_by)),
        ];
        if !self.description.is_empty() {
            lines.push(format!("Description: {}", one_line(&self.description)));
        }
        if !self.tags.is_empty() {
            lines.push(format!("Tags: {}", one_line(&self.tags.join(", "))));
        }
        if !self.definition.is_empty() {
            lines.push(format!("\n{}", self.definition.trim_end()));
        }
        lines.join("\n")
    }
}
