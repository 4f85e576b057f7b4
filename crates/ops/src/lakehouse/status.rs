//! `lakehouse status`: shows the lag of each export, and the exporters that brokers run.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::view::{self, Table};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::control::DescribeLakehouseRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Show how many messages are not yet in their Iceberg tables, and the exporters that brokers run
#[derive(Debug, clap::Args)]
pub struct Status {
    /// Maximum number of exports to show
    #[arg(
        long,
        value_name = "COUNT",
        default_value_t = 100,
        value_parser = clap::value_parser!(u32).range(1..=1_000)
    )]
    limit: u32,
}

/// The state of the export to Iceberg tables.
#[derive(Debug, Serialize, JsonSchema)]
pub struct LakehouseStatus {
    /// One for each partition and exporter's subscription, largest lag first.
    exports: Vec<TopicExport>,
    /// Number of exports, including those beyond the limit.
    total: u64,
    /// The lag of all exports together.
    lag: u64,
    /// The brokers' child processes. An exporter that runs on its own is not listed.
    exporters: Vec<ExporterProcess>,
    /// Brokers whose topics and exporters are missing, because they did not respond.
    unresponsive_brokers: Vec<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct TopicExport {
    topic: String,
    subscription: String,
    /// The first offset that is not known to be committed.
    cursor: u64,
    /// Messages from the cursor on.
    lag: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
struct ExporterProcess {
    broker_id: String,
    /// `starting`, `running`, `restarting` or `stopping`.
    state: String,
    pid: Option<u32>,
    restarts: u64,
    /// How the previous process ended. The broker's log has its output.
    last_exit: Option<String>,
}

impl Operation for Status {
    type Output = LakehouseStatus;
    const SPEC: Spec = Spec {
        path: ("lakehouse", "status"),
        access: access::of("/danube.control.v1.Control/DescribeLakehouse"),
        effect: Effect::Read,
        example: "",
    };

    async fn run(self, admin: &AdminClient) -> Result<LakehouseStatus, OpError> {
        let mut control = admin.control().await?;
        let request = DescribeLakehouseRequest { limit: self.limit };
        let response = call(control.describe_lakehouse(request)).await;
        let response = response
            .map_err(|status| channel::error("failed to get the lakehouse status", &status))?;
        let exports = response.exports.into_iter().map(|export| TopicExport {
            topic: export.topic,
            subscription: export.subscription,
            cursor: export.cursor,
            lag: export.lag,
        });
        let exporters = response.exporters.into_iter().map(|process| ExporterProcess {
            broker_id: process.broker_id,
            state: process.state,
            pid: process.pid,
            restarts: process.restarts,
            last_exit: process.last_exit,
        });
        Ok(LakehouseStatus {
            exports: exports.collect(),
            total: response.total,
            lag: response.lag,
            exporters: exporters.collect(),
            unresponsive_brokers: response.unresponsive_brokers,
        })
    }
}

impl ExporterProcess {
    fn line(&self) -> String {
        let mut line = format!("Exporter of broker {}: {}", self.broker_id, self.state);
        if let Some(pid) = self.pid {
            line += &format!(", process {pid}");
        }
        if let Some(exit) = &self.last_exit {
            line += &format!("; restarts: {}; last ended with {exit}", self.restarts);
        }
        line
    }
}

impl Output for LakehouseStatus {
    fn text(&self) -> String {
        let mut lines: Vec<String> = self.exporters.iter().map(ExporterProcess::line).collect();
        if self.exports.is_empty() {
            lines.push("No topic is exported.".to_owned());
            return view::lines(&lines);
        }
        lines.push(format!("Messages not yet committed: {}", self.lag));
        let mut table = Table::new(&["TOPIC", "SUBSCRIPTION", "CURSOR", "LAG"]);
        for TopicExport { topic, subscription, cursor, lag } in &self.exports {
            table.row([topic.clone(), subscription.clone(), cursor.to_string(), lag.to_string()]);
        }
        format!("{}\n{}", view::lines(&lines), table.render())
    }

    fn notes(&self) -> Vec<String> {
        let shown = self.exports.len() as u64;
        let total = self.total;
        let more = format!("{shown} of {total} exports are shown; --limit shows more");
        let missing =
            |id: &String| format!("broker {id} did not respond, so its topics are omitted");
        self.unresponsive_brokers
            .iter()
            .map(missing)
            .chain((shown < total).then_some(more))
            .collect()
    }
}
