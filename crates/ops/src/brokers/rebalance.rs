//! `brokers rebalance`: moves topics to even out the load.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::view::Table;
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_admin::RebalanceRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Move topics between brokers to even out the load
#[derive(Debug, clap::Args)]
pub struct Rebalance {
    /// Show which topics would move and why, without moving them
    #[arg(long)]
    dry_run: bool,
    /// Maximum number of topics to move
    #[arg(long, value_name = "COUNT")]
    max_moves: Option<u32>,
}

/// The topic moves that a rebalance started or proposes.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Rebalanced {
    dry_run: bool,
    /// Number of moves that were started; they finish in the background.
    moves_executed: u32,
    proposed_moves: Vec<RebalanceMove>,
}

/// A proposed move of one topic to another broker.
#[derive(Debug, Serialize, JsonSchema)]
struct RebalanceMove {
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

    async fn run(self, admin: &AdminClient) -> Result<Rebalanced, OpError> {
        let Rebalance { dry_run, max_moves } = self;
        let mut brokers = admin.brokers().await?;
        let request = RebalanceRequest { dry_run, max_moves };
        let response = call(brokers.trigger_rebalance(admin.request(request))).await;
        let response = response.map_err(|status| channel::error("failed to rebalance", &status))?;
        let moves = response.proposed_moves.into_iter().map(|proposed| RebalanceMove {
            topic_name: proposed.topic_name,
            from_broker: proposed.from_broker,
            to_broker: proposed.to_broker,
            reason: proposed.reason,
        });
        let moves_executed = response.moves_executed;
        let proposed_moves = moves.collect();
        Ok(Rebalanced { dry_run, moves_executed, proposed_moves })
    }
}

impl Output for Rebalanced {
    fn text(&self) -> String {
        if self.proposed_moves.is_empty() {
            return "no move would make the load more even\n".to_owned();
        }
        let mut table = Table::new(&["TOPIC", "FROM", "TO", "WHY"]);
        for proposed in &self.proposed_moves {
            table.row([
                proposed.topic_name.clone(),
                proposed.from_broker.to_string(),
                proposed.to_broker.to_string(),
                proposed.reason.clone(),
            ]);
        }
        let what = if self.dry_run {
            "dry run: these topics would move".to_owned()
        } else {
            format!("started moving {} topics", self.moves_executed)
        };
        format!("{}\n{what}\n", table.render())
    }
}
