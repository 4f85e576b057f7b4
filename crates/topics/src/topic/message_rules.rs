//! Decides whether a topic accepts a message: by the topic's role, the size limits, the schema and
//! the task attributes. Every way to publish ends in [`MessageRules::admit`].

use super::{TopicHandle, durations};
use bytes::Bytes;
use danube_broker_registry::{TaggedPayload, ValidatorSnapshot};
use danube_catalog::SYSTEM_NAMESPACE;
use danube_catalog::settings::Limit;
use danube_core::ids::partition_of;
use danube_core::task::attribute::DEDUP_KEY;
use danube_core::task::check_routed_by_dedup_key;
use danube_core::{Fault, Reason};
use danube_wire::limit::{check_encoded_fields, check_message_len, too_long};
use danube_wire::proto::danube::StreamMessage;
use danube_wire::record::Record;
use danube_wire::record::header::SQS_FIFO;
use danube_wire::record::native::{self, ValidatedMessage};
use std::ops::Range;

/// A message that is about to be stored.
#[derive(Clone, Copy)]
pub enum Candidate<'a> {
    Decoded(&'a StreamMessage),
    /// A message of the native protocol, which stays encoded at `range` of `bytes`.
    Encoded {
        bytes: &'a Bytes,
        range: &'a Range<usize>,
        parsed: &'a ValidatedMessage,
    },
    /// A replayed dead letter with a new payload. Only that payload is checked, because the broker
    /// has added to the attributes since they were admitted.
    EditedCopy(&'a Record),
    /// A task that was deferred until its parent's end. Its size, schema and keys were checked
    /// when it was deferred, while the parent could still handle a refusal.
    Deferred(&'a StreamMessage),
}

/// The rules of one topic at one moment, which are looked up once for a batch.
pub struct MessageRules<'a> {
    topic: &'a TopicHandle,
    len_max: u32,
    dedups_across_partitions: bool,
    /// The number of partitions among which a deduplication key must select this one, or 0.
    partition_count: usize,
    schema: ValidatorSnapshot<'a>,
    /// Fails if only the broker writes to the topic.
    is_publishable: Result<(), Fault>,
}

impl TopicHandle {
    pub fn message_rules(&self) -> MessageRules<'_> {
        let settings = self.identity().settings.load();
        MessageRules {
            topic: self,
            len_max: settings.limit(Limit::MaxMessageSize).value,
            dedups_across_partitions: settings.dedups_across_partitions,
            partition_count: settings.partition_count as usize,
            schema: self.schema_validator().snapshot(),
            is_publishable: self.check_publishable(),
        }
    }

    /// Checks that a producer which divides its messages among `count` partitions sends each key
    /// where the other producers do. Only a reliable topic has an order to keep.
    ///
    /// # Errors
    /// `Retry` if the topic has more partitions.
    pub fn check_partition_count(&self, count: u32) -> Result<(), Fault> {
        if self.0.log.is_none() || self.identity().settings.load().partition_count <= count {
            return Ok(());
        }
        // Compare with what a lookup returns, so that the producer can always follow.
        let base = self.identity().name.base();
        let current = self.0.deps.catalog.view().partitions(&base).len();
        if current <= count as usize {
            return Ok(());
        }
        let why = format!("topic `{base}` now has {current} partitions, not {count}; look them up");
        Err(Fault::retry(why).because(Reason::PartitionsAdded))
    }

    fn check_publishable(&self) -> Result<(), Fault> {
        let name = &self.identity().name;
        // Consult the catalog only for system topics, so that ordinary publishes do not contend on
        // its lock.
        if !name.is_in(SYSTEM_NAMESPACE) {
            return Ok(());
        }
        self.0.deps.catalog.view().check_publishable(name)
    }
}

