//! `schemas register`: adds a schema version.

use super::definition::{DefinitionArg, SubjectArg};
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::session::Session;
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_schema::RegisterSchemaRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Register a new version of a subject; a definition that is equivalent to an existing version
/// returns that version
#[derive(Debug, clap::Args)]
pub struct Register {
    #[command(flatten)]
    subject: SubjectArg,
    #[command(flatten)]
    definition: DefinitionArg,
    /// Human-readable description of the schema
    #[arg(long, value_name = "TEXT", default_value = "")]
    description: String,
    /// Tag to attach to the schema; repeatable
    #[arg(long, value_name = "TAG", num_args = 1..)]
    tags: Vec<String>,
}

/// The schema version that the definition is registered as.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Registered {
    subject: String,
    schema_id: u64,
    version: u32,
    /// False if an equivalent definition was already registered.
    is_new_version: bool,
    fingerprint: String,
}

impl Operation for Register {
    type Output = Registered;
    const SPEC: Spec = Spec {
        path: ("schemas", "register"),
        access: access::of("/danube_schema.SchemaRegistry/RegisterSchema"),
        effect: Effect::Write,
        example: "order-events --schema-type avro --file order.avsc --tags shop",
    };

    async fn run(self, session: &Session) -> Result<Registered, OpError> {
        let subject = self.subject.name()?;
        let (schema_type, definition) = self.definition.read()?;
        let request = session.request(RegisterSchemaRequest {
            subject: subject.to_string(),
            schema_type: schema_type.to_string(),
            schema_definition: definition.into(),
            description: self.description,
            created_by: "danube-ctl".to_owned(),
            tags: self.tags,
        });
        let mut schemas = session.schemas().await?;
        let response = call(schemas.register_schema(request)).await.map_err(|status| {
            channel::error(&format!("failed to register a version of subject `{subject}`"), &status)
        })?;
        Ok(Registered {
            subject: subject.to_string(),
            schema_id: response.schema_id,
            version: response.version,
            is_new_version: response.is_new_version,
            fingerprint: response.fingerprint,
        })
    }
}

impl Output for Registered {
    fn text(&self) -> String {
        format!(
            "Subject: {}\nSchema ID: {}\nVersion: {}\nFingerprint: {}",
            self.subject, self.schema_id, self.version, self.fingerprint
        )
    }

    fn notes(&self) -> Vec<String> {
        if self.is_new_version {
            Vec::new()
        } else {
            vec![format!(
                "the definition is equivalent to version {}; no new version was created",
                self.version
            )]
        }
    }
}
