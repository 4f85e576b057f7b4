//! Outgoing messages and the ids that the broker assigns to them.

use crate::trace_context;
use bytes::Bytes;
use danube_core::WallMs;
use danube_core::input::attribute_value;
use danube_core::task::attribute;
use danube_core::task::partition_key;
use danube_wire::stream;
use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Returns the key that selects a message's partition. Of equal attribute names, the last counts.
pub(crate) fn key_of<'a>(
    routing_key: Option<&'a str>,
    attributes: &'a [(String, String)],
) -> Option<&'a str> {
    partition_key(routing_key, |wanted| {
        attributes.iter().rfind(|(name, _)| name == wanted).map(|(_, value)| value.as_str())
    })
}

/// A message to publish: a payload with optional attributes, routing key and publish time.
///
/// ```
/// use danube_sdk::NewMessage;
///
/// let message = NewMessage::new("paid").attribute("source", "till-4").key("customer-17");
/// assert_eq!(message.payload(), b"paid");
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NewMessage {
    payload: Bytes,
    attributes: Vec<(String, String)>,
    key: Option<String>,
    publish_time_ms: Option<u64>,
    schema: Option<(u64, u32)>,
}

/// Converts a task attribute from a typed form, such as the rate `10/min`, to its stored form.
fn stored_attribute(name: String, mut value: String) -> (String, String) {
    if name.starts_with(attribute::PREFIX) {
        value = attribute_value(&name, &value, Some(WallMs(now_ms())));
    }
    (name, value)
}

impl NewMessage {
    /// Creates a message with the given payload and no metadata.
    ///
    /// ```
    /// let message = danube_sdk::NewMessage::new(vec![1, 2, 3]);
    /// ```
    pub fn new(payload: impl Into<Bytes>) -> NewMessage {
        NewMessage { payload: payload.into(), ..NewMessage::default() }
    }

    /// Adds an application-defined attribute. If a name is added twice, the last value wins.
    ///
    /// ```
    /// let message = danube_sdk::NewMessage::new("paid").attribute("source", "till-4");
    /// ```
    #[must_use]
    pub fn attribute(mut self, name: impl Into<String>, value: impl Into<String>) -> NewMessage {
        self.attributes.push(stored_attribute(name.into(), value.into()));
        self
    }

    pub(crate) fn without_attribute(mut self, name: &str) -> NewMessage {
        self.attributes.retain(|(other, _)| other != name);
        self
    }

    /// Adds several application-defined attributes.
    ///
    /// ```
    /// use std::collections::HashMap;
    ///
    /// let pairs = HashMap::from([("source".to_owned(), "till-4".to_owned())]);
    /// let message = danube_sdk::NewMessage::new("paid").attributes(pairs);
    /// ```
    #[must_use]
    pub fn attributes(mut self, pairs: impl IntoIterator<Item = (String, String)>) -> NewMessage {
        self.attributes
            .extend(pairs.into_iter().map(|(name, value)| stored_attribute(name, value)));
        self
    }

    /// Sets the routing key. Messages with the same key go to the same partition and, in a
    /// key-shared subscription, to the same consumer in order.
    ///
    /// ```
    /// let message = danube_sdk::NewMessage::new("paid").key("customer-17");
    /// ```
    #[must_use]
    pub fn key(mut self, key: impl Into<String>) -> NewMessage {
        self.key = Some(key.into());
        self
    }

    /// Sets the publish time, in milliseconds since the Unix epoch. The default is the time of the
    /// publish call.
    ///
    /// ```
    /// let message = danube_sdk::NewMessage::new("paid").publish_time_ms(1_700_000_000_000);
    /// ```
    #[must_use]
    pub fn publish_time_ms(mut self, at_ms: u64) -> NewMessage {
        self.publish_time_ms = Some(at_ms);
        self
    }

    /// Returns the payload.
    ///
    /// ```
    /// assert_eq!(danube_sdk::NewMessage::new("paid").payload(), b"paid");
    /// ```
    pub fn payload(&self) -> &[u8] {
        &self.payload
    }

