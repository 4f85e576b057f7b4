//! `schemas list-subjects`: lists the subjects in the schema registry.

use super::or_dash;
use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::view::Table;
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_schema::ListSubjectsRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// List all schema subjects
#[derive(Debug, clap::Args)]
pub struct ListSubjects {}

/// Schema subjects, sorted by name.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(transparent)]
pub struct SubjectList(Vec<Subject>);

#[derive(Debug, Serialize, JsonSchema)]
struct Subject {
    subject: String,
    schema_type: String,
    latest_version: u32,
    compatibility_mode: String,
    schema_id: u64,
    tags: Vec<String>,
}

impl Operation for ListSubjects {
    type Output = SubjectList;
    const SPEC: Spec = Spec {
        path: ("schemas", "list-subjects"),
        access: access::of("/danube_schema.SchemaRegistry/ListSubjects"),
        effect: Effect::Read,
        example: "",
    };

    async fn run(self, admin: &AdminClient) -> Result<SubjectList, OpError> {
        let mut schemas = admin.schemas().await?;
        let response = call(schemas.list_subjects(ListSubjectsRequest {})).await;
        let response =
            response.map_err(|status| channel::error("subjects cannot be listed", &status))?;
        let subjects = response.subjects.into_iter().map(|wire| Subject {
            subject: wire.subject,
            schema_type: wire.schema_type,
            latest_version: wire.latest_version,
            // Unlike the other schema RPCs, `ListSubjects` returns the mode in upper case.
            compatibility_mode: wire.compatibility_mode.to_ascii_lowercase(),
            schema_id: wire.schema_id,
            tags: wire.tags,
        });
        Ok(SubjectList(subjects.collect()))
    }
}

impl Output for SubjectList {
    fn text(&self) -> String {
        let mut table =
            Table::new(&["SUBJECT", "TYPE", "LATEST", "COMPATIBILITY", "SCHEMA ID", "TAGS"]);
        for subject in &self.0 {
            table.row([
                subject.subject.clone(),
                subject.schema_type.clone(),
                subject.latest_version.to_string(),
                subject.compatibility_mode.clone(),
                subject.schema_id.to_string(),
                or_dash(&subject.tags.join(",")),
            ]);
        }
        table.render()
    }
}
