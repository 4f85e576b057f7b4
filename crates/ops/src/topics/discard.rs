//! `topics discard`: discards a dead letter so that it is not replayed.

use crate::admin_client::AdminClient;
use crate::args::TopicArg;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_core::TopicName;
use danube_wire::proto::control::ReplayDeadLettersRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Discard one dead letter, so that it is not replayed
#[derive(Debug, clap::Args)]
pub struct Discard {
    #[command(flatten)]
    topic: TopicArg,
    /// Offset of the message in the dead-letter topic
    #[arg(long, value_name = "N")]
    offset: u64,
}

/// The dead letter that was discarded.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Discarded {
    #[schemars(with = "String")]
    topic: TopicName,
    offset: u64,
    /// Why the message was dead-lettered.
    reason: Option<String>,
}

impl Operation for Discard {
    type Output = Discarded;
    const SPEC: Spec = Spec {
        path: ("topics", "discard"),
        access: access::of("/danube.control.v1.Control/ReplayDeadLetters"),
        effect: Effect::Destructive,
        example: "/default/agent-jobs-dlq --offset 17",
    };

    fn warning(&self) -> Option<String> {
        let topic = self.topic.name().ok()?;
        Some(format!(
            "dead letter {} of `{topic}` will be discarded, and replays will skip it",
            self.offset
        ))
    }

    async fn run(self, admin: &AdminClient) -> Result<Discarded, OpError> {
        let topic = self.topic.name()?;
        let offset = self.offset;
        let request = ReplayDeadLettersRequest {
            name: topic.to_string(),
            offset: Some(offset),
            discard: true,
            ..ReplayDeadLettersRequest::default()
        };
        let mut control = admin.control().await?;
        let response = call(control.replay_dead_letters(request)).await.map_err(|status| {
            let context = format!("dead letter {offset} of `{topic}` cannot be discarded");
            channel::error(&context, &status)
        })?;
        let reason = response.letters.into_iter().next().and_then(|letter| letter.reason);
        Ok(Discarded { topic, offset, reason })
    }
}

impl Output for Discarded {
    fn text(&self) -> String {
        format!("discarded dead letter {} of {}", self.offset, self.topic)
    }
}
