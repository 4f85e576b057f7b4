//! Maps each MQTT message to a broker topic, and derives the attributes that it is stored with.

use crate::codec::is_topic_filter;
use crate::packet::Publish;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use danube_catalog::{SYSTEM_NAMESPACE, is_companion_topic};
use danube_core::{Fault, SubjectName, TopicName, ValidationPolicy};
use danube_wire::proto::stream::Message;
use danube_wire::record::header;
use std::collections::BTreeMap;

/// A rule that maps an MQTT topic filter to a broker topic: one entry of the setting
/// `mqtt.topic_mappings`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicMapping {
    /// The MQTT topic filter, split into levels at each `/`. Empty if every topic matches.
    levels: Vec<String>,
    topic: TopicName,
    attributes: Vec<(String, AttributeValue)>,
    schema: Option<(SubjectName, ValidationPolicy)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum AttributeValue {
    Constant(String),
    /// The attribute's value is taken from the message's MQTT topic: the level at this index.
    Level(usize),
}

impl TopicMapping {
    /// Maps the MQTT topics that match the filter `pattern` to `topic`.
    ///
    /// # Errors
    /// `Invalid` if the filter is malformed or clients cannot publish to the topic.
    pub fn new(pattern: &str, topic: TopicName) -> Result<TopicMapping, Fault> {
        if !is_topic_filter(pattern) {
            return Err(Fault::invalid(format!(
                "mqtt_pattern `{pattern}` is not a topic filter: `+` must be a whole level, and \
                 `#` the whole last level"
            )));
        }
        let levels = pattern.split('/').map(str::to_owned).collect();
        Ok(TopicMapping { levels, ..TopicMapping::catch_all(topic)? })
    }

    /// Maps every MQTT topic to `topic`. The filter `#` would leave out those that begin with `$`.
    pub(crate) fn catch_all(topic: TopicName) -> Result<TopicMapping, Fault> {
        if topic.namespace().as_str() == SYSTEM_NAMESPACE
            || is_companion_topic(&topic)
            || topic.is_dead_letter()
            || topic.partition().is_some()
        {
            return Err(Fault::invalid(format!(
                "danube_topic `{topic}` is a partition, or a system, history or dead-letter topic; \
                 choose another name"
            )));
        }
        topic.dead_letter()?;
        Ok(TopicMapping { levels: Vec::new(), topic, attributes: Vec::new(), schema: None })
    }

    /// Adds an attribute to set on each mapped message (an entry of `extract_attributes`). The
    /// value `$N` stands for the MQTT topic level that the filter's Nth `+` matches. A value that
    /// does not begin with `$` is a constant.
    ///
    /// # Errors
    /// `Invalid` if the name is reserved or the filter has no such `+`.
    pub fn with_attribute(mut self, name: &str, value: &str) -> Result<TopicMapping, Fault> {
        if matches!(name, "" | "edge.node_id")
            || name.starts_with("mqtt.")
            || header::is_reserved(name)
        {
            return Err(Fault::invalid(format!(
                "extract_attributes: the name `{name}` is empty or reserved"
            )));
        }
        let value = match value.strip_prefix('$') {
            None => AttributeValue::Constant(value.to_owned()),
            Some(number) => AttributeValue::Level(self.wildcard(number).ok_or_else(|| {
                Fault::invalid(format!(
                    "extract_attributes: `{value}` names no `+` of the pattern `{}`; the first is \
                     `$1`",
                    self.levels.join("/")
                ))
            })?),
        };
        self.attributes.push((name.to_owned(), value));
        Ok(self)
    }

    /// Sets the schema subject and the validation policy for the messages that match this mapping.
    #[must_use]
    pub fn with_schema(self, subject: SubjectName, policy: ValidationPolicy) -> TopicMapping {
        TopicMapping { schema: Some((subject, policy)), ..self }
    }

    pub fn topic(&self) -> &TopicName {
        &self.topic
    }

    pub fn schema(&self) -> Option<(&SubjectName, ValidationPolicy)> {
        self.schema.as_ref().map(|(subject, policy)| (subject, *policy))
    }

    /// Returns the index of the filter level that holds the Nth `+`, where `number` is N, counted
    /// from 1.
    fn wildcard(&self, number: &str) -> Option<usize> {
        let earlier = number.parse::<usize>().ok()?.checked_sub(1)?;
        (0..self.levels.len()).filter(|index| self.levels[*index] == "+").nth(earlier)
    }

