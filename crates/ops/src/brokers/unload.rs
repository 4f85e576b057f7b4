//! `brokers unload`: drains a broker.

use crate::admin_client::AdminClient;
use crate::channel::{self, call_within};
use crate::error::OpError;
use crate::flags::{self, Unit};
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_admin::UnloadBrokerRequest;
use schemars::JsonSchema;
use serde::Serialize;
use std::time::Duration;

/// Extra time allowed for the response after `--timeout-seconds` has elapsed.
const RESPONSE_GRACE: Duration = Duration::from_secs(15);

/// Drain a broker: stop assigning topics to it and move its topics to other brokers
#[derive(Debug, clap::Args)]
pub struct Unload {
    /// Broker ID, as shown by `danube ctl brokers list`
    #[arg(long, value_name = "ID")]
    broker_id: u64,
    /// Show what would move, without moving anything
    #[arg(long)]
    dry_run: bool,
    /// Number of topics to move at the same time
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    max_parallel: u32,
    /// Move all topics together, ignoring --max-parallel; much faster with many queues
    #[arg(long)]
    all_at_once: bool,
    /// Move only the topics in these namespaces
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    namespaces_include: Vec<String>,
    /// Do not move the topics in these namespaces
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    namespaces_exclude: Vec<String>,
    /// How long to wait for the topics to move
    #[arg(
        long,
        value_name = "SECONDS",
        default_value_t = 60,
        value_parser = flags::quantity(Unit::Seconds, clap::value_parser!(u32))
    )]
    timeout_seconds: u32,
}

/// The outcome of draining a broker.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Unloaded {
    broker_id: u64,
    started: bool,
    total: u32,
    succeeded: u32,
    pending: u32,
    failed: u32,
    /// The names of up to 100 topics that are still on the broker.
    failed_topics: Vec<String>,
}

impl Operation for Unload {
    type Output = Unloaded;
    const SPEC: Spec = Spec {
        path: ("brokers", "unload"),
        access: access::of("/danube_admin.BrokerAdmin/UnloadBroker"),
        effect: Effect::Write,
        example: "--broker-id 7 --dry-run",
    };

    async fn run(self, admin: &AdminClient) -> Result<Unloaded, OpError> {
        let broker_id = self.broker_id;
        let mut brokers = admin.brokers().await?;
        let request = UnloadBrokerRequest {
            broker_id: broker_id.to_string(),
            max_parallel: if self.all_at_once { u32::MAX } else { self.max_parallel },
            namespaces_include: self.namespaces_include,
            namespaces_exclude: self.namespaces_exclude,
            dry_run: self.dry_run,
            timeout_seconds: self.timeout_seconds,
        };
        let limit = Duration::from_secs(self.timeout_seconds.into()) + RESPONSE_GRACE;
        let response = call_within(limit, brokers.unload_broker(admin.request(request))).await;
        let response =
            response.map_err(|status| channel::error("failed to unload the broker", &status))?;
        Ok(Unloaded {
            broker_id,
            started: response.started,
            total: response.total,
            succeeded: response.succeeded,
            pending: response.pending,
            failed: response.failed,
            failed_topics: response.failed_topics,
        })
    }
}

impl Output for Unloaded {
    fn text(&self) -> String {
        let Unloaded { broker_id, started, total, succeeded, pending, .. } = self;
        let moved = if *started {
            format!("moved {succeeded} of {total} topics off broker {broker_id}")
        } else {
            format!("{pending} of {total} topics on broker {broker_id} would move")
        };
        match self.failed_topics.as_slice() {
            [] => moved,
            // One example is enough to start investigating.
            [first, ..] => {
                format!("{moved}; {pending} remain, such as {first}; run the unload again")
            }
        }
    }

    fn partial(&self) -> Option<String> {
        (self.started && self.pending > 0).then(|| {
            format!("{} topics have not moved yet; --all-at-once is the fastest way", self.pending)
        })
    }
}
