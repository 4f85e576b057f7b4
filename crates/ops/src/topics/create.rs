//! `topics create`: creates a topic with an intent or a delivery mode, and optional partitions.

use crate::admin_client::AdminClient;
use crate::args::TopicArg;
use crate::channel::{self, call};
use crate::choices;
use crate::error::OpError;
use crate::flags;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_core::Delivery;
use danube_wire::proto::control::{CreateTopicRequest, DescribeTopicResponse};
use schemars::JsonSchema;
use serde::Serialize;

/// Create a topic, with all its partitions if it is partitioned
#[derive(Debug, clap::Args)]
pub struct Create {
    #[command(flatten)]
    topic: TopicArg,
    /// What the topic is for; selects its other defaults [default: event_stream]
    #[arg(long, value_name = "INTENT", value_parser = choices::intent())]
    intent: Option<String>,
    /// Number of partitions; 0 creates an unpartitioned topic
    #[arg(long, value_name = "N")]
    partitions: Option<u32>,
    /// Whether messages are stored (reliable) or only reach connected consumers, for a topic
    /// without an intent
    #[arg(long, value_parser = flags::variant::<DispatchStrategy>(), value_name = "STRATEGY")]
    dispatch_strategy: Option<DispatchStrategy>,
    /// Where a publish is stored before it is acknowledged: on the broker's disk (wal), also copied
    /// shortly after (wal_shipped), or on a majority of the replicas or in remote storage (tier, also
    /// spelled replicated) [default: tier where the topic can fail over]
    #[arg(long, value_name = "LEVEL", value_parser = choices::persistence())]
    persistence: Option<String>,
    /// Make every subscription ordered: one message of a partition at a time, also across retries
    #[arg(long)]
    ordered: bool,
    /// Schema subject that the topic's messages must match
    #[arg(long, value_name = "SUBJECT")]
    schema_subject: Option<String>,
    /// Succeed without changes if the topic already exists, whatever its settings
    #[arg(long)]
    if_not_exists: bool,
}

/// The delivery mode of a topic.
#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum DispatchStrategy {
    #[value(name = "non_reliable", alias = "non-reliable")]
    NonReliable,
    Reliable,
}

impl DispatchStrategy {
    fn delivery(self) -> Delivery {
        match self {
            DispatchStrategy::NonReliable => Delivery::NonReliable,
            DispatchStrategy::Reliable => Delivery::Reliable,
        }
    }
}

/// The result of creating a topic.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Created {
    /// The new topic or its partitions, followed by its dead-letter topic. Empty if the topic
    /// already existed.
    created: Vec<String>,
    /// What kind of topic was created, and whether it keeps messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    summary: Option<String>,
    /// Why the topic is not replicated, or not fully, although it stores messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    replication_warning: Option<String>,
    #[serde(skip)]
    topic: String,
}

impl Operation for Create {
    type Output = Created;
    const SPEC: Spec = Spec {
        path: ("topics", "create"),
        access: access::of("/danube.control.v1.Control/CreateTopic"),
        effect: Effect::Write,
        example: "/default/agent-jobs --intent task_queue --partitions 3",
    };

    async fn run(self, admin: &AdminClient) -> Result<Created, OpError> {
        let topic = self.topic.name()?;
        let delivery = self.dispatch_strategy.map(DispatchStrategy::delivery);
        let request = CreateTopicRequest {
            name: topic.to_string(),
            intent: self.intent,
            partitions: self.partitions.filter(|count| *count > 0),
            delivery: delivery.map(|delivery| delivery.as_str().to_owned()),
            schema_subject: self.schema_subject,
            persistence: self.persistence,
            ordered: self.ordered,
        };
        let mut control = admin.control().await?;
        let response = call(control.create_topic(admin.request(request))).await;
        let context = format!("topic `{topic}` cannot be created");
        let outcome = channel::created_unless_exists(&context, self.if_not_exists, response)?;
        // The broker's defaults decide what the flags leave open. The topic exists by now, so a
        // failure to describe it is not an error.
        let described = match outcome {
            Some(_) => super::describe_topic(&topic, admin).await.ok(),
            None => None,
        };
        let response = outcome.unwrap_or_default();
        Ok(Created {
            created: response.topics,
            summary: described.as_ref().map(summary),
            replication_warning: response.replication_warning,
            topic: topic.to_string(),
        })
    }
}

fn summary(topic: &DescribeTopicResponse) -> String {
    let name = &topic.name;
    if topic.delivery != Delivery::Reliable.as_str() {
        return format!(
            "{name} is non-reliable: it keeps no messages, and only connected consumers receive \
             them. To keep messages, create a topic with --intent task_queue or --intent \
             event_stream"
        );
    }
    let kind = topic
        .intent
        .as_ref()
        .map_or("topic without an intent", |settings| settings.intent.as_str());
    format!("{name} is a reliable {kind}. A stored message survives {}", super::survives(topic))
}

impl Output for Created {
    fn text(&self) -> String {
        if self.created.is_empty() {
            return format!("topic {} already exists", self.topic);
        }
        let lines = self.created.iter().map(|topic| format!("created topic {topic}"));
        lines.collect::<Vec<_>>().join("\n")
    }

    fn notes(&self) -> Vec<String> {
        let warning =
            self.replication_warning.iter().map(|warning| format!("the topic is {warning}"));
        self.summary.iter().cloned().chain(warning).collect()
    }
}
