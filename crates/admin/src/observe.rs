//! Returns this broker's recent log lines and the last hour of its metrics.

use crate::deps::AdminDeps;
use danube_broker_telemetry::Clock;
use danube_broker_telemetry::logs::{self, LogLine, LogLineFilter};
use danube_broker_telemetry::metrics::{Selector, SeriesHistory};
use danube_core::{Fault, WallMs};
use danube_wire::proto::danube_admin as proto;

/// Number of log lines returned when the request sets no limit.
const DEFAULT_LOG_LINES: u32 = 100;

pub(super) async fn logs(
    deps: &AdminDeps,
    request: proto::GetBrokerLogsRequest,
) -> Result<proto::GetBrokerLogsResponse, Fault> {
    let limit = if request.limit == 0 { DEFAULT_LOG_LINES } else { request.limit };
    let filter = LogLineFilter {
        level: logs::parse_level(&request.level)?,
        target: request.target,
        contains: request.contains.to_lowercase(),
        since: WallMs(request.since_ms),
        limit: limit as usize,
    };
    let (lines, total) = deps.logs.find(&filter);
    Ok(proto::GetBrokerLogsResponse {
        broker_id: deps.catalog.node().0,
        entries: lines.into_iter().map(entry).collect(),
        total_buffered: total as u64,
    })
}

fn entry(line: LogLine) -> proto::LogEntry {
    proto::LogEntry {
        timestamp_ms: line.at.0,
        level: line.level.to_string(),
        target: line.target,
        message: line.message,
        fields: line.fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect(),
    }
}

pub(super) async fn metrics(
    deps: &AdminDeps,
    request: proto::GetMetricsSnapshotRequest,
) -> Result<proto::GetMetricsSnapshotResponse, Fault> {
    let selectors = request.metric_names.iter().map(|name| Selector::parse(name));
    let selectors: Vec<Selector> = selectors.collect::<Result<_, _>>()?;
    let now = Clock::wall();
    let since = match request.window_seconds {
        0 => WallMs(0),
        window => WallMs(now.0.saturating_sub(u64::from(window) * 1_000)),
    };
    let series = deps.status.history(&selectors, now, since);
    Ok(proto::GetMetricsSnapshotResponse {
        broker_id: deps.catalog.node().0,
        collected_at_ms: now.0,
        series: series.into_iter().map(series_of).collect(),
    })
}

fn series_of(recorded: SeriesHistory) -> proto::MetricSeries {
    let SeriesHistory { series, kind, value, history } = recorded;
    let labels = series.labels.into_iter().map(|(name, value)| (name.to_owned(), value));
    let point = |(timestamp_ms, value)| proto::MetricPoint { timestamp_ms, value };
    proto::MetricSeries {
        name: series.name.to_owned(),
        kind: kind.to_owned(),
        labels: labels.collect(),
        current_value: value,
        history: history.into_iter().map(point).collect(),
    }
}
