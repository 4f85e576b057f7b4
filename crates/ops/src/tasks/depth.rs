//! `tasks depth`: counts the unfinished tasks by state.

use super::TopicScopeArg;
use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::depth::Depth;
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::task::GetDepthRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Count the unfinished tasks by state, and show the age of the oldest ready one
#[derive(Debug, clap::Args)]
pub struct GetDepth {
    #[command(flatten)]
    within: TopicScopeArg,
    /// Count only this subscription [default: the sum of all]
    #[arg(short, long, value_name = "NAME")]
    subscription: Option<String>,
}

/// The unfinished tasks of the selected queues.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueueDepth {
    #[serde(flatten)]
    depth: Depth,
    /// Number of partitions that are left out because their broker did not respond. Unless it is 0,
    /// the other values are lower bounds.
    unknown_partitions: u64,
    /// The parked tasks that wait for an answer or a signal.
    needs_input: u64,
    /// The part of `needs_input` that is parked for an answer, or has an open question.
    needs_answer: u64,
}

impl Operation for GetDepth {
    type Output = QueueDepth;
    const SPEC: Spec = Spec {
        path: ("tasks", "depth"),
        access: access::of("/danube.task.v1.Tasks/GetDepth"),
        effect: Effect::Read,
        example: "--topic /default/agent-jobs",
    };

    async fn run(self, admin: &AdminClient) -> Result<QueueDepth, OpError> {
        let topic = self.within.request()?.topic;
        let request =
            GetDepthRequest { topic, subscription: self.subscription.unwrap_or_default() };
        let response = call(admin.tasks().await?.get_depth(request)).await;
        let response =
            response.map_err(|status| channel::error("tasks cannot be counted", &status))?;
        let depth = response.depth.unwrap_or_default();
        Ok(QueueDepth {
            needs_input: depth.parked.saturating_sub(depth.self_resuming),
            needs_answer: depth.needs_answer,
            depth: depth.into(),
            unknown_partitions: response.unknown_partitions,
        })
    }
}

impl Output for QueueDepth {
    fn text(&self) -> String {
        match self.needs_answer {
            0 => self.depth.to_string(),
            count => format!("{}  Awaiting an answer: {count}", self.depth),
        }
    }

    fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if self.unknown_partitions > 0 {
            let count = self.unknown_partitions;
            notes.push(format!("{count} partitions are left out: their broker did not respond"));
        }
        if self.depth.is_estimate {
            notes.push("a part of the backlog is still being examined, and counts as ready".into());
        }
        notes
    }
}
