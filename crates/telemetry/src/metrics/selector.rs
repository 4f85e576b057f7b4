//! Selects series of the metric history with Prometheus syntax: `name` or `name{label="value"}`.

use super::history::SeriesKey;
use super::list::{HISTORY_METRICS, METRICS};
use danube_core::{Fault, TopicName};

/// A metric name and the label values that a matching series must have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selector {
    name: &'static str,
    labels: Vec<(&'static str, String)>,
}

impl Selector {
    /// Parses a selector of the form `name` or `name{label="value"}`.
    ///
    /// # Errors
    /// Returns `Invalid` for bad syntax, a metric without history or an unknown label. The message
    /// lists the valid choices.
    pub fn parse(text: &str) -> Result<Selector, Fault> {
        let invalid = |why: String| {
            Fault::invalid(format!("invalid metric selector `{}`: {why}", text.escape_debug()))
        };
        let (name, labels) = match text.split_once('{') {
            None => (text, ""),
            Some((name, rest)) => {
                let inside = rest.strip_suffix('}');
                (name, inside.ok_or_else(|| invalid("the closing `}` is missing".into()))?)
            }
        };
        let found = METRICS
            .iter()
            .find(|metric| HISTORY_METRICS.contains(&metric.name) && metric.name == name);
        let metric = found.ok_or_else(|| {
            invalid(format!(
                "no history is kept for this metric; metrics with history: {}",
                HISTORY_METRICS.join(", ")
            ))
        })?;
        let labels = labels.split(',').map(str::trim).filter(|label| !label.is_empty());
        let labels = labels.map(|label| {
            let (name, value) = label.split_once('=').unwrap_or((label, ""));
            let value = value.strip_prefix('"').and_then(|value| value.strip_suffix('"'));
            let name = metric.labels.iter().find(|candidate| **candidate == name.trim());
            match (name, value) {
                (Some(name), Some(value)) => Ok((*name, value.to_owned())),
                (None, _) if metric.labels.is_empty() => {
                    Err(invalid("the metric has no labels".into()))
                }
                _ => Err(invalid(format!(
                    "`{}` is not a valid label matcher; expected {}=\"...\"",
                    label.escape_debug(),
                    metric.labels.join("=\"...\" or ")
                ))),
            }
        });
        Ok(Selector { name: metric.name, labels: labels.collect::<Result<_, _>>()? })
    }

    /// Returns whether `series` matches. The name of a partitioned topic matches all its
    /// partitions.
    pub(super) fn matches(&self, series: &SeriesKey) -> bool {
        let has = |(label, expected): &(&str, String)| {
            let mut values = series.labels.iter().filter(|(name, _)| name == label);
            values.any(|(_, value)| {
                value == expected || parent_topic(value).is_some_and(|base| base == *expected)
            })
        };
        self.name == series.name && self.labels.iter().all(has)
    }
}

/// Returns the name of the partitioned topic if `name` is one of its partitions.
fn parent_topic(name: &str) -> Option<String> {
    let (base, _) = TopicName::parse(name).ok()?.partition()?;
    Some(base.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selector_matches_by_metric_name_and_labels() {
        let series = |topic: &str, subscription: &str| SeriesKey {
            name: "danube_subscription_lag_messages",
            labels: vec![("topic", topic.to_owned()), ("subscription", subscription.to_owned())],
        };
        for (selector, topic, subscription, should_match) in [
            ("danube_subscription_lag_messages", "/n/a", "s", true),
            ("danube_subscription_ack_total", "/n/a", "s", false),
            ("danube_subscription_lag_messages{topic=\"/n/a\"}", "/n/a", "s", true),
            ("danube_subscription_lag_messages{topic=\"/n/a\"}", "/n/a-part-3", "s", true),
            ("danube_subscription_lag_messages{topic=\"/n/a\"}", "/n/ab", "s", false),
            (
                "danube_subscription_lag_messages{topic=\"/n/a\", subscription=\"t\"}",
                "/n/a",
                "s",
                false,
            ),
        ] {
            let selector = Selector::parse(selector).expect(selector);
            assert_eq!(
                selector.matches(&series(topic, subscription)),
                should_match,
                "{selector:?} {topic}"
            );
        }
    }

    #[test]
    fn invalid_selector_error_lists_valid_choices() {
        for (selector, expected) in [
            ("danube_nonsense", "metrics with history: danube_broker_messages_in_total, "),
            ("danube_wal_flush_latency_ms", "no history is kept for this metric"),
            ("danube_connections{address=\"broker\"", "the closing `}` is missing"),
            ("danube_connections{topic=\"/n/a\"}", "expected address=\"...\""),
            ("danube_connections{address=broker}", "`address=broker` is not a valid label matcher"),
            ("danube_broker_acks_total{topic=\"/n/a\"}", "the metric has no labels"),
            ("", "no history is kept for this metric"),
        ] {
            let fault = Selector::parse(selector).expect_err(selector);
            assert!(fault.message.contains(expected), "{fault}");
        }
    }
}
