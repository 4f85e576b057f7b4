//! `topics branch`: creates a topic that starts with the messages of another.

use super::describe_topic;
use crate::admin_client::AdminClient;
use crate::args::{TopicArg, topic_name};
use crate::channel::{self, call};
use crate::error::OpError;
use crate::flags;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_core::{Position, TopicName, WallMs};
use danube_wire::proto::danube_admin::BranchTopicRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Create a topic that starts with the messages of another topic and then continues independently;
/// no data is copied
#[derive(Debug, clap::Args)]
pub struct Branch {
    #[command(flatten)]
    source: TopicArg,
    /// Name of the new topic; it gets the source's settings but not its subscriptions
    #[arg(value_name = "TARGET")]
    target: String,
    #[command(flatten)]
    until: BranchPoint,
}

/// The last message that the branch shares with its source, given in one of three ways. Defaults to
/// the latest message.
#[derive(Debug, clap::Args)]
#[group(multiple = false)]
struct BranchPoint {
    /// Last message to include in the branch: latest, offset:N or a time such as -1h [default: latest]
    #[arg(
        long,
        value_name = "POSITION",
        value_parser = flags::position,
        allow_hyphen_values = true
    )]
    at: Option<Position>,
    /// Offset of the last message to include; the same as --at offset:N
    #[arg(long, value_name = "N")]
    at_offset: Option<u64>,
    /// Include messages up to this time, in nanoseconds since the Unix epoch
    #[arg(long, value_name = "NS")]
    at_timestamp_ns: Option<u64>,
}

impl BranchPoint {
    /// Returns the `at_offset` and `at_timestamp_ns` fields of the request. At most one is set.
    fn to_request_fields(&self) -> Result<(Option<u64>, Option<u64>), OpError> {
        match (self.at, self.at_offset, self.at_timestamp_ns) {
            (None, offset, ns) if offset.is_none() || ns.is_none() => Ok((offset, ns)),
            (Some(Position::Latest), None, None) => Ok((None, None)),
            (Some(Position::Offset(offset)), None, None) => Ok((Some(offset.0), None)),
            (Some(Position::Time(WallMs(ms))), None, None) => {
                Ok((None, Some(ms.saturating_mul(1_000_000))))
            }
            (Some(Position::Earliest), None, None) => Err(OpError::usage(
                "--at earliest is not supported; use --at-offset to end a branch at the \
                 first message",
            )),
            _ => Err(OpError::usage("give one of at, at_offset and at_timestamp_ns")),
        }
    }
}

/// The branch that was created.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Branched {
    topic: String,
    source: String,
    /// The last offset that the branch shares with its source; for a partitioned topic, the highest
    /// one.
    last_offset: u64,
    /// Number of segments of older messages that are shared with the source.
    segments: u32,
    /// Number of newer messages, outside those segments, that are shared with the source.
    messages: u64,
    /// What can go wrong when a subscription runs the shared messages.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

/// Warns if a branch of `source` may share continued tasks with it. The branch exists already, so a
/// failure to find that out is no error.
async fn chain_warning(source: &TopicName, admin: &AdminClient) -> Option<String> {
    let described = describe_topic(source, admin).await.ok()?;
    (described.has_names || !described.chain_ends.is_empty()).then(|| {
        format!(
            "`{source}` may have chains of continued tasks, and a worker that runs the shared \
             messages starts the rest of a chain again from each of its tasks; to run a chain \
             once, end the branch at its first task with --at"
        )
    })
}

impl Operation for Branch {
    type Output = Branched;
    const SPEC: Spec = Spec {
        path: ("topics", "branch"),
        access: access::of("/danube_admin.TopicAdmin/BranchTopic"),
        effect: Effect::Write,
        example: "/default/agent-jobs /default/agent-jobs-again --at time:2026-11-30T12:00:00Z",
    };

    async fn run(self, admin: &AdminClient) -> Result<Branched, OpError> {
        let source = self.source.name()?;
        let target = topic_name(&self.target)?;
        let (at_offset, at_timestamp_ns) = self.until.to_request_fields()?;
        let request = BranchTopicRequest {
            source_topic: source.to_string(),
            target_topic: target.to_string(),
            at_offset,
            at_timestamp_ns,
        };
        let mut topics = admin.topics().await?;
        let response = call(topics.branch_topic(admin.request(request))).await;
        let response = response.map_err(|status| {
            channel::error(&format!("topic `{source}` cannot be branched"), &status)
        })?;
        Ok(Branched {
            topic: response.target_topic,
            source: response.source_topic,
            last_offset: response.branched_up_to_offset,
            segments: response.copied_segments,
            messages: response.copied_local_messages,
            warnings: chain_warning(&source, admin).await.into_iter().collect(),
        })
    }
}

impl Output for Branched {
    fn text(&self) -> String {
        format!(
            "topic {} starts with the messages of {} up to offset {}; nothing was copied. To \
             read it: danube consume --topic {} --subscription NAME --from earliest",
            self.topic, self.source, self.last_offset, self.topic
        )
    }

    fn notes(&self) -> Vec<String> {
        self.warnings.clone()
    }
}
