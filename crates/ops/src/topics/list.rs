//! `topics list`: lists topics with their backlog and publish rate.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::view::Table;
use danube_catalog::access::{self, Effect};
use danube_core::NamespaceName;
use danube_wire::proto::control::ListTopicsRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// List the topics of all namespaces, or of one
#[derive(Debug, clap::Args)]
pub struct List {
    /// Show only the topics in this namespace
    #[arg(long, value_name = "NAMESPACE")]
    namespace: Option<String>,
    /// Show only the topics that this broker owns
    #[arg(long, value_name = "ID", conflicts_with = "namespace")]
    broker: Option<u64>,
}

/// Topics and topic partitions, sorted by name.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(transparent)]
pub struct Topics(Vec<TopicSummary>);

#[derive(Debug, Serialize, JsonSchema)]
struct TopicSummary {
    topic: String,
    broker_id: String,
    delivery: String,
    intent: Option<String>,
    /// Unacknowledged messages, summed over all subscriptions.
    backlog: u64,
    /// Number of connected consumers.
    consumers: u64,
    /// Messages published per second.
    in_per_s: f64,
    /// Whether the topic's broker did not respond. The statistics are then unknown, and given as 0.
    is_unknown: bool,
}

impl Operation for List {
    type Output = Topics;
    const SPEC: Spec = Spec {
        path: ("topics", "list"),
        access: access::of("/danube.control.v1.Control/ListTopics"),
        effect: Effect::Read,
        example: "--namespace default",
    };

    async fn run(self, admin: &AdminClient) -> Result<Topics, OpError> {
        let namespace = self.namespace.as_deref().map(NamespaceName::parse).transpose()?;
        let namespace = namespace.map(|name| name.to_string()).unwrap_or_default();
        let broker_id = self.broker.map(|id| id.to_string()).unwrap_or_default();
        let mut control = admin.control().await?;
        let mut topics: Vec<TopicSummary> = Vec::new();
        loop {
            let after = topics.last().map(|last| last.topic.clone()).unwrap_or_default();
            let namespace = namespace.clone();
            let broker_id = broker_id.clone();
            let request = ListTopicsRequest { namespace, after, broker_id };
            let page = call(control.list_topics(request)).await;
            let page = page.map_err(|status| channel::error("topics cannot be listed", &status))?;
            topics.extend(page.topics.into_iter().map(|listed| TopicSummary {
                topic: listed.name,
                broker_id: listed.broker_id,
                delivery: listed.delivery,
                intent: listed.intent,
                backlog: listed.backlog,
                consumers: listed.consumers,
                in_per_s: listed.in_per_s,
                is_unknown: listed.is_unknown,
            }));
            if !page.has_more {
                return Ok(Topics(topics));
            }
        }
    }
}

impl Output for Topics {
    fn text(&self) -> String {
        let mut table =
            Table::new(&["TOPIC", "BROKER", "DELIVERY", "INTENT", "BACKLOG", "CONSUMERS", "IN/S"]);
        for topic in &self.0 {
            let [backlog, consumers, rate] = if topic.is_unknown {
                ["unknown", "-", "-"].map(str::to_owned)
            } else {
                [
                    topic.backlog.to_string(),
                    topic.consumers.to_string(),
                    crate::view::rate(topic.in_per_s),
                ]
            };
            table.row([
                topic.topic.clone(),
                topic.broker_id.clone(),
                topic.delivery.clone(),
                topic.intent.clone().unwrap_or_else(|| "-".to_owned()),
                backlog,
                consumers,
                rate,
            ]);
        }
        table.render()
    }
}