    /// Returns whether the MQTT topic matches this mapping's filter. As MQTT specifies, a leading
    /// wildcard does not match a topic that begins with `$`.
    pub(crate) fn matches(&self, topic: &str) -> bool {
        let mut given = topic.split('/');
        for (index, level) in self.levels.iter().enumerate() {
            match (level.as_str(), given.next()) {
                ("+" | "#", _) if index == 0 && topic.starts_with('$') => return false,
                ("#", _) => return true,
                (level, Some(given)) if level == "+" || level == given => {}
                _ => return false,
            }
        }
        self.levels.is_empty() || given.next().is_none()
    }

    /// Returns a cheap upper bound on the stored size of a publish, in bytes, without its client
    /// id.
    pub(crate) fn len_bound(&self, publish: &Publish) -> usize {
        const FRAMING: usize = 16;
        let extracted = self.attributes.iter().map(|(name, value)| match value {
            AttributeValue::Constant(text) => FRAMING + name.len() + text.len(),
            AttributeValue::Level(_) => FRAMING + name.len() + publish.topic.len(),
        });
        // Doubled, because correlation data grows when it is stored as base64.
        2 * publish.memory() + extracted.sum::<usize>()
    }

    /// Converts a publish whose topic matches this mapping into a broker message with its
    /// attributes.
    pub(crate) fn message(&self, publish: &Publish, client_id: &str, node_id: &str) -> Message {
        let Publish { topic, payload, retain, is_will, properties, defect: _ } = publish;
        let mut attributes = BTreeMap::new();
        let mut set = |name: &str, value: Option<String>| {
            attributes.extend(value.map(|value| (name.to_owned(), value)));
        };
        set("edge.node_id", Some(node_id.to_owned()));
        set("mqtt.client_id", Some(client_id.to_owned()));
        set("mqtt.topic", Some(topic.clone()));
        set("mqtt.retain", retain.then(|| "true".to_owned()));
        set("mqtt.will", is_will.then(|| "true".to_owned()));
        for (name, value) in &self.attributes {
            let value = match value {
                AttributeValue::Constant(text) => Some(text.as_str()),
                AttributeValue::Level(index) => topic.split('/').nth(*index),
            };
            set(name, value.map(str::to_owned));
        }
        if let Some(properties) = properties {
            set("mqtt.content_type", properties.content_type.clone());
            set("mqtt.response_topic", properties.response_topic.clone());
            set(
                "mqtt.correlation_data",
                properties.correlation_data.as_ref().map(|data| STANDARD.encode(data)),
            );
            for (name, value) in &properties.user {
                set(&format!("mqtt.user.{name}"), Some(value.clone()));
            }
        }
        Message {
            payload: payload.clone(),
            attributes,
            routing_key: Some(topic.clone()),
            ..Message::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mapping(pattern: &str) -> Result<TopicMapping, Fault> {
        TopicMapping::new(pattern, TopicName::parse("/plant/readings")?)
    }

    #[test]
    fn filters_match_as_in_the_specification() {
        for (pattern, topic, matches) in [
            ("sport/#", "sport", true),
            ("sport/#", "sport/tennis/player1", true),
            ("sport/+", "sport", false),
            ("sport/+", "sport/", true),
            ("sport/+", "sport/tennis/player1", false),
            ("+/+", "/finance", true),
            ("+", "/finance", false),
            ("#", "$SYS/load", false),
            ("+/load", "$SYS/load", false),
            ("$SYS/#", "$SYS/load", true),
            ("Sport", "sport", false),
        ] {
            assert_eq!(mapping(pattern).unwrap().matches(topic), matches, "{pattern} {topic}");
        }
    }

    #[test]
    fn malformed_mappings_are_refused() {
        for pattern in ["", "a#", "#/a", "a/b+", "a\0"] {
            assert!(mapping(pattern).is_err(), "{pattern}");
        }
        for (name, value) in
            [("a", "$0"), ("a", "$2"), ("a", "$x"), ("", "$1"), ("mqtt.will", "$1")]
        {
            assert!(
                mapping("a/+/#").unwrap().with_attribute(name, value).is_err(),
                "{name} {value}"
            );
        }
        for topic in ["/system/a", "/plant/a-dlq", "/plant/a-part-0"] {
            assert!(TopicMapping::new("#", TopicName::parse(topic).unwrap()).is_err(), "{topic}");
        }
    }
}