    /// Adds the current trace context to the attributes, unless the message already has one.
    pub(crate) fn join_current_trace(&mut self) {
        trace_context::inject(&mut self.attributes);
    }

    /// Records the id and version of the schema that the payload was encoded with.
    pub(crate) fn with_schema(mut self, id: u64, version: u32) -> NewMessage {
        self.schema = Some((id, version));
        self
    }

    /// Returns whether a typed producer has already encoded the payload with a schema, so that it
    /// needs no further validation.
    pub(crate) fn is_encoded(&self) -> bool {
        self.schema.is_some()
    }

    /// Returns the payload, the routing key and the attributes.
    pub(crate) fn into_parts(self) -> (Bytes, Option<String>, Vec<(String, String)>) {
        (self.payload, self.key, self.attributes)
    }

    pub(crate) fn attributes_mut(&mut self) -> &mut Vec<(String, String)> {
        &mut self.attributes
    }

    pub(crate) fn key_ref(&self) -> Option<&str> {
        self.key.as_deref()
    }

    /// Returns the key that selects the message's partition.
    pub(crate) fn partition_key(&self) -> Option<&str> {
        key_of(self.key_ref(), &self.attributes)
    }

    /// Returns the wire form of the message. The publish time defaults to now.
    pub(crate) fn to_wire(&self) -> stream::Message<'_> {
        self.to_wire_at(self.publish_time_ms.unwrap_or_else(now_ms))
    }

    /// Returns the wire form of the message. The publish time defaults to `now_ms`.
    pub(crate) fn to_wire_at(&self, now_ms: u64) -> stream::Message<'_> {
        stream::Message {
            payload: &self.payload,
            publish_time: WallMs(self.publish_time_ms.unwrap_or(now_ms)),
            attributes: &self.attributes,
            schema: self.schema,
            routing_key: self.key.as_deref(),
        }
    }
}

/// Application-defined message attributes, as accepted by
/// [`Producer::send`](crate::Producer::send).
pub type Attributes = HashMap<String, String>;

/// Returns the milliseconds since the Unix epoch, or 0 if the system clock is before the epoch.
pub(crate) fn now_ms() -> u64 {
    millis(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The topic partition, producer id and broker URL that all message ids from one producer on one
/// partition share.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct PublishOrigin {
    pub(crate) topic: Arc<str>,
    pub(crate) producer_id: u64,
    pub(crate) broker_url: String,
}

/// Identifies a published message.
///
/// The topic and offset identify the message permanently. Consumers see the same pair.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MessageId {
    pub(crate) origin: Arc<PublishOrigin>,
    pub(crate) offset: u64,
}

impl MessageId {
    /// Returns the topic partition that stores the message.
    ///
    /// ```
    /// # fn example(id: danube_sdk::MessageId) {
    /// println!("stored in {}", id.topic());
    /// # }
    /// ```
    pub fn topic(&self) -> &str {
        &self.origin.topic
    }

    /// Returns the message's zero-based offset within its partition. A non-reliable topic stores no
    /// messages, so there the offset is only a counter and cannot be read from.
    ///
    /// ```
    /// # fn example(id: danube_sdk::MessageId) {
    /// println!("stored at {}", id.offset());
    /// # }
    /// ```
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the id that the broker assigned to the producer on this partition.
    ///
    /// ```
    /// # fn example(id: danube_sdk::MessageId) {
    /// println!("published by {}", id.producer_id());
    /// # }
    /// ```
    pub fn producer_id(&self) -> u64 {
        self.origin.producer_id
    }

    /// Returns the URL of the broker that accepted the message.
    ///
    /// ```
    /// # fn example(id: danube_sdk::MessageId) {
    /// println!("taken by {}", id.broker_url());
    /// # }
    /// ```
    pub fn broker_url(&self) -> &str {
        &self.origin.broker_url
    }
}

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.origin.topic, self.offset)
    }
}
