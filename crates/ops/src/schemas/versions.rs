//! `schemas versions`: lists the versions of a subject.

use super::definition::SubjectArg;
use super::{at_seconds, or_dash};
use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::view::Table;
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_schema::ListVersionsRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// List the versions of a subject
#[derive(Debug, clap::Args)]
pub struct Versions {
    #[command(flatten)]
    subject: SubjectArg,
}

/// The versions of a subject, sorted by number.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(transparent)]
pub struct VersionList(Vec<VersionSummary>);

#[derive(Debug, Serialize, JsonSchema)]
struct VersionSummary {
    version: u32,
    schema_id: u64,
    /// Registration time, in seconds since the Unix epoch.
    created_at: u64,
    created_by: String,
    description: String,
    fingerprint: String,
}

impl Operation for Versions {
    type Output = VersionList;
    const SPEC: Spec = Spec {
        path: ("schemas", "versions"),
        access: access::of("/danube_schema.SchemaRegistry/ListVersions"),
        effect: Effect::Read,
        example: "order-events",
    };

    async fn run(self, admin: &AdminClient) -> Result<VersionList, OpError> {
        let subject = self.subject.name()?;
        let mut schemas = admin.schemas().await?;
        let request = ListVersionsRequest { subject: subject.to_string() };
        let response = call(schemas.list_versions(request)).await.map_err(|status| {
            channel::error(&format!("versions of `{subject}` cannot be listed"), &status)
        })?;
        let versions = response.versions.into_iter().map(|wire| VersionSummary {
            version: wire.version,
            schema_id: wire.schema_id,
            created_at: wire.created_at,
            created_by: wire.created_by,
            description: wire.description,
            fingerprint: wire.fingerprint,
        });
        Ok(VersionList(versions.collect()))
    }
}

impl Output for VersionList {
    fn text(&self) -> String {
        let mut table = Table::new(&["VERSION", "CREATED", "BY", "FINGERPRINT", "DESCRIPTION"]);
        for version in &self.0 {
            table.row([
                version.version.to_string(),
                at_seconds(version.created_at),
                or_dash(&version.created_by),
                version.fingerprint.clone(),
                or_dash(&version.description),
            ]);
        }
        table.render()
    }
}
