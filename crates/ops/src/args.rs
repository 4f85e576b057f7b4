//! Arguments that several operations share.

use crate::error::OpError;
use danube_catalog::DEFAULT_NAMESPACE;
use danube_catalog::settings::Limit;
use danube_core::input::{qualified_topic, queue_setting};
use danube_core::quantity::Unit;
use danube_core::task::QUEUE_SETTINGS;
use danube_core::{NamespaceName, SubscriptionName, TopicName, TopicPattern, choice};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;

/// The topic that an operation acts on.
#[derive(Debug, Clone, clap::Args)]
pub struct TopicArg {
    /// Topic name: `/namespace/topic`, `namespace/topic`, or `topic` within --namespace
    #[arg(value_name = "TOPIC")]
    topic: String,
    /// Namespace for a topic name without one
    #[arg(long, value_name = "NAMESPACE", default_value = DEFAULT_NAMESPACE)]
    namespace: String,
}

impl TopicArg {
    pub(crate) fn of(topic: &TopicName) -> TopicArg {
        TopicArg { topic: topic.to_string(), namespace: default_namespace() }
    }

    /// Returns the fully qualified topic name.
    ///
    /// # Errors
    /// [`ErrorKind::Usage`](crate::ErrorKind::Usage) if the topic or namespace name is invalid.
    pub fn name(&self) -> Result<TopicName, OpError> {
        Ok(TopicName::parse(&self.qualified_name()?)?)
    }

    /// Returns the argument as a pattern that may match many topics.
    pub(crate) fn pattern(&self) -> Result<TopicPattern, OpError> {
        Ok(TopicPattern::parse(&self.qualified_name()?)?)
    }

    fn qualified_name(&self) -> Result<String, OpError> {
        let namespace = NamespaceName::parse(&self.namespace)?;
        Ok(qualified_topic(&self.topic, namespace.as_str()))
    }
}

/// Parses a topic name from an argument that has no `--namespace` option. A bare name is placed in
/// the default namespace.
///
/// # Errors
/// [`ErrorKind::Usage`](crate::ErrorKind::Usage) if the name is invalid.
pub fn topic_name(text: &str) -> Result<TopicName, OpError> {
    TopicArg { topic: text.to_owned(), namespace: default_namespace() }.name()
}

/// Parses a topic pattern, which is completed like a [`topic_name`].
///
/// # Errors
/// [`ErrorKind::Usage`](crate::ErrorKind::Usage) if the pattern is invalid.
pub fn topic_pattern(text: &str) -> Result<TopicPattern, OpError> {
    Ok(TopicPattern::parse(&qualified_topic(text, DEFAULT_NAMESPACE))?)
}

fn default_namespace() -> String {
    DEFAULT_NAMESPACE.to_owned()
}

/// The subscription that an operation acts on.
#[derive(Debug, Clone, clap::Args)]
pub struct SubscriptionArg {
    #[command(flatten)]
    topic: TopicArg,
    /// Subscription name
    #[arg(short, long, value_name = "NAME")]
    subscription: String,
}

impl SubscriptionArg {
    /// Returns the topic name and the subscription name.
    ///
    /// # Errors
    /// [`ErrorKind::Usage`](crate::ErrorKind::Usage) if either name is invalid.
    pub fn names(&self) -> Result<(TopicName, SubscriptionName), OpError> {
        Ok((self.topic.name()?, SubscriptionName::parse(&self.subscription)?))
    }
}

/// A `KEY=VALUE` argument, split at the first `=`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct KeyValueArg {
    pub key: String,
    pub value: String,
}

impl std::str::FromStr for KeyValueArg {
    type Err = String;

    fn from_str(text: &str) -> Result<KeyValueArg, String> {
        match text.split_once('=') {
            Some((key, value)) if !key.is_empty() => {
                Ok(KeyValueArg { key: key.to_owned(), value: value.to_owned() })
            }
            _ => Err("expected KEY=VALUE".to_owned()),
        }
    }
}

