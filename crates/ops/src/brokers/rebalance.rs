//! `brokers rebalance`.

use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::session::Session;
use crate::view::Table;
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_admin::RebalanceRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Move topics until the brokers have as many as each other
#[derive(Debug, clap::Args)]
pub struct Rebalance {
    /// Only say what would move, and why
    #[arg(long)]
    dry_run: bool,
    /// Most topics that move
    #[arg(long, value_name = "COUNT")]
    max_moves: Option<u32>,
}

/// What moves.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Rebalanced {
    dry_run: bool,
    /// Those that were told to go; they do so in the background.
    moves_executed: u32,
    proposed_moves: Vec<Move>,
}

/// One topic.
#[derive(Debug, Serialize, JsonSchema)]
struct Move {
    topic_name: String,
    from_broker: u64,
    to_broker: u64,
    reason: String,
}

impl Operation for Rebalance {
    type Output = Rebalanced;
    const SPEC: Spec = Spec {
        path: ("brokers", "rebalance"),
        access: access::of("/danube_admin.BrokerAdmin/TriggerRebalance"),
        effect: Effect::Write,
        example: "--dry-run",
    };

    async fn run(self, session: &Session) -> Result<Rebalanced, OpError> {
        let Rebalance { dry_run, max_moves } = self;
        let mut brokers = session.brokers().await?;
        let request = RebalanceRequest { dry_run, max_moves };
        let told = call(brokers.trigger_rebalance(session.request(request))).await;
        let told = told.map_err(|status| channel::error("no topic was moved", &status))?;
        let moves = told.proposed_moves.into_iter().map(|it| Move {
            topic_name: it.topic_name,
            from_broker: it.from_broker,
            to_broker: it.to_broker,
            reason: it.reason,
        });
        let (moves_executed, proposed_moves) = (told.moves_executed, moves.collect());
        Ok(Rebalanced { dry_run, moves_executed, proposed_moves })
    }
}

impl Output for Rebalanced {
    fn text(&self) -> String {
        if self.proposed_moves.is_empty() {
            return "no move would make the load more even\n".to_owned();
        }
        let mut table = Table::new(&["TOPIC", "FROM", "TO", "WHY"]);
        for it in &self.proposed_moves {
            table.row([
                it.topic_name.clone(),
                it.from_broker.to_string(),
                it.to_broker.to_string(),
                it.reason.clone(),
            ]);
        }
        let what = match self.dry_run {
            true => "would move".to_owned(),
            false => format!("{} topics are on their way", self.moves_executed),
        };
        format!("{}\n{what}\n", table.render())
    }
}
