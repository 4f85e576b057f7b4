//! `schemas delete`: deletes schema versions.

use super::definition::SubjectArg;
use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_catalog::schema_warnings::unreadable_messages;
use danube_wire::proto::control::{
    DeleteSubjectRequest, DescribeSubjectRequest, DescribeSubjectResponse,
};
use danube_wire::proto::danube_schema::DeleteSchemaVersionRequest;
use schemars::JsonSchema;
use serde::Serialize;
use tonic::Status;

/// Delete one or all versions of a subject; stored messages that use a deleted version become
/// unreadable
#[derive(Debug, clap::Args)]
pub struct Delete {
    #[command(flatten)]
    subject: SubjectArg,
    #[command(flatten)]
    what: VersionSelector,
    /// Confirm the deletion (required without --dry-run)
    #[arg(short = 'y', long, visible_alias = "yes")]
    confirm: bool,
    /// Only show the versions and affected topics
    #[arg(long)]
    dry_run: bool,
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

/// The schema versions that were deleted, or would be in a dry run.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Deleted {
    subject: String,
    versions: Vec<u32>,
    dry_run: bool,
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

    async fn run(self, admin: &AdminClient) -> Result<Deleted, OpError> {
        let subject = self.subject.name()?;
        let context = format!("failed to delete from subject `{subject}`");
        let failed = |status| channel::error(&context, &status);
        let request =
            DescribeSubjectRequest { subject: subject.to_string(), with_storing_topics: true };
        let mut control = admin.control().await?;
        let described = match call(control.describe_subject(request)).await {
            // The deletion reports the error, and the audit log should name it if it is denied.
            Err(_) if self.confirm && !self.dry_run => DescribeSubjectResponse::default(),
            described => described.map_err(failed)?,
        };
        let consequences = consequences(self.what.version, &described);
        if self.dry_run {
            let versions = match self.what.version {
                None => described.versions,
                Some(version) if described.versions.contains(&version) => vec![version],
                Some(version) => {
                    return Err(failed(Status::not_found(format!("it has no version {version}"))));
                }
            };
            let subject = subject.to_string();
            return Ok(Deleted { subject, versions, dry_run: true, consequences });
        }
        if !self.confirm {
            return Err(OpError::usage(format!(
                "deleting from subject `{subject}` cannot be undone"
            ))
            .details(&consequences)
            .help("give --confirm to proceed"));
        }
        let versions = match (self.what.version, self.what.all) {
            (Some(version), false) => {
                let subject = subject.to_string();
                let request = admin.request(DeleteSchemaVersionRequest { subject, version });
                let mut schemas = admin.schemas().await?;
                call(schemas.delete_schema_version(request)).await.map_err(failed)?;
                vec![version]
            }
            (None, true) => {
                let request = admin.request(DeleteSubjectRequest { subject: subject.to_string() });
                call(control.delete_subject(request)).await.map_err(failed)?.versions
            }
            _ => return Err(OpError::usage("give either --version or --all")),
        };
        Ok(Deleted { subject: subject.to_string(), versions, dry_run: false, consequences })
    }
}

/// Says what deleting one version, or all if `version` is `None`, does to messages and producers.
fn consequences(version: Option<u32>, subject: &DescribeSubjectResponse) -> Vec<String> {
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
        let verb = if self.dry_run { "Would delete" } else { "Deleted" };
        format!("{verb}: {} version {}", self.subject, versions.join(", "))
    }

    fn pending(&self) -> bool {
        self.dry_run
    }

    fn notes(&self) -> Vec<String> {
        self.consequences.clone()
    }
}