impl TryFrom<String> for KeyValueArg {
    type Error = String;

    fn try_from(text: String) -> Result<KeyValueArg, String> {
        text.parse()
    }
}

impl From<KeyValueArg> for String {
    fn from(pair: KeyValueArg) -> String {
        format!("{}={}", pair.key, pair.value)
    }
}

/// Collects `KEY=VALUE` arguments into a map.
///
/// # Errors
/// [`ErrorKind::Usage`](crate::ErrorKind::Usage) if a key occurs twice.
pub fn pairs(pairs: &[KeyValueArg]) -> Result<HashMap<String, String>, OpError> {
    let mut found = HashMap::new();
    for KeyValueArg { key, value } in pairs {
        if found.insert(key.clone(), value.clone()).is_some() {
            return Err(OpError::usage(format!("`{}` is given twice", key.escape_debug())));
        }
    }
    Ok(found)
}

/// Parses `NAME=N` arguments into a map from limit name to value.
///
/// # Errors
/// [`ErrorKind::Usage`](crate::ErrorKind::Usage) if a name is not a known limit or a value is not a
/// `u32`.
pub fn limits(given: &[KeyValueArg]) -> Result<HashMap<String, u32>, OpError> {
    let limit = |(name, value): (String, String)| {
        let name = Limit::parse(&name)?.as_str().to_owned();
        let value = Unit::of_key(&name)
            .parse::<u32>(&value)
            .map_err(|fault| OpError::usage(format!("limit {name}: {}", fault.message)))?;
        Ok((name, value))
    };
    pairs(given)?.into_iter().map(limit).collect()
}

/// Collects `SETTING=VALUE` arguments into queue settings in their stored form.
pub(crate) fn queue_settings(given: &[KeyValueArg]) -> Result<HashMap<String, String>, OpError> {
    let names = QUEUE_SETTINGS.map(|(name, ..)| name);
    let convert = |KeyValueArg { key, value }: &KeyValueArg| {
        let key = choice::canonical(key, &names).to_owned();
        let value = queue_setting(&key, value)
            .map_err(|fault| OpError::usage(format!("queue setting `{key}`: {}", fault.message)))?;
        Ok(KeyValueArg { key, value })
    };
    pairs(&given.iter().map(convert).collect::<Result<Vec<_>, OpError>>()?)
}

/// Returns the broker's name for a setting to reset, which may be spelled like its flag or as
/// `topics explain` shows it.
pub(crate) fn setting_name(text: &str) -> String {
    let bare = text.strip_prefix("queue.").unwrap_or(text);
    if let Some((name, ..)) = QUEUE_SETTINGS.iter().find(|(name, ..)| choice::matches(bare, name)) {
        return format!("queue.{name}");
    }
    match text.to_ascii_lowercase().replace('-', "_").as_str() {
        // The keys of labels and the names of schedules are the user's own.
        _ if text.contains('.') => text.to_owned(),
        "retention_time" => "retention_time_ms".to_owned(),
        name => name.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_to_reset_may_be_spelled_like_its_flag() {
        assert_eq!(
            ["retention-time", "WAL-sync-mode", "keep-finished", "labels.My-Key"].map(setting_name),
            ["retention_time_ms", "wal_sync_mode", "queue.keep_finished", "labels.My-Key"]
        );
    }

    #[test]
    fn a_topic_may_be_named_in_three_ways() {
        for (topic, namespace, whole) in [
            ("/a/t", "default", "/a/t"),
            ("a/t", "default", "/a/t"),
            ("a/b/t.v2", "default", "/a/b/t.v2"),
            ("t", "default", "/default/t"),
            ("t", "/agents", "/agents/t"),
        ] {
            let argument = TopicArg { topic: topic.into(), namespace: namespace.into() };
            assert_eq!(argument.name().expect(topic).as_str(), whole);
        }
        let argument = TopicArg { topic: "a//c".into(), namespace: "default".into() };
        assert!(argument.name().is_err());
    }
}
