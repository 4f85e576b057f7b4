//! `brokers moves`: lists topic moves in progress.

use crate::admin_client::AdminClient;
use crate::describe_cluster::describe;
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::view::Table;
use danube_catalog::access::{self, Effect};
use danube_core::WallMs;
use danube_core::position::Rfc3339;
use danube_wire::proto::control::TopicMove;
use schemars::JsonSchema;
use serde::Serialize;

/// List the topics that are moving to another broker, and what each move is waiting for
#[derive(Debug, clap::Args)]
pub struct Moves {}

/// Topic moves in progress.
#[derive(Debug, Serialize, JsonSchema)]
pub struct MovesInProgress {
    total: u64,
    /// The topic moves in progress; at most 100 are listed.
    moves: Vec<PendingMove>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct PendingMove {
    topic: String,
    from: u64,
    to: u64,
    waits_for: String,
    since: Option<String>,
}

impl Operation for Moves {
    type Output = MovesInProgress;
    const SPEC: Spec = Spec {
        path: ("brokers", "moves"),
        access: access::of("/danube.control.v1.Control/DescribeCluster"),
        effect: Effect::Read,
        example: "",
    };

    async fn run(self, admin: &AdminClient) -> Result<MovesInProgress, OpError> {
        let cluster = describe(admin).await?;
        let convert = |TopicMove { topic, from, to, waits_for, since_ms }| PendingMove {
            topic,
            from,
            to,
            waits_for,
            since: since_ms.map(|ms| Rfc3339(WallMs(ms)).to_string()),
        };
        Ok(MovesInProgress {
            total: cluster.moves_total,
            moves: cluster.moves.into_iter().map(convert).collect(),
        })
    }
}

impl Output for MovesInProgress {
    fn text(&self) -> String {
        let mut table = Table::new(&["TOPIC", "FROM", "TO", "SINCE", "WAITS FOR"]);
        for PendingMove { topic, from, to, waits_for, since } in &self.moves {
            table.row([
                topic.clone(),
                from.to_string(),
                to.to_string(),
                since.clone().unwrap_or_default(),
                waits_for.clone(),
            ]);
        }
        match self.total {
            0 => "no topics are moving".to_owned(),
            total => format!("{}\n{total} moves in progress", table.render()),
        }
    }
}
