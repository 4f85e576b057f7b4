//! Stores a queue's tags and attributes as the labels of its topic.
//!
//! A queue's tag is stored as the topic label of the same name. A queue attribute is stored as the
//! label `sqs.NAME`, and a long one continues in `sqs.NAME.1`, `sqs.NAME.2` and so on.

use super::error::{SqsError, invalid};
use super::params::TextMap;
use danube_catalog::{LABELS_MAX, TOPIC_LABEL_LEN_MAX};

const PREFIX: &str = "sqs.";
/// The stored attribute with the ARN of a `RedrivePolicy` as it was given. Tools such as Terraform
/// wait until they read the same ARN back.
pub(super) const REDRIVE_ARN: &str = "RedriveTargetArn";

fn key(name: &str, index: usize) -> String {
    if index == 0 { [PREFIX, name].concat() } else { format!("{PREFIX}{name}.{index}") }
}

pub(super) fn attribute(labels: &TextMap, name: &str) -> Option<String> {
    let parts = (0..LABELS_MAX).map_while(|index| labels.get(&key(name, index)));
    Some(parts.map(String::as_str).collect::<String>()).filter(|value| !value.is_empty())
}

pub(super) fn is_tag(key: &str) -> bool {
    !key.starts_with(PREFIX)
}

#[derive(Debug, Default)]
pub(super) struct LabelChange {
    pub set: TextMap,
    pub remove: Vec<String>,
}

impl LabelChange {
    /// Records the label changes that set the queue attribute `name` to `value`, given the topic's
    /// `current` labels. A long value is split over several labels, and an empty value removes the
    /// attribute.
    pub(super) fn set_attribute(&mut self, current: &TextMap, name: &str, mut value: &str) {
        // Allow one label more than a topic may have, so that `check` refuses an oversized value,
        // which would otherwise be truncated.
        for key in (0..=LABELS_MAX).map(|index| key(name, index)) {
            let (part, rest) = value.split_at(value.floor_char_boundary(TOPIC_LABEL_LEN_MAX));
            value = rest;
            if !part.is_empty() {
                self.set.insert(key, part.to_owned());
            } else if current.contains_key(&key) {
                self.remove.push(key);
            }
        }
    }

    pub(super) fn of_tags(tags: TextMap) -> Result<LabelChange, SqsError> {
        for (key, value) in &tags {
            if key.is_empty() || !is_tag(key) {
                return Err(invalid(format!(
                    "a tag's key must not be empty or begin with `{PREFIX}`"
                )));
            }
            if key.len().max(value.len()) > TOPIC_LABEL_LEN_MAX {
                return Err(invalid(format!(
                    "the key and the value of tag `{key}` may have {TOPIC_LABEL_LEN_MAX} bytes each"
                )));
            }
        }
        Ok(LabelChange { set: tags, remove: Vec::new() })
    }

    /// Returns the topic settings to clear: `labels.KEY` for each removed label.
    pub(super) fn cleared_settings(&self) -> Vec<String> {
        self.remove.iter().map(|key| format!("labels.{key}")).collect()
    }

    /// Checks that the topic stays within its label limit, dropping the optional [`REDRIVE_ARN`]
    /// label if necessary. Earlier releases did not store that label, so an application may already
    /// use all labels.
    pub(super) fn fit(&mut self, current: &TextMap) -> Result<(), SqsError> {
        if self.check(current).is_ok() {
            return Ok(());
        }
        let prefix = key(REDRIVE_ARN, 0);
        self.set.retain(|label, _| !label.starts_with(&prefix));
        self.remove.retain(|label| !label.starts_with(&prefix));
        self.set_attribute(current, REDRIVE_ARN, "");
        self.check(current)
    }

    /// Checks that the topic stays within its maximum number of labels after this change. Call this
    /// before any catalog change, so that an SQS action that makes several does not fail halfway.
    pub(super) fn check(&self, current: &TextMap) -> Result<(), SqsError> {
        let kept =
            current.keys().filter(|key| !self.set.contains_key(*key) && !self.remove.contains(key));
        if kept.count() + self.set.len() > LABELS_MAX {
            return Err(invalid(format!(
                "a queue's tags and attributes must fit into {LABELS_MAX} labels of \
                 {TOPIC_LABEL_LEN_MAX} bytes; remove tags or shorten its policies"
            )));
        }
        Ok(())
    }
}
