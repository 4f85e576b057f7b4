//! `topics force-move`.

use crate::args::topic_name;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::session::Session;
use danube_catalog::access::{self, Effect};
use danube_wire::proto::control::ForceMoveRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Have topics of a broker that is away go on elsewhere, without the messages that only its disk has
#[derive(Debug, clap::Args)]
pub struct ForceMove {
    /// The topic, which takes its partitions and dead letters along
    #[arg(value_name = "TOPIC", required_unless_present = "broker_id")]
    topic: Option<String>,
    /// All topics of this broker instead
    #[arg(long, value_name = "ID", conflicts_with = "topic")]
    broker_id: Option<u64>,
    /// Accept that those messages are missing until that disk is back, and for good if it never is
    #[arg(long)]
    accept_loss: bool,
}

/// What was done.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Forced {
    /// The broker that is away.
    broker_id: u64,
    topics: u32,
    /// Its topics that are still on their way.
    pending: u64,
}

impl Operation for ForceMove {
    type Output = Forced;
    const SPEC: Spec = Spec {
        path: ("topics", "force-move"),
        access: access::of("/danube.control.v1.Control/ForceMove"),
        effect: Effect::Destructive,
        example: "/default/agent-jobs --accept-loss",
    };

    fn warning(&self) -> Option<String> {
        self.accept_loss.then(|| "messages that only that broker's disk has will be missing".into())
    }

    async fn run(self, session: &Session) -> Result<Forced, OpError> {
        if !self.accept_loss {
            return Err(OpError::usage(
                "nothing was moved: acknowledged messages may be lost by that",
            )
            .help("bring the broker back if you can; else say --accept-loss"));
        }
        let topic = self.topic.as_deref().map(topic_name).transpose()?.map(|it| it.to_string());
        let request = session.request(ForceMoveRequest { topic, broker_id: self.broker_id });
        let told = call(session.control().await?.force_move(request)).await;
        let told = told.map_err(|status| channel::error("nothing was moved", &status))?;
        Ok(Forced { broker_id: told.broker_id, topics: told.topics, pending: told.pending })
    }
}

impl Output for Forced {
    fn text(&self) -> String {
        let moved = format!("{} topics go on without broker {}", self.topics, self.broker_id);
        match self.pending {
            0 => moved,
            pending => {
                format!("{moved}; {pending} are still on their way: danube ctl brokers moves")
            }
        }
    }
}
