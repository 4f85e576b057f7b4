//! Charts of the last hour for the broker or a topic, drawn from the broker's metric history.
//!
//! Each chart ends with the current value, so it changes with every live update and is not empty
//! for a topic that has no history.

use crate::admin::OpResult;
use crate::chart::{TimeAxis, Unit, chart};
use crate::model::{Series, Topic, TopicStats};
use crate::problem::ConsoleError;
use crate::state::ConsoleState;
use danube_ops::Permission;
use maud::{Html, html};
use serde_json::json;
use std::collections::BTreeMap;

/// The time ranges, in milliseconds, that a chart can cover. The longest equals the time for which
/// the broker keeps metric samples.
const SPANS_MS: [u64; 4] = [300_000, 600_000, 1_200_000, 3_600_000];
/// Interval at which the broker samples its metrics.
const SAMPLE_INTERVAL_MS: u64 = 10_000;
/// The histogram of task run times. Its sample count is the number of attempts that have ended.
const RUN_TIME: &str = "danube_task_run_seconds";

/// Describes one chart: title, unit, current value (`None` uses the last sample) and metric name.
pub(super) type ChartSpec = (&'static str, Unit, Option<f64>, &'static str);

/// Renders charts of broker-wide metrics.
pub(super) async fn of_broker(
    shared: &ConsoleState,
    now: u64,
    specs: &[ChartSpec],
) -> Result<Html, ConsoleError> {
    let metrics = specs.iter().map(|(.., metric)| (*metric).to_owned()).collect();
    charts(shared, now, metrics, specs).await
}

/// Renders the charts of a topic, summed over its partitions.
pub(super) async fn of_topic(
    shared: &ConsoleState,
    now: u64,
    topic: &Topic,
    figures: &TopicStats,
) -> Result<Html, ConsoleError> {
    let published = Some(figures.in_per_s);
    let out_rate = Some(figures.out_per_s);
    let backlog = Some(figures.backlog as f64);
    let specs: &[ChartSpec] = if topic.is_reliable() {
        &[
            ("Published", Unit::PerSecond, published, "danube_topic_messages_in_total"),
            ("Acknowledged", Unit::PerSecond, out_rate, "danube_subscription_ack_total"),
            ("Backlog", Unit::Count, backlog, "danube_subscription_lag_messages"),
        ]
    } else {
        &[
            ("Published", Unit::PerSecond, published, "danube_topic_messages_in_total"),
            ("Delivered", Unit::PerSecond, out_rate, "danube_consumer_messages_out_total"),
        ]
    };
    let specs = &[specs, &task_specs(figures)].concat();
    // The name of a partitioned topic selects all its partitions.
    let selector = |(.., metric): &ChartSpec| format!("{metric}{{topic=\"{}\"}}", topic.topic);
    charts(shared, now, specs.iter().map(selector).collect(), specs).await
}

/// Returns the charts of a queue's attempts, or none if no task has run.
fn task_specs(figures: &TopicStats) -> Vec<ChartSpec> {
    if figures.run_ms.is_none() {
        return Vec::new();
    }
    let seconds = |ms: Option<u64>| ms.map(|ms| ms as f64 / 1_000.0);
    vec![
        ("Wait time", Unit::Seconds, seconds(figures.wait_ms), "danube_task_wait_seconds"),
        ("Run time", Unit::Seconds, seconds(figures.run_ms), RUN_TIME),
        ("Failure rate", Unit::Part, figures.failure_rate, "danube_task_failures_total"),
    ]
}

async fn charts(
    shared: &ConsoleState,
    now: u64,
    metrics: Vec<String>,
    specs: &[ChartSpec],
) -> Result<Html, ConsoleError> {
    // A live page would write a denial to the audit log at every update, so check first.
    if !shared.has_cluster_permission(Permission::ManageBroker) {
        return Ok(current_values(specs));
    }
    let history: OpResult<Vec<Series>> =
        shared.admin.read(("brokers", "figures"), json!({"metrics": metrics})).await?;
    let axis = TimeAxis { now, span_ms: span(now, &history.data), interval_ms: SAMPLE_INTERVAL_MS };
    Ok(html! {
        div.charts { @for spec in specs { (draw(spec, axis, &history.data)) } }
    })
}

