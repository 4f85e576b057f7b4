//! `topics force-move`: reassigns the topics of a dead broker, accepting data loss.

use crate::admin_client::AdminClient;
use crate::args::topic_name;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::control::ForceMoveRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Move topics from a dead broker to other brokers, giving up the messages that exist only on its
/// disk
#[derive(Debug, clap::Args)]
pub struct ForceMove {
    /// Topic to move, together with its partitions and its dead-letter topic
    #[arg(value_name = "TOPIC", required_unless_present = "broker_id")]
    topic: Option<String>,
    /// Move all topics of this broker instead
    #[arg(long, value_name = "ID", conflicts_with = "topic")]
    broker_id: Option<u64>,
    /// Accept that messages stored only on the dead broker's disk are missing until the disk
    /// returns, and permanently if it does not
    #[arg(long)]
    accept_loss: bool,
}

/// The result of forcing topics off a dead broker.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ForceMoved {
    /// The dead broker that owned the topics.
    broker_id: u64,
    topics: u32,
    /// Number of the dead broker's topics that are still moving.
    pending: u64,
}

impl Operation for ForceMove {
    type Output = ForceMoved;
    const SPEC: Spec = Spec {
        path: ("topics", "force-move"),
        access: access::of("/danube.control.v1.Control/ForceMove"),
        effect: Effect::Destructive,
        example: "/default/agent-jobs --accept-loss",
    };

    fn warning(&self) -> Option<String> {
        self.accept_loss.then(|| "messages that only that broker's disk has will be missing".into())
    }

    async fn run(self, admin: &AdminClient) -> Result<ForceMoved, OpError> {
        if !self.accept_loss {
            return Err(OpError::usage(
                "nothing was moved: a forced move may lose acknowledged messages",
            )
            .help("bring the broker back if you can; otherwise pass --accept-loss"));
        }
        let topic = self.topic.as_deref().map(topic_name).transpose()?.map(|name| name.to_string());
        let request = admin.request(ForceMoveRequest { topic, broker_id: self.broker_id });
        let response = call(admin.control().await?.force_move(request)).await;
        let response = response.map_err(|status| channel::error("nothing was moved", &status))?;
        Ok(ForceMoved {
            broker_id: response.broker_id,
            topics: response.topics,
            pending: response.pending,
        })
    }
}

impl Output for ForceMoved {
    fn text(&self) -> String {
        let moved =
            format!("{} topics were reassigned from broker {}", self.topics, self.broker_id);
        match self.pending {
            0 => moved,
            pending => {
                format!("{moved}; {pending} are still moving: danube ctl brokers moves")
            }
        }
    }
}
