//! `topics unload`: unloads a topic from its broker.

use crate::admin_client::AdminClient;
use crate::args::TopicArg;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_admin::TopicRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Unload a topic from its broker's memory; in a cluster it moves to another broker, and clients
/// reconnect automatically
#[derive(Debug, clap::Args)]
pub struct Unload {
    #[command(flatten)]
    topic: TopicArg,
}

/// The topic that was unloaded.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Unloaded {
    unloaded: String,
}

impl Operation for Unload {
    type Output = Unloaded;
    const SPEC: Spec = Spec {
        path: ("topics", "unload"),
        access: access::of("/danube_admin.TopicAdmin/UnloadTopic"),
        effect: Effect::Write,
        example: "/default/agent-jobs",
    };

    async fn run(self, admin: &AdminClient) -> Result<Unloaded, OpError> {
        let topic = self.topic.name()?;
        let mut topics = admin.topics().await?;
        let request = admin.request(TopicRequest { name: topic.to_string() });
        call(topics.unload_topic(request)).await.map_err(|status| {
            channel::error(&format!("topic `{topic}` cannot be unloaded"), &status)
        })?;
        Ok(Unloaded { unloaded: topic.to_string() })
    }
}

impl Output for Unloaded {
    fn text(&self) -> String {
        format!("unloaded topic {}", self.unloaded)
    }
}
