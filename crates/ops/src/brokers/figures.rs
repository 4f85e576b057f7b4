//! `brokers figures`: shows the last hour of metric history that a broker keeps in memory.

use crate::admin_client::AdminClient;
use crate::args::topic_name;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::flags::{self, Unit};
use crate::operation::{Operation, Output, Spec};
use crate::view::Table;
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_admin::{GetMetricsSnapshotRequest, MetricPoint, MetricSeries};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;

const WINDOW_DEFAULT: u32 = 3_600;
/// Metrics shown for a broker when the user names none.
const DEFAULT_BROKER_METRICS: [&str; 5] = [
    "danube_broker_messages_in_total",
    "danube_broker_messages_out_total",
    "danube_broker_acks_total",
    "danube_broker_backlog_messages",
    "danube_connections",
];
/// Metrics shown with `--topic`.
const TOPIC_METRICS: [&str; 4] = [
    "danube_topic_messages_in_total",
    "danube_consumer_messages_out_total",
    "danube_subscription_ack_total",
    "danube_subscription_lag_messages",
];

/// Show the last hour of metrics for the broker or a topic: rates, backlog and connections
#[derive(Debug, clap::Args)]
pub struct Figures {
    /// Metrics to show, each as `name` or `name{label="value"}`; the metrics reference lists those
    /// that have a history [default: messages in and out, acks, backlog and connections]
    #[arg(value_name = "METRIC")]
    metrics: Vec<String>,
    /// Show the metrics of this topic instead of the broker's; only the busiest topics have their
    /// own history
    #[arg(long, value_name = "TOPIC", conflicts_with = "metrics")]
    topic: Option<String>,
    /// Length of the history to show, in seconds
    #[arg(
        long,
        value_name = "SECONDS",
        default_value_t = WINDOW_DEFAULT,
        value_parser = flags::quantity(Unit::Seconds, clap::value_parser!(u32).range(1..))
    )]
    window: u32,
    /// ID of the broker that you expect to reach; the command fails if another broker responds
    #[arg(long, value_name = "ID")]
    broker: Option<u64>,
}

/// Metric series, sorted by name and then by labels.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(transparent)]
pub struct MetricHistory(Vec<Series>);

/// The history of one metric with one set of labels.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Series {
    /// Name of the metric.
    pub name: String,
    /// `counter` or `gauge`.
    pub kind: String,
    /// The labels that identify the series.
    pub labels: BTreeMap<String, String>,
    /// The current value; for a counter, its running total.
    pub value: f64,
    /// One sample every ten seconds while the series existed, oldest first.
    pub points: Vec<Point>,
}

/// One sample of a metric series.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, JsonSchema)]
pub struct Point {
    /// Sample time, in milliseconds since the Unix epoch.
    pub at: u64,
    /// For a gauge, its value. For a counter, its increase per second since the previous sample.
    pub value: f64,
}

impl Operation for Figures {
    type Output = MetricHistory;
    const SPEC: Spec = Spec {
        path: ("brokers", "figures"),
        access: access::of("/danube_admin.BrokerAdmin/GetMetricsSnapshot"),
        effect: Effect::Read,
        example: "--window 600",
    };

    async fn run(self, admin: &AdminClient) -> Result<MetricHistory, OpError> {
        let metric_names = match &self.topic {
            Some(topic) => {
                let topic = topic_name(topic)?;
                TOPIC_METRICS.map(|name| format!("{name}{{topic=\"{topic}\"}}")).to_vec()
            }
            None if self.metrics.is_empty() => DEFAULT_BROKER_METRICS.map(str::to_owned).to_vec(),
            None => self.metrics,
        };
        let request = GetMetricsSnapshotRequest { metric_names, window_seconds: self.window };
        let mut brokers = admin.brokers().await?;
        let response = call(brokers.get_metrics_snapshot(request)).await;
        let response =
            response.map_err(|status| channel::error("failed to read metrics", &status))?;
        super::check_broker_id(self.broker, response.broker_id)?;
        Ok(MetricHistory(response.series.into_iter().map(Series::from).collect()))
    }
}

impl From<MetricSeries> for Series {
    fn from(wire: MetricSeries) -> Series {
        let points = match &*wire.kind {
            "counter" => rates(&wire.history),
            _ => wire
                .history
                .iter()
                .map(|point| Point { at: point.timestamp_ms, value: point.value })
                .collect(),
        };
        Series {
            name: wire.name,
            kind: wire.kind,
            labels: wire.labels.into_iter().collect(),
            value: wire.current_value,
            points,
        }
    }
}

/// Converts counter samples to per-second rates. A sample lower than the previous one is treated as
/// a counter reset.
fn rates(history: &[MetricPoint]) -> Vec<Point> {
    let rate = |pair: &[MetricPoint]| {
        let [before, now] = pair else { return None };
        let increase = if now.value < before.value { now.value } else { now.value - before.value };
        let seconds = now.timestamp_ms.saturating_sub(before.timestamp_ms).max(1) as f64 / 1_000.0;
        Some(Point { at: now.timestamp_ms, value: increase / seconds })
    };
    history.windows(2).filter_map(rate).collect()
}

impl Output for MetricHistory {
    fn text(&self) -> String {
        let mut table = Table::new(&["METRIC", "LABELS", "NOW", "LAST", "MEAN", "HIGHEST"]);
        for series in &self.0 {
            let values = series.points.iter().map(|point| point.value);
            let count = series.points.len();
            let sum = values.clone().sum::<f64>();
            let unit = if series.kind == "counter" { "/s" } else { "" };
            let shown = |value: Option<f64>| match value {
                Some(value) => format!("{}{unit}", format_number(value)),
                None => "-".to_owned(),
            };
            let labels = series.labels.iter().map(|(name, value)| format!("{name}={value}"));
            table.row([
                series.name.clone(),
                if series.labels.is_empty() {
                    "-".to_owned()
                } else {
                    labels.collect::<Vec<_>>().join(" ")
                },
                format_number(series.value),
                shown(values.clone().next_back()),
                shown((count > 0).then(|| sum / count as f64)),
                shown(values.reduce(f64::max)),
            ]);
        }
        table.render()
    }
}

/// Formats a number without decimal places if it is whole or at least 100.
fn format_number(value: f64) -> String {
    if value.fract() == 0.0 || value >= 100.0 {
        format!("{value:.0}")
    } else {
        crate::view::rate(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn a_counter_is_shown_as_its_rate() {
        let series = |name: &str, kind: &str, values: &[f64]| {
            let points = values
                .iter()
                .zip(0..)
                .map(|(value, index)| MetricPoint { timestamp_ms: index * 10_000, value: *value });
            Series::from(MetricSeries {
                name: name.into(),
                kind: kind.into(),
                labels: [("topic".into(), "/n/t".into())].into(),
                current_value: 60.0,
                history: points.collect(),
            })
        };
        let history = MetricHistory(vec![
            series("in", "counter", &[0.0, 0.0, 100.0, 25.0]),
            series("lag", "gauge", &[7.0, 60.0]),
            series("new", "counter", &[3.0]),
        ]);
        let rates: Vec<f64> = history.0[0].points.iter().map(|point| point.value).collect();
        assert_eq!(rates, [0.0, 10.0, 2.5], "a decrease is a counter reset");
        expect![[r#"
            METRIC  LABELS      NOW  LAST   MEAN   HIGHEST
            in      topic=/n/t  60   2.5/s  4.2/s  10/s
            lag     topic=/n/t  60   60     33.5   60
            new     topic=/n/t  60   -      -      -"#]]
        .assert_eq(&history.text());
    }
}
