//! The public type of a received message.

use super::ranges::Range;
use super::stream_consumer::DeliveryQueue;
use crate::trace_context;
use bytes::Bytes;
use danube_core::task::attribute;
use danube_wire::record::Record;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A received message. The broker reserves it for this consumer until it is acked or nacked, or
/// until its lease (ack deadline) expires.
///
/// Fields are decoded lazily, on access.
///
/// ```no_run
/// # async fn example(consumer: danube_sdk::Consumer) -> Result<(), danube_sdk::Error> {
/// let message = consumer.next().await?;
/// println!("{} bytes at {}", message.payload().len(), message.offset());
/// consumer.ack(&message).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Message {
    pub(crate) queue: Arc<DeliveryQueue>,
    pub(crate) epoch: u32,
    pub(crate) is_leased: bool,
    pub(crate) offset: u64,
    pub(crate) attempt: u32,
    pub(crate) record: Record,
}

impl Message {
    /// Returns the payload without copying it.
    ///
    /// ```no_run
    /// # fn example(message: danube_sdk::Message) {
    /// println!("{}", String::from_utf8_lossy(&message.payload()));
    /// # }
    /// ```
    pub fn payload(&self) -> Bytes {
        self.record.payload()
    }

    /// Returns the value of the attribute `name`, if it is set.
    ///
    /// ```no_run
    /// # fn example(message: danube_sdk::Message) {
    /// println!("from {}", message.attribute("source").unwrap_or("unknown"));
    /// # }
    /// ```
    pub fn attribute(&self, name: &str) -> Option<&str> {
        self.record.attribute(name)
    }

    /// Returns a copy of all attributes.
    ///
    /// ```no_run
    /// # fn example(message: danube_sdk::Message) {
    /// for (name, value) in message.attributes() {
    ///     println!("{name}: {value}");
    /// }
    /// # }
    /// ```
    pub fn attributes(&self) -> BTreeMap<String, String> {
        self.record.attributes()
    }

    /// Returns the routing key, if the producer set one.
    ///
    /// ```no_run
    /// # fn example(message: danube_sdk::Message) {
    /// println!("about {:?}", message.key());
    /// # }
    /// ```
    pub fn key(&self) -> Option<&str> {
        self.record.routing_key()
    }

    /// Returns the topic partition that the message came from.
    ///
    /// ```no_run
    /// # fn example(message: danube_sdk::Message) {
    /// println!("{}@{}", message.topic(), message.offset());
    /// # }
    /// ```
    pub fn topic(&self) -> &str {
        self.queue.topic()
    }

    /// Returns the zero-based offset within the partition.
    ///
    /// ```no_run
    /// # fn example(message: danube_sdk::Message) {
    /// println!("{}@{}", message.topic(), message.offset());
    /// # }
    /// ```
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the delivery attempt number, starting at 1.
    ///
    /// ```no_run
    /// # fn example(message: danube_sdk::Message) {
    /// if message.attempt() > 1 {
    ///     println!("redelivered");
    /// }
    /// # }
    /// ```
    pub fn attempt(&self) -> u32 {
        self.attempt
    }

    /// Returns the publish time set by the producer, in milliseconds since the Unix epoch.
    ///
    /// ```no_run
    /// # fn example(message: danube_sdk::Message) {
    /// println!("published at {} ms", message.publish_time_ms());
    /// # }
    /// ```
    pub fn publish_time_ms(&self) -> u64 {
        self.record.publish_time().0
    }

    /// Returns the name of the producer.
    ///
    /// ```no_run
    /// # fn example(message: danube_sdk::Message) {
    /// println!("published by {}", message.producer_name());
    /// # }
    /// ```
    pub fn producer_name(&self) -> &str {
        self.record.producer_name()
    }

    /// Returns the id of the payload's schema, if the producer used one.
    ///
    /// ```no_run
    /// # fn example(message: danube_sdk::Message) {
    /// println!("schema {:?}", message.schema_id());
    /// # }
    /// ```
    pub fn schema_id(&self) -> Option<u64> {
        self.record.schema_id()
    }

    /// Returns the version of the payload's schema, if the producer used one.
    ///
    /// ```no_run
    /// # fn example(message: danube_sdk::Message) {
    /// println!("version {:?}", message.schema_version());
    /// # }
    /// ```
    pub fn schema_version(&self) -> Option<u32> {
        self.record.schema_version()
    }

    /// Returns the W3C trace context in which the message was published, for use as the parent of
    /// the processing span. The context is empty if the message carries none.
    ///
    /// ```no_run
    /// # fn example(message: danube_sdk::Message) {
    /// use opentelemetry::global;
    /// use opentelemetry::trace::{SpanKind, Tracer};
    ///
    /// let tracer = global::tracer("worker");
    /// let builder = tracer.span_builder("resize").with_kind(SpanKind::Consumer);
    /// let span = tracer.build_with_context(builder, &message.trace_context());
    /// # }
    /// ```
    pub fn trace_context(&self) -> opentelemetry::Context {
        trace_context::extract(|name| self.attribute(name).map(str::to_owned))
    }

    /// Returns the last checkpoint that a worker saved for this task in an earlier attempt, if any.
    pub fn checkpoint(&self) -> Option<Vec<u8>> {
        self.record.saved(attribute::CHECKPOINT)
    }

    /// Returns the data that was passed when this task was resumed after being parked (suspended),
    /// or `None` if it was never resumed.
    pub fn answer(&self) -> Option<Vec<u8>> {
        self.record.saved(attribute::ANSWER)
    }

    /// Returns the answer to the task's [yes-or-no question](crate::Park::yes_or_no), or `None` if
    /// it has no answer that is a boolean.
    pub fn approved(&self) -> Option<bool> {
        danube_core::task::answer::decode(&self.answer()?)
    }

    /// Returns the one-message offset range, with attempt number and epoch, that identifies this
    /// delivery in an ack, nack or lease extension.
    pub(crate) fn range(&self) -> Range {
        Range { first: self.offset, count: 1, attempt: self.attempt, epoch: self.epoch }
    }
}