impl MessageRules<'_> {
    /// Admits a message whose deduplication key selects another partition. That is for messages
    /// that a broker has already accepted, and whose partition is given.
    pub fn allow_any_partition(&mut self) {
        self.partition_count = 0;
    }

    /// Checks that the topic may store `message`.
    ///
    /// # Errors
    /// The first rule that the message breaks.
    #[inline]
    pub fn admit(&self, message: Candidate<'_>) -> Result<(), Fault> {
        self.is_publishable.clone()?;
        let name = &self.topic.identity().name;
        match message {
            Candidate::Decoded(message) => {
                check_message_len(name, message, self.len_max)?;
                self.check_schema(message.schema_id, message.schema_version, &message.payload)?;
                self.check_keys(message.routing_key.as_deref(), |name| {
                    message.attributes.get(name).map(String::as_str)
                })?;
                let attributes = message.attributes.iter();
                self.topic.admit_task(attributes.map(|(name, value)| (&**name, &**value)))
            }
            Candidate::Encoded { bytes, range, parsed } => {
                check_encoded_fields(name, bytes, range.clone(), parsed)?;
                let payload = &bytes[parsed.payload.clone()];
                self.check_schema(parsed.schema_id, parsed.schema_version, payload)?;
                if parsed.is_task
                    && let Ok(record) = Record::parse_body(bytes.slice(range.clone()))
                {
                    self.check_keys(record.routing_key(), |name| record.attribute(name))?;
                    self.topic.admit_task(record.entries())?;
                }
                Ok(())
            }
            Candidate::Deferred(message) => {
                let attributes = message.attributes.iter();
                self.topic.admit_task(attributes.map(|(name, value)| (&**name, &**value)))
            }
            Candidate::EditedCopy(record) => {
                let payload = record.payload();
                self.check_schema(record.schema_id(), record.schema_version(), &payload)?;
                if self.len_max > 0 && payload.len() > self.len_max as usize {
                    return Err(Fault::invalid(format!(
                        "its payload has {} bytes; topic `{name}` accepts at most {}",
                        payload.len(),
                        self.len_max
                    )));
                }
                Ok(())
            }
        }
    }

    /// Parses the message at `range` of `bytes`, unless it is too large, and admits it. If the
    /// message has durations, `resolved` becomes the message to store in its place, to which the
    /// result then refers.
    ///
    /// # Errors
    /// As [`admit`](Self::admit), or `Invalid` if the message is malformed.
    #[inline]
    pub fn parse_and_admit(
        &self,
        bytes: &Bytes,
        range: Range<usize>,
        resolved: &mut Option<Bytes>,
    ) -> Result<ValidatedMessage, Fault> {
        let name = &self.topic.identity().name;
        if range.len() > self.len_max as usize {
            return Err(too_long(name, range.len(), self.len_max));
        }
        let parse = |bytes: &Bytes, range: Range<usize>| {
            native::check(bytes, range).map_err(|error| {
                Fault::invalid(format!("topic `{name}`: {error}; encode the message again"))
            })
        };
        let mut parsed = parse(bytes, range.clone())?;
        let (bytes, range) = if parsed.has_durations {
            let bytes = &*resolved.insert(durations::resolve_encoded(bytes.slice(range))?);
            parsed = parse(bytes, 0..bytes.len())?;
            (bytes, 0..bytes.len())
        } else {
            (bytes, range)
        };
        self.admit(Candidate::Encoded { bytes, range: &range, parsed: &parsed })?;
        Ok(parsed)
    }

    fn check_keys<'m>(
        &self,
        routing_key: Option<&str>,
        attribute: impl Fn(&str) -> Option<&'m str>,
    ) -> Result<(), Fault> {
        if !self.dedups_across_partitions {
            return Ok(());
        }
        // An SQS FIFO queue has its own scope, which is part of its deduplication keys.
        let dedup_key = attribute(DEDUP_KEY).filter(|_| attribute(SQS_FIFO).is_none());
        let Some(dedup_key) = dedup_key else { return Ok(()) };
        let name = &self.topic.identity().name;
        check_routed_by_dedup_key(name, routing_key, Some(dedup_key))?;
        let count = self.partition_count;
        let is_selected = |(_, index): (_, u32)| partition_of(dedup_key, count) == index as usize;
        if count == 0 || name.partition().is_none_or(is_selected) {
            return Ok(());
        }
        self.topic.0.deps.catalog.view().check_dedup_partition(name, dedup_key)
    }

    fn check_schema(
        &self,
        schema_id: Option<u64>,
        schema_version: Option<u32>,
        payload: &[u8],
    ) -> Result<(), Fault> {
        let tagged = TaggedPayload { schema_id, schema_version, payload };
        self.schema.check(&self.topic.0.deps.schemas, tagged)
    }
}
