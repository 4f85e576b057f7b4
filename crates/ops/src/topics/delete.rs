//! `topics delete`: deletes a topic.

use super::describe_topic;
use crate::admin_client::AdminClient;
use crate::args::TopicArg;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_core::TopicName;
use danube_wire::proto::control::{DescribeTopicResponse, ForceDeleteTopicRequest};
use danube_wire::proto::danube_admin::TopicRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Delete a topic with all its messages and subscriptions
#[derive(Debug, clap::Args)]
pub struct Delete {
    #[command(flatten)]
    topic: TopicArg,
    /// Drop its deferred tasks and unpublished children, which otherwise prevent the deletion
    #[arg(long)]
    drop_deferred: bool,
}

/// The topic that was deleted.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Deleted {
    #[schemars(with = "String")]
    deleted: TopicName,
    /// The topic's dead-letter topic, if it still holds messages. It is not deleted.
    dead_letters: Option<String>,
}

impl Operation for Delete {
    type Output = Deleted;
    const SPEC: Spec = Spec {
        path: ("topics", "delete"),
        access: access::of("/danube_admin.TopicAdmin/DeleteTopic"),
        effect: Effect::Destructive,
        example: "/default/agent-jobs",
    };

    fn warning(&self) -> Option<String> {
        let topic = self.topic.name().ok()?;
        let dropped = if self.drop_deferred { ", and its deferred tasks will not run" } else { "" };
        Some(format!(
            "topic `{topic}` will be deleted, with all its messages and subscriptions{dropped}"
        ))
    }

    async fn run(self, admin: &AdminClient) -> Result<Deleted, OpError> {
        let topic = self.topic.name()?;
        let name = topic.to_string();
        let deleted = if self.drop_deferred {
            let request = admin.request(ForceDeleteTopicRequest { name });
            call(admin.control().await?.force_delete_topic(request)).await.map(drop)
        } else {
            let request = admin.request(TopicRequest { name });
            call(admin.topics().await?.delete_topic(request)).await.map(drop)
        };
        deleted.map_err(|status| {
            channel::error(&format!("topic `{topic}` cannot be deleted"), &status)
        })?;
        // Ignore errors: the dead-letter topic may not exist.
        let dlq_description = match topic.dead_letter() {
            Ok(dlq) => describe_topic(&dlq, admin).await.ok(),
            Err(_) => None,
        };
        let has_messages = |described: &DescribeTopicResponse| {
            described.partitions.iter().any(|part| part.next_offset > part.start_offset)
        };
        let dead_letters = dlq_description.filter(has_messages).map(|described| described.name);
        Ok(Deleted { deleted: topic, dead_letters })
    }
}

impl Output for Deleted {
    fn text(&self) -> String {
        format!("deleted topic {}", self.deleted)
    }

    fn notes(&self) -> Vec<String> {
        let note = |dlq: &String| {
            format!(
                "its dead letters are kept in `{dlq}`; delete that topic too if they are \
                 not needed"
            )
        };
        self.dead_letters.iter().map(note).collect()
    }
}
