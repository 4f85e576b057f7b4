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
            Fault::invalid(format!("cannot show the metric `{}`: {why}", text.escape_debug()))
        };
        let (name, labels) = match text.split_once('{') {
            None => (text, ""),
            Some((name, rest)) => {
                let inside = rest.strip_suffix('}');
                (name, inside.ok_or_else(|| invalid("the `}` at its end is missing".into()))?)
            }
        };
        let known = METRICS
            .iter()
            .find(|metric| HISTORY_METRICS.contains(&metric.name) && metric.name == name);
        let metric = known.ok_or_else(|| {
            invalid(format!("no history is kept of it; it is of {}", HISTORY_METRICS.join(", ")))
        })?;
        let labels = labels.split(',').map(str::trim).filter(|label| !label.is_empty());
        let labels = labels.map(|label| {
            let (name, value) = label.split_once('=').unwrap_or((label, ""));
            let value = value.strip_prefix('"').and_then(|value| value.strip_suffix('"'));
            let name = metric.labels.iter().find(|known| **known == name.trim());
            match (name, value) {
                (Some(name), Some(value)) => Ok((*name, value.to_owned())),
                (None, _) if metric.labels.is_empty() => Err(invalid("it has no labels".into())),
                _ => Err(invalid(format!(
                    "`{}` is none of its labels with a value, such as {}=\"...\"",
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
        let has = |(label, wanted): &(&str, String)| {
            let mut values = series.labels.iter().filter(|(known, _)| known == label);
            values.any(|(_, value)| {
                value == wanted || parent_topic(value).is_some_and(|base| base == *wanted)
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
    fn a_series_is_named_by_its_metric_and_labels() {
        let series = |topic: &str, subscription: &str| SeriesKey {
            name: "danube_subscription_lag_messages",
            labels: vec![("topic", topic.to_owned()), ("subscription", subscription.to_owned())],
        };
        for (selector, topic, subscription, takes) in [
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
                takes,
                "{selector:?} {topic}"
            );
        }
    }

    #[test]
    fn invalid_selector_error_lists_valid_choices() {
        for (selector, says) in [
            ("danube_nonsense", "it is of danube_broker_messages_in_total, "),
            ("danube_wal_flush_latency_ms", "no history is kept of it"),
            ("danube_connections{address=\"broker\"", "the `}` at its end is missing"),
            ("danube_connections{topic=\"/n/a\"}", "such as address=\"...\""),
            ("danube_connections{address=broker}", "`address=broker` is none of its labels"),
            ("danube_broker_acks_total{topic=\"/n/a\"}", "it has no labels"),
            ("", "no history is kept of it"),
        ] {
            let fault = Selector::parse(selector).expect_err(selector);
            assert!(fault.message.contains(says), "{fault}");
        }
    }
}
