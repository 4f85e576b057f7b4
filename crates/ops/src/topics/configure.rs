//! `topics configure`: durability, retention, limits and labels of one topic.

use crate::args::{Pair, TopicArg, limits, pairs};
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::session::Session;
use crate::words;
use danube_catalog::access::{self, Effect};
use danube_catalog::manifest::{duration_ms, size};
use danube_wire::proto::control::ConfigureTopicRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Set what a topic has beside its intent; what is not given stays
#[derive(Debug, clap::Args)]
pub struct Configure {
    #[command(flatten)]
    topic: TopicArg,
    #[command(flatten)]
    change: Change,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = true)]
struct Change {
    /// What an acknowledged publish survives: nothing, a crash of the broker, or a power loss
    #[arg(long, value_name = "MODE", value_parser = words::wal_sync_mode())]
    wal_sync_mode: Option<String>,
    /// Whether that is this broker's disk, a shared store a moment later as well, or the store first
    #[arg(long, value_name = "LEVEL", value_parser = words::persistence())]
    persistence: Option<String>,
    /// Age from which on messages may go: 7d, 12h, 30m, 45s, 500ms, or forever
    #[arg(long, value_name = "DURATION")]
    retention_time: Option<String>,
    /// Size above which the oldest messages may go: 10GiB, 500MB, 1048576, or unlimited
    #[arg(long, value_name = "SIZE")]
    retention_bytes: Option<String>,
    /// Where its dead letters go, instead of where the intent sends them; made when it is not there
    #[arg(long, value_name = "TOPIC")]
    dead_letter_topic: Option<String>,
    /// A limit, such as max_publish_rate=500; 0 is no limit
    #[arg(long, value_name = "NAME=N")]
    limit: Vec<Pair>,
    /// How its tasks are handed out, such as concurrency_per_key=2, rate_per_key=10/s or priorities=weighted
    #[arg(long, value_name = "SETTING=VALUE")]
    queue: Vec<Pair>,
    /// A label
    #[arg(long, value_name = "KEY=VALUE")]
    label: Vec<Pair>,
    /// Leave this setting to the intent, the namespace and the broker again
    #[arg(long, value_name = "NAME")]
    unset: Vec<String>,
}

/// What was configured.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Configured {
    /// The topic, or its partitions.
    configured: Vec<String>,
}

impl Operation for Configure {
    type Output = Configured;
    const SPEC: Spec = Spec {
        path: ("topics", "configure"),
        access: access::of("/danube.control.v1.Control/ConfigureTopic"),
        effect: Effect::Write,
        example: "/default/agent-jobs --retention-time 7d --limit max_publish_rate=500",
    };

    async fn run(self, session: &Session) -> Result<Configured, OpError> {
        let topic = self.topic.name()?;
        let change = self.change;
        let request = ConfigureTopicRequest {
            topic: topic.to_string(),
            wal_sync_mode: change.wal_sync_mode,
            persistence: change.persistence,
            retention_time_ms: change.retention_time.as_deref().map(duration_ms).transpose()?,
            retention_bytes: change.retention_bytes.as_deref().map(size).transpose()?,
            limits: limits(&change.limit)?,
            dead_letter_topic: change.dead_letter_topic,
            labels: pairs(&change.label)?,
            queue: pairs(&change.queue)?,
            clear: change.unset,
        };
        let mut control = session.control().await?;
        let answer = call(control.configure_topic(session.request(request))).await;
        let answer = answer.map_err(|status| {
            channel::error(&format!("topic `{topic}` cannot be configured"), &status)
        })?;
        Ok(Configured { configured: answer.topics })
    }
}

impl Output for Configured {
    fn text(&self) -> String {
        let lines = self.configured.iter().map(|topic| format!("configured topic {topic}"));
        lines.collect::<Vec<_>>().join("\n")
    }
}
