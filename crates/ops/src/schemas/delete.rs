//! `schemas delete`: deletes schema versions.

use super::definition::SubjectArg;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::session::Session;
use danube_catalog::access::{self, Effect};
use danube_catalog::schema_warnings::unreadable_messages;
use danube_core::SubjectName;
use danube_wire::proto::control::{
    DeleteSubjectRequest, DescribeSubjectRequest, DescribeSubjectResponse,
};
use danube_wire::proto::danube_schema::DeleteSchemaVersionRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Delete one or all versions of a subject; stored messages that use a deleted version become
/// unreadable
#[derive(Debug, clap::Args)]
pub struct Delete {
    #[command(flatten)]
    subject: SubjectArg,
    #[command(flatten)]
    what: VersionSelector,
    /// Confirm the deletion (required); without it, the error names the affected topics
    #[arg(short = 'y', long, visible_alias = "yes")]
    confirm: bool,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct VersionSelector {
    /// Version to delete
    #[arg(long, value_name = "N")]
    version: Option<u32>,
    /// Delete all versions; the subject's change history is kept
    #[arg(long)]
    all: bool,
}

/// The schema versions that were deleted.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Deleted {
    subject: String,
    versions: Vec<u32>,
    #[serde(skip)]
    consequences: Vec<String>,
}

impl Operation for Delete {
    type Output = Deleted;
    const SPEC: Spec = Spec {
        path: ("schemas", "delete"),
        access: access::of("/danube_schema.SchemaRegistry/DeleteSchemaVersion"),
        effect: Effect::Destructive,
        example: "order-events --version 1 --confirm",
    };

    async fn run(self, session: &Session) -> Result<Deleted, OpError> {
        let subject = self.subject.name()?;
        let consequences = consequences(self.what.version, describe(&subject, session).await);
        if !self.confirm {
            return Err(OpError::usage(format!(
                "deleting from subject `{subject}` cannot be undone"
            ))
            .details(&consequences)
            .help("give --confirm to proceed"));
        }
        let context = format!("failed to delete from subject `{subject}`");
        let failed = |status| channel::error(&context, &status);
        let versions = match (self.what.version, self.what.all) {
            (Some(version), false) => {
                let subject = subject.to_string();
                let request = session.request(DeleteSchemaVersionRequest { subject, version });
                let mut schemas = session.schemas().await?;
                call(schemas.delete_schema_version(request)).await.map_err(failed)?;
                vec![version]
            }
            (None, true) => {
                let request =
                    session.request(DeleteSubjectRequest { subject: subject.to_string() });
                let mut control = session.control().await?;
                call(control.delete_subject(request)).await.map_err(failed)?.versions
            }
            _ => return Err(OpError::usage("give either --version or --all")),
        };
        Ok(Deleted { subject: subject.to_string(), versions, consequences })
    }
}

/// Describes the subject. Returns `None` on an error, which the deletion then reports.
async fn describe(subject: &SubjectName, session: &Session) -> Option<DescribeSubjectResponse> {
    let request =
        DescribeSubjectRequest { subject: subject.to_string(), with_storing_topics: true };
    let mut control = session.control().await.ok()?;
    call(control.describe_subject(request)).await.ok()
}

/// Says what deleting one version, or all if `version` is `None`, does to messages and producers.
fn consequences(version: Option<u32>, subject: Option<DescribeSubjectResponse>) -> Vec<String> {
    let subject = subject.unwrap_or_default();
    // Brokers before 0.4.0 list only the topics that use the subject now.
    let topics =
        if subject.storing_topics.is_empty() { &subject.topics } else { &subject.storing_topics };
    let mut consequences = vec![format!("warning: {}", unreadable_messages(version, topics))];
    if let [.., previous, latest] = subject.versions.as_slice()
        && version == Some(*latest)
    {
        consequences.push(format!(
            "version {previous} becomes the latest, which producers without a pinned version use"
        ));
    }
    consequences
}

impl Output for Deleted {
    fn text(&self) -> String {
        let versions: Vec<String> = self.versions.iter().map(u32::to_string).collect();
        format!("Deleted: {} version {}", self.subject, versions.join(", "))
    }

    fn notes(&self) -> Vec<String> {
        self.consequences.clone()
    }
}
