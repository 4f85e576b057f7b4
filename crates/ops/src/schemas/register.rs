//! `schemas register`: adds a schema version.

use super::check::producer_warning;
use super::definition::{DefinitionArg, SubjectArg};
use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::view::one_line;
use danube_catalog::access::{self, Effect};
use danube_wire::proto::control::{CheckSchemaRequest, SchemaWarning};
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
    #[serde(skip)]
    warnings: Vec<String>,
}

impl Operation for Register {
    type Output = Registered;
    const SPEC: Spec = Spec {
        path: ("schemas", "register"),
        access: access::of("/danube_schema.SchemaRegistry/RegisterSchema"),
        effect: Effect::Write,
        example: "order-events --schema-type avro --file order.avsc --tags shop",
    };

    async fn run(self, admin: &AdminClient) -> Result<Registered, OpError> {
        let subject = self.subject.name()?;
        let (schema_type, definition) = self.definition.read()?;
        let check = CheckSchemaRequest {
            subject: subject.to_string(),
            schema_type: schema_type.to_string(),
            schema_definition: definition.clone(),
            ..CheckSchemaRequest::default()
        };
        let request = admin.request(RegisterSchemaRequest {
            subject: subject.to_string(),
            schema_type: schema_type.to_string(),
            schema_definition: definition.into(),
            description: self.description,
            created_by: "danube-ctl".to_owned(),
            tags: self.tags,
        });
        let mut schemas = admin.schemas().await?;
        let response = call(schemas.register_schema(request)).await.map_err(|status| {
            channel::error(&format!("failed to register a version of subject `{subject}`"), &status)
        })?;
        let warnings = fetch_warnings(admin, check, response.is_new_version).await;
        Ok(Registered {
            warnings: warnings.unwrap_or_else(|error| vec![format!("warning: {error}")]),
            subject: subject.to_string(),
            schema_id: response.schema_id,
            version: response.version,
            is_new_version: response.is_new_version,
            fingerprint: response.fingerprint,
        })
    }
}

/// Checks the registered definition for risky changes and its effect on producers, which the
/// response of the compatible API has no field for.
async fn fetch_warnings(
    admin: &AdminClient,
    request: CheckSchemaRequest,
    is_new_version: bool,
) -> Result<Vec<String>, OpError> {
    let subject = request.subject.clone();
    let mut control = admin.control().await?;
    let checked = call(control.check_schema(request)).await.map_err(|status| {
        channel::error("the version's effect on producers cannot be checked", &status)
    })?;
    let risks = checked.warnings.iter().filter(|_| is_new_version).map(|warning| {
        let SchemaWarning { version, path, why, .. } = warning;
        one_line(&format!("warning: version {version}, `{path}`: {why}"))
    });
    Ok(producer_warning(&subject, &checked, is_new_version).into_iter().chain(risks).collect())
}

impl Output for Registered {
    fn text(&self) -> String {
        format!(
            "Subject: {}\nSchema ID: {}\nVersion: {}\nFingerprint: {}",
            self.subject, self.schema_id, self.version, self.fingerprint
        )
    }

    fn notes(&self) -> Vec<String> {
        let equivalent = (!self.is_new_version).then(|| {
            format!(
                "the definition is equivalent to version {}; no new version was created",
                self.version
            )
        });
        equivalent.into_iter().chain(self.warnings.iter().cloned()).collect()
    }
}