/// Renders only the current values, for a user who may not read the broker's metric history.
fn current_values(specs: &[ChartSpec]) -> Html {
    html! {
        dl.tiles { @for (name, unit, value, _) in specs { @if let Some(value) = *value {
            div {
                dt { (name) }
                dd { (unit.format(value)) }
            }
        } } }
    }
}

fn draw((name, unit, value, metric): &ChartSpec, axis: TimeAxis, series: &[Series]) -> Html {
    let total = |metric: &str, part: Option<&str>| {
        let has_part = |series: &Series| series.labels.get("part").map(String::as_str) == part;
        sum(series.iter().filter(|series| series.name == metric && has_part(series)))
    };
    let mut points = match unit {
        Unit::Seconds => divide(&total(metric, Some("sum")), &total(metric, Some("count"))),
        Unit::Part => divide(&total(metric, None), &total(RUN_TIME, Some("count"))),
        Unit::PerSecond | Unit::Count | Unit::Bytes => total(metric, None),
    };
    let last = points.last().map_or(0.0, |(_, value)| *value);
    let value = value.unwrap_or(last);
    points.push((axis.now, value));
    chart(name, *unit, value, axis, &points)
}

/// Returns the shortest of the predefined chart time ranges that covers all samples, so that the
/// chart of a recently started broker is not mostly empty.
fn span(now: u64, series: &[Series]) -> u64 {
    let first_points = series.iter().filter_map(|series| series.points.first());
    let age = first_points.map(|point| now.saturating_sub(point.at)).max().unwrap_or(0);
    let [.., longest] = SPANS_MS;
    SPANS_MS.into_iter().find(|span| age <= *span).unwrap_or(longest)
}

/// Sums several series by timestamp and returns the points oldest first.
fn sum<'a>(series: impl Iterator<Item = &'a Series>) -> Vec<(u64, f64)> {
    let mut sums: BTreeMap<u64, f64> = BTreeMap::new();
    for point in series.flat_map(|series| &series.points) {
        *sums.entry(point.at).or_default() += point.value;
    }
    sums.into_iter().collect()
}

/// Computes averages by dividing each sum by the count with the same timestamp. A timestamp with a
/// count of 0 gets no point. A missing sum counts as 0, because a series that has always been 0 has
/// no samples.
fn divide(sums: &[(u64, f64)], counts: &[(u64, f64)]) -> Vec<(u64, f64)> {
    let sums: BTreeMap<u64, f64> = sums.iter().copied().collect();
    let counts = counts.iter().filter(|(_, count)| *count > 0.0);
    counts.map(|(at, count)| (*at, sums.get(at).map_or(0.0, |sum| sum / count))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Point;

    #[test]
    fn partition_series_are_summed_by_timestamp() {
        let series = |points: &[(u64, f64)]| Series {
            name: "lag".into(),
            labels: BTreeMap::new(),
            points: points.iter().map(|&(at, value)| Point { at, value }).collect(),
        };
        let parts = [series(&[(10, 1.0), (20, 2.0)]), series(&[(20, 5.0)])];
        assert_eq!(sum(parts.iter()), [(10, 1.0), (20, 7.0)]);
        let spans = [20, 300_011, 9_000_000].map(|now| span(now, &parts));
        assert_eq!(spans, [300_000, 600_000, 3_600_000]);
        assert_eq!(span(20, &[]), 300_000);
    }

    #[test]
    fn a_mean_has_points_only_where_attempts_ended() {
        let counts = [(10, 2.0), (20, 0.0), (30, 4.0)];
        assert_eq!(divide(&[(20, 0.0), (30, 2.0)], &counts), [(10, 0.0), (30, 0.5)]);
    }
}
