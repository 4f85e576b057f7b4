//! `brokers logs`: shows a broker's recent log lines.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::flags;
use crate::operation::{Operation, Output, Spec};
use crate::view::one_line;
use danube_catalog::access::{self, Effect};
use danube_core::WallMs;
use danube_core::input;
use danube_core::position::Rfc3339;
use danube_wire::proto::danube_admin::{GetBrokerLogsRequest, LogEntry};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;

const LIMIT_DEFAULT: u32 = 100;

/// Show the broker's most recent log lines; it keeps the last 5,000
#[derive(Debug, clap::Args)]
pub struct Logs {
    /// Lowest severity to show
    #[arg(
        long,
        value_name = "LEVEL",
        value_parser = flags::one_of(["error", "warn", "info", "debug", "trace"])
    )]
    level: Option<String>,
    /// Show only lines from modules whose path starts with this, such as danube_broker
    #[arg(long, value_name = "MODULE", default_value = "")]
    target: String,
    /// Show only lines with this text in the message or a field (case-insensitive)
    #[arg(long, value_name = "TEXT", default_value = "")]
    contains: String,
    /// Show only lines from this time on, such as -10m or 2026-11-30T12:00:00Z
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    since: Option<String>,
    /// Maximum number of lines; the most recent are shown
    #[arg(
        long,
        value_name = "COUNT",
        default_value_t = LIMIT_DEFAULT,
        value_parser = clap::value_parser!(u32).range(1..)
    )]
    limit: u32,
    /// ID of the broker that you expect to reach; the command fails if another broker responds
    #[arg(long, value_name = "ID")]
    broker: Option<u64>,
}

/// Log lines, oldest first.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(transparent)]
pub struct BrokerLogRows {
    rows: Vec<BrokerLogRow>,
    #[serde(skip)]
    has_earlier: bool,
}

#[derive(Debug, Serialize, JsonSchema)]
struct BrokerLogRow {
    /// When the line was logged, in milliseconds since the Unix epoch.
    at: u64,
    /// Severity: `ERROR`, `WARN`, `INFO`, `DEBUG` or `TRACE`.
    level: String,
    /// The Rust module that logged the line.
    target: String,
    message: String,
    fields: BTreeMap<String, String>,
}

impl Operation for Logs {
    type Output = BrokerLogRows;
    const SPEC: Spec = Spec {
        path: ("brokers", "logs"),
        access: access::of("/danube_admin.BrokerAdmin/GetBrokerLogs"),
        effect: Effect::Read,
        example: "--level warn --limit 20",
    };

    async fn run(self, admin: &AdminClient) -> Result<BrokerLogRows, OpError> {
        let since =
            self.since.as_deref().map(|text| input::time(text, Some(flags::now()))).transpose()?;
        let request = GetBrokerLogsRequest {
            level: self.level.unwrap_or_default(),
            target: self.target,
            contains: self.contains,
            since_ms: since.map_or(0, |at| at.0),
            // Request one extra log line, which shows whether there are earlier ones.
            limit: self.limit.saturating_add(1),
        };
        let mut brokers = admin.brokers().await?;
        let response = call(brokers.get_broker_logs(request)).await;
        let response = response.map_err(|status| channel::error("cannot read the log", &status))?;
        super::check_broker_id(self.broker, response.broker_id)?;
        let surplus = response.entries.len().saturating_sub(self.limit as usize);
        let rows = response.entries.into_iter().skip(surplus).map(BrokerLogRow::from).collect();
        Ok(BrokerLogRows { rows, has_earlier: surplus > 0 })
    }
}

impl From<LogEntry> for BrokerLogRow {
    fn from(wire: LogEntry) -> BrokerLogRow {
        BrokerLogRow {
            at: wire.timestamp_ms,
            level: wire.level,
            target: wire.target,
            message: wire.message,
            fields: wire.fields.into_iter().collect(),
        }
    }
}

impl Output for BrokerLogRows {
    fn text(&self) -> String {
        let lines = self.rows.iter().map(|BrokerLogRow { at, level, target, message, fields }| {
            let at = Rfc3339(WallMs(*at));
            let fields = fields.iter().map(|(name, value)| format!(" {name}={}", one_line(value)));
            let fields: String = fields.collect();
            format!("{at} {level:5} {target}: {}{fields}", one_line(message))
        });
        lines.collect::<Vec<_>>().join("\n")
    }

    fn notes(&self) -> Vec<String> {
        let note = "there are earlier lines; --limit shows more";
        Vec::from_iter(self.has_earlier.then(|| note.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn newlines_in_log_entries_are_escaped() {
        let line = |level: &str, message: &str| {
            BrokerLogRow::from(LogEntry {
                timestamp_ms: 1_796_040_000_250,
                level: level.into(),
                target: "danube_broker::admin".into(),
                message: message.into(),
                fields: [("topic".into(), "/n/t".into()), ("by".into(), "a\nb".into())].into(),
            })
        };
        let rows = vec![line("INFO", "created"), line("ERROR", "two\nlines")];
        let lines = BrokerLogRows { rows, has_earlier: false };
        expect![[r"
            2026-11-30T12:00:00.250Z INFO  danube_broker::admin: created by=a\nb topic=/n/t
            2026-11-30T12:00:00.250Z ERROR danube_broker::admin: two\nlines by=a\nb topic=/n/t"]]
        .assert_eq(&lines.text());
    }
}
