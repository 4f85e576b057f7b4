//! `workers list`: lists the live processes that consume from topics.

use crate::admin_client::AdminClient;
use crate::args::topic_pattern;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::view::{Table, duration};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::control::{self, ListWorkersRequest};
use schemars::JsonSchema;
use serde::Serialize;

const LIMIT_DEFAULT: u32 = 100;
/// The number of queues that a row of the text output names.
const QUEUES_SHOWN: usize = 3;

/// List the live processes that consume, with their host, version, queues, running tasks and last
/// contact
#[derive(Debug, clap::Args)]
pub struct List {
    /// Show only the workers of this topic, or of those that match a pattern such as `/agents/**`
    #[arg(long, value_name = "TOPIC")]
    topic: Option<String>,
    /// Maximum number of workers to show
    #[arg(
        long,
        value_name = "COUNT",
        default_value_t = LIMIT_DEFAULT,
        value_parser = clap::value_parser!(u32).range(1..=1_000)
    )]
    limit: u32,
}

/// The workers of the topics that the caller may manage, on all brokers.
#[derive(Debug, Serialize, JsonSchema)]
pub struct WorkerList {
    /// Sorted by host and process id, and then by address.
    workers: Vec<Worker>,
    /// Whether the limit has left out workers.
    has_more: bool,
    /// The brokers that did not respond. Their workers and running tasks are missing.
    unresponsive_brokers: Vec<String>,
}

/// One process. Those that do not identify themselves share a row if they have the same principal,
/// address and user agent.
#[derive(Debug, Serialize, JsonSchema)]
struct Worker {
    /// Absent if the process does not report it.
    host: Option<String>,
    pid: Option<u32>,
    /// The IP address from which the process connects.
    address: String,
    /// The client library, or else the user agent.
    client: Option<String>,
    /// The version of the client library.
    version: Option<String>,
    /// Absent if authentication is off.
    principal: Option<String>,
    /// Each is `native`, `compatible`, `http` or `sqs`.
    protocols: Vec<String>,
    /// Up to 20, those with the most running tasks first.
    queues: Vec<WorkerQueue>,
    has_more_queues: bool,
    /// The tasks that the process has received and not settled. Up to about a second out of date.
    running: u64,
    /// Whether it has an open stream or a waiting pull.
    is_connected: bool,
    /// Its last call, or now if it is connected, in milliseconds since the Unix epoch.
    last_contact: u64,
    /// The time since `last_contact`.
    silent_ms: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
struct WorkerQueue {
    /// A topic or a pattern.
    topic: String,
    subscription: String,
    running: u64,
}

impl Operation for List {
    type Output = WorkerList;
    const SPEC: Spec = Spec {
        path: ("workers", "list"),
        access: access::of("/danube.control.v1.Control/ListWorkers"),
        effect: Effect::Read,
        example: "--topic /default/jobs",
    };

    async fn run(self, admin: &AdminClient) -> Result<WorkerList, OpError> {
        let queue = self.topic.as_deref().map(topic_pattern).transpose()?;
        let queue = queue.map(|queue| queue.to_string()).unwrap_or_default();
        let mut control = admin.control().await?;
        let request = ListWorkersRequest { queue, limit: self.limit };
        let response = call(control.list_workers(request)).await;
        let response =
            response.map_err(|status| channel::error("failed to list workers", &status))?;
        let now = response.now;
        Ok(WorkerList {
            workers: response.workers.into_iter().map(|worker| Worker::of(worker, now)).collect(),
            has_more: response.has_more,
            unresponsive_brokers: response.unresponsive_brokers,
        })
    }
}

impl Worker {
    fn of(wire: control::Worker, now: u64) -> Worker {
        let unless_empty = |text: String| Some(text).filter(|text| !text.is_empty());
        let queues = wire.queues.into_iter().map(|queue| WorkerQueue {
            topic: queue.queue,
            subscription: queue.subscription,
            running: queue.running,
        });
        Worker {
            host: unless_empty(wire.host),
            pid: Some(wire.pid).filter(|pid| *pid > 0),
            address: wire.address,
            client: unless_empty(wire.client),
            version: unless_empty(wire.version),
            principal: unless_empty(wire.principal),
            protocols: wire.protocols,
            queues: queues.collect(),
            has_more_queues: wire.has_more_queues,
            running: wire.running,
            is_connected: wire.silent_ms == 0,
            last_contact: now.saturating_sub(wire.silent_ms),
            silent_ms: wire.silent_ms,
        }
    }

    fn queues_text(&self) -> String {
        let shown = self.queues.iter().take(QUEUES_SHOWN);
        let names: Vec<_> =
            shown.map(|queue| format!("{} ({})", queue.topic, queue.subscription)).collect();
        let has_more = self.has_more_queues || self.queues.len() > QUEUES_SHOWN;
        names.join(", ") + if has_more { " and more" } else { "" }
    }
}

impl Output for WorkerList {
    fn text(&self) -> String {
        if self.workers.is_empty() {
            return "No worker is live.".to_owned();
        }
        let mut table = Table::new(&[
            "HOST",
            "PID",
            "CLIENT",
            "VERSION",
            "PROTOCOL",
            "RUNNING",
            "LAST CONTACT",
            "QUEUES",
        ]);
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        for worker in &self.workers {
            table.row([
                worker.host.clone().unwrap_or_else(|| worker.address.clone()),
                or_dash(worker.pid.map(|pid| pid.to_string())),
                or_dash(worker.client.clone()),
                or_dash(worker.version.clone()),
                worker.protocols.join(","),
                worker.running.to_string(),
                if worker.is_connected {
                    "connected".to_owned()
                } else {
                    format!("{} ago", duration(worker.silent_ms))
                },
                worker.queues_text(),
            ]);
        }
        table.render()
    }

    fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if self.has_more {
            notes.push("there are more workers; --limit and --topic show them".to_owned());
        }
        for broker in &self.unresponsive_brokers {
            notes.push(format!("broker {broker} did not respond, so its workers are missing"));
        }
        notes
    }
}
