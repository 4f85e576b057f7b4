//! What a workflow's children and all deferred tasks get from their parent. See
//! `docs/formats/idempotency-key.md`.
//!
//! The inherited values are stored in the step log entry that creates those tasks, because the
//! parent's message may be deleted before they are published.

use super::{StoredStep, tag};
use crate::proto::stream::Message;
use crate::proto::task::StepEntry;
use crate::record::Record;
use crate::record::header::{ORIGINAL_IDEMPOTENCY_KEY, REPLAY_COUNT, REPLAYED_AS};
use crate::record::idempotency::hash_fields;
use crate::retry_options::RetryOptions;
use danube_core::Offset;
use danube_core::task::attribute::{FAIRNESS_KEY, PRIORITY};
use std::collections::BTreeMap;

/// What the child tasks of one step log entry inherit. An empty field passes nothing on.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Inherited {
    /// The base key from which each child task's idempotency key is derived.
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "2")]
    priority: String,
    #[prost(string, tag = "3")]
    fairness_key: String,
}

impl Inherited {
    /// Gives the child with this `number` its idempotency key, and the parent's priority and
    /// fairness key unless it has its own.
    pub fn add_to(&self, number: usize, child: &mut Message) {
        let attributes = &mut child.attributes;
        let key = derive_key(&[self.key.as_bytes(), number.to_string().as_bytes()]);
        attributes.insert(ORIGINAL_IDEMPOTENCY_KEY.to_owned(), key);
        if !self.priority.is_empty() {
            attributes.entry(PRIORITY.to_owned()).or_insert_with(|| self.priority.clone());
        }
        if !self.fairness_key.is_empty() && child.routing_key.is_none() {
            attributes.entry(FAIRNESS_KEY.to_owned()).or_insert_with(|| self.fairness_key.clone());
        }
    }
}

/// The properties of a task that determine what its children inherit.
pub struct Parent {
    own: Inherited,
    /// A value that differs between a dead-lettered task and each of its retries.
    run: String,
    /// The salt for each step's idempotency key, by step name: the value of its last entry tagged
    /// `key`.
    salts: BTreeMap<String, Vec<u8>>,
}

impl Parent {
    pub fn new(key: String, task: Offset, message: &Record) -> Parent {
        let priority = message.attribute(PRIORITY).unwrap_or_default().to_owned();
        let fairness_key = message.fairness_key().to_owned();
        let count = message.attribute(REPLAY_COUNT).unwrap_or_default();
        let failed = message.attribute(REPLAYED_AS).unwrap_or_default();
        let repeat = RetryOptions::of(message).is_repeat.then(|| task.to_string());
        Parent {
            own: Inherited { key, priority, fairness_key },
            run: format!("{count} {failed} {}", repeat.unwrap_or_default()),
            salts: BTreeMap::new(),
        }
    }

    /// Processes the next entry of the parent's step log, and keeps any salt for idempotency keys
    /// in it.
    pub fn note(&mut self, entry: &StepEntry) {
        if tag::of(entry) == tag::KEY {
            self.salts.insert(entry.name.clone(), entry.value.clone());
        }
    }

    /// Returns what the children of `step` inherit.
    pub fn pass_on(&self, step: &StoredStep) -> Inherited {
        let entry = &step.entry;
        // A deferred task's idempotency key must differ between the parent's retries and between
        // payloads, so that one such task is not taken for a duplicate of another.
        let run = step.deferral().map(|terms| [self.run.as_bytes(), &terms.digest.0].concat());
        // Step names are unique only in a workflow, so other tasks add the step's index to the key.
        let index = if entry.is_workflow { String::new() } else { entry.index.to_string() };
        let key = derive_key(&[
            self.own.key.as_bytes(),
            entry.tag.as_bytes(),
            entry.name.as_bytes(),
            self.salts.get(&entry.name).map_or(&[], Vec::as_slice),
            &run.unwrap_or_default(),
            index.as_bytes(),
        ]);
        if entry.is_workflow {
            Inherited { key, ..self.own.clone() }
        } else {
            Inherited { key, ..Inherited::default() }
        }
    }
}

fn derive_key(fields: &[&[u8]]) -> String {
    format!("{:032x}", u128::from_be_bytes(hash_fields(fields)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::danube::StreamMessage;
    use crate::record::encode_trusted;
    use danube_core::ProducerId;

    fn parent(attribute: (&str, &str)) -> Parent {
        let message = StreamMessage {
            attributes: [(attribute.0.to_owned(), attribute.1.to_owned())].into(),
            routing_key: Some("acme".to_owned()),
            ..StreamMessage::default()
        };
        let record = Record::parse(encode_trusted(ProducerId(1), &message)).unwrap();
        Parent::new("k".to_owned(), Offset(0), &record)
    }

    fn entry(tag: &str, name: &str) -> StepEntry {
        StepEntry { tag: tag.into(), name: name.into(), is_workflow: true, ..StepEntry::default() }
    }

    fn key(parent: &Parent, entry: &StepEntry) -> String {
        let mut child = Message::default();
        let step =
            StoredStep { messages: vec![bytes::Bytes::new()], ..StoredStep::of(entry.clone()) };
        parent.pass_on(&step).add_to(0, &mut child);
        child.attributes[ORIGINAL_IDEMPOTENCY_KEY].clone()
    }

    #[test]
    fn a_retry_keeps_the_keys_of_children_and_renews_those_of_deferred_tasks() {
        let first = parent((PRIORITY, "urgent"));
        let retry = parent((REPLAY_COUNT, "1"));
        let spawn = entry("spawn", "pay");
        assert_eq!(key(&first, &spawn), "6e71a5ecf93bf7fc0a2a3240cb14e692");
        assert_eq!(key(&first, &spawn), key(&retry, &StepEntry { index: 5, ..spawn.clone() }));
        let deferred = StepEntry { on: vec!["failed".to_owned()], ..entry("defer", "pay") };
        assert_ne!(key(&first, &deferred), key(&first, &spawn));
        assert_ne!(key(&first, &deferred), key(&retry, &deferred));
    }

    #[test]
    fn a_salt_renews_the_keys_of_one_spawn() {
        let plain = parent((PRIORITY, "urgent"));
        let mut salted = parent((PRIORITY, "urgent"));
        salted.note(&StepEntry {
            kind: "step".into(),
            value: b"salt".to_vec(),
            ..entry(tag::KEY, "pay")
        });
        for (name, is_new) in [("pay", true), ("pay#2", false)] {
            let spawn = entry("spawn", name);
            assert_eq!(key(&plain, &spawn) != key(&salted, &spawn), is_new, "{name}");
        }
    }

    #[test]
    fn a_child_keeps_the_priority_and_the_key_that_it_names() {
        let inherited =
            parent((PRIORITY, "urgent")).pass_on(&StoredStep::of(entry("spawn", "pay")));
        let mut child = Message::default();
        inherited.add_to(0, &mut child);
        assert_eq!(child.attributes[PRIORITY], "urgent");
        assert_eq!(child.attributes[FAIRNESS_KEY], "acme");
        assert_eq!(child.routing_key, None);

        let mut child = Message {
            attributes: [(PRIORITY.to_owned(), "bulk".to_owned())].into(),
            routing_key: Some("other".to_owned()),
            ..Message::default()
        };
        inherited.add_to(0, &mut child);
        assert_eq!(child.attributes[PRIORITY], "bulk");
        assert_eq!(child.attributes.get(FAIRNESS_KEY), None);
    }
}
