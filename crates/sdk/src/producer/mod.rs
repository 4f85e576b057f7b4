//! The public [`Producer`].
//!
//! A producer routes each message to a `PartitionProducer`, which batches messages and tracks those
//! that are not yet acknowledged.

mod builder;
mod encoding;
mod partitions;

pub use builder::{ProducerBuilder, SchemaChoice};

use crate::error::Error;
use crate::message::key_of;
use crate::message::{Attributes, MessageId, NewMessage, now_ms};
use crate::schema::Schema;
use crate::stream::cluster::ClusterConnections;
use crate::stream::producer::{PartitionProducer, Receipt, Receipts};
use crate::trace_context;
use danube_core::WallMs;
use danube_core::ids::partition_of;
use danube_wire::stream::Message;
use encoding::EncodingState;
use futures::future::join_all;
use partitions::{Follower, PartitionSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// Publishes messages to all partitions of one topic.
///
/// Created by [`Client::producer`](crate::Client::producer). A producer can be used from many tasks
/// at once. Dropping it completes the outstanding publishes and closes it in the background;
/// [`close`](Producer::close) also waits for that to finish.
#[derive(Debug)]
pub struct Producer {
    topic: String,
    cluster: Arc<ClusterConnections>,
    partitions: Arc<PartitionSet>,
    round_robin: AtomicUsize,
    /// Whether the producer validates each payload against its schema before publishing.
    validates: AtomicBool,
    encoding: EncodingState,
    /// The task that opens added partitions.
    follower: Option<Follower>,
}

impl Producer {
    /// Publishes one message and waits until it is stored with the topic's configured durability.
    ///
    /// For high throughput, use [`enqueue`](Self::enqueue), which does not wait for each message.
    ///
    /// # Errors
    /// Fails if the message is rejected or times out. After a timeout, the message may or may not
    /// have been stored.
    ///
    /// ```no_run
    /// # async fn example(producer: danube_sdk::Producer) -> Result<(), danube_sdk::Error> {
    /// use std::collections::HashMap;
    ///
    /// let mut attributes = HashMap::new();
    /// attributes.insert("source".to_string(), "app-1".to_string());
    /// let id = producer.send(b"Important message".to_vec(), Some(attributes)).await?;
    /// println!("stored at offset {} of {}", id.offset(), id.topic());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn send(
        &self,
        payload: impl AsRef<[u8]>,
        attributes: Option<Attributes>,
    ) -> Result<MessageId, Error> {
        if self.validates()
            && let Some(schema) = Box::pin(self.schema_to_check()).await
        {
            self.check(&schema, payload.as_ref()).await?;
        }
        let mut attributes: Vec<_> = attributes.into_iter().flatten().collect();
        trace_context::inject(&mut attributes);
        let message = Message {
            payload: payload.as_ref(),
            publish_time: WallMs(now_ms()),
            attributes: &attributes,
            ..Message::default()
        };
        self.put(&message).await?.await
    }

    /// Publishes a [`NewMessage`], which can carry a key and other metadata, and waits like
    /// [`send`](Self::send).
    ///
    /// # Errors
    /// See [`send`](Self::send).
    ///
    /// ```no_run
    /// # async fn example(producer: danube_sdk::Producer) -> Result<(), danube_sdk::Error> {
    /// use danube_sdk::NewMessage;
    ///
    /// producer.send_message(NewMessage::new("paid").key("customer-17")).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn send_message(&self, message: NewMessage) -> Result<MessageId, Error> {
        self.enqueue(message).await?.await
    }

    /// Adds a message to the next batch and returns a [`Receipt`] that resolves to its id. Waits
    /// only under backpressure, when the broker's flow-control window is full.
    ///
    /// # Errors
    /// Fails if the message is too large or does not match the producer's schema, if the producer
    /// has failed permanently, or if the window stays full until the timeout.
    ///
    /// ```no_run
    /// # async fn example(producer: danube_sdk::Producer) -> Result<(), danube_sdk::Error> {
    /// use danube_sdk::NewMessage;
    ///
    /// for number in 0..1_000_000 {
    ///     drop(producer.enqueue(NewMessage::new(format!("message {number}"))).await?);
    /// }
    /// producer.flush().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn enqueue(&self, mut message: NewMessage) -> Result<Receipt, Error> {
        if self.validates()
            && !message.is_encoded()
            && let Some(schema) = Box::pin(self.schema_to_check()).await
        {
            self.check(&schema, message.payload()).await?;
        }
        message.join_current_trace();
        self.put(&message.to_wire()).await
    }

    /// Adds several messages to the next batches and returns [`Receipts`] that resolve to their
    /// ids. This is cheaper than calling [`enqueue`](Self::enqueue) for each.
    ///
    /// Messages without a key all go to one partition, in order. Waits only under backpressure.
    ///
    /// # Errors
    /// Fails like [`enqueue`](Self::enqueue) at the first message that is rejected. The messages
    /// before it are still published.
    ///
    /// ```no_run
    /// # async fn example(producer: danube_sdk::Producer) -> Result<(), danube_sdk::Error> {
    /// use danube_sdk::NewMessage;
    ///
    /// let lines = ["first line", "second line", "third line"];
    /// let ids = producer.enqueue_all(lines.map(NewMessage::new)).await?.await?;
    /// assert_eq!(ids.len(), 3);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn enqueue_all(
        &self,
        messages: impl IntoIterator<Item = NewMessage>,
    ) -> Result<Receipts, Error> {
        let mut messages: Vec<NewMessage> = messages.into_iter().collect();
        let mut refusal = None;
        if self.validates()
            && let Some(schema) = Box::pin(self.schema_to_check()).await
        {
            for (index, message) in messages.iter().enumerate() {
                if let Err(error) = self.check(&schema, message.payload()).await {
                    refusal = Some(error);
                    messages.truncate(index);
                    break;
                }
            }
        }
        messages.iter_mut().for_each(NewMessage::join_current_trace);
        let mut receipts = Receipts::default();
        let now = now_ms();
        let keyless_partition = self.partition_for(self.partitions.current(), || None);
        while let rest @ [first, ..] = &messages[receipts.len()..] {
            let partitions = self.partitions.current();
            let partition = |message: &NewMessage| match message.partition_key() {
                None => keyless_partition,
                key => self.partition_for(partitions, || key),
            };
            let target = partition(first);
            let others = rest.iter().position(|message| !Arc::ptr_eq(partition(message), target));
            let same_partition = &rest[..others.unwrap_or(rest.len())];
            target.put_all(same_partition, partitions.len(), now, &mut receipts).await?;
        }
        refusal.map_or(Ok(receipts), Err)
    }

    /// Waits until the broker has acknowledged or rejected every message enqueued so far.
    ///
    /// # Errors
    /// Returns the error of a message that was still outstanding and then failed.
    ///
    /// ```no_run
    /// # async fn example(producer: danube_sdk::Producer) -> Result<(), danube_sdk::Error> {
    /// producer.flush().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn flush(&self) -> Result<(), Error> {
        self.partitions.flush().await
    }

    /// Flushes the outstanding messages, then closes the producer on the broker.
    ///
    /// # Errors
    /// See [`flush`](Self::flush). The producer is closed even on error.
    ///
    /// ```no_run
    /// # async fn example(producer: danube_sdk::Producer) -> Result<(), danube_sdk::Error> {
    /// producer.close().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn close(mut self) -> Result<(), Error> {
        let flushed = self.flush().await;
        if let Some(follower) = self.follower.take() {
            follower.stop().await;
        }
        self.partitions.current().iter().for_each(PartitionProducer::release);
        let tasks = self.partitions.take_tasks();
        let limit = self
            .partitions
            .current()
            .first()
            .map(|partition| partition.timeout())
            .unwrap_or_default();
        // Do not wait for an unresponsive broker; it will notice when the stream ends.
        let _ = tokio::time::timeout(limit, join_all(tasks)).await;
        flushed
    }

    /// Returns the number of partitions that the producer publishes to.
    ///
    /// ```no_run
    /// # fn example(producer: danube_sdk::Producer) {
    /// println!("{} partitions", producer.partition_count());
    /// # }
    /// ```
    pub fn partition_count(&self) -> usize {
        self.partitions.current().len()
    }

    /// Returns the topic name that was passed to the builder.
    ///
    /// ```no_run
    /// # fn example(producer: danube_sdk::Producer) {
    /// println!("publishing to {}", producer.topic());
    /// # }
    /// ```
    pub fn topic(&self) -> &str {
        &self.topic
    }

    /// Returns the warning that the broker sent when the producer was opened, if any; for example,
    /// that the topic has no subscription and retains no messages.
    ///
    /// ```no_run
    /// # fn example(producer: danube_sdk::Producer) {
    /// if let Some(warning) = producer.warning() {
    ///     eprintln!("{warning}");
    /// }
    /// # }
    /// ```
    pub fn warning(&self) -> Option<String> {
        self.partitions.current().first().and_then(|partition| partition.warning())
    }

    /// Returns whether the topic stores no messages. All its partitions are alike in that.
    pub(crate) fn is_volatile(&self) -> bool {
        self.partitions.current().first().is_some_and(|partition| partition.is_volatile())
    }

    /// Returns the schema that the broker assigned to this producer's messages, or `None` if there
    /// is none. Schemas are cached after the first fetch.
    ///
    /// # Errors
    /// Fails if the schema registry rejects the request or is unreachable.
    ///
    /// ```no_run
    /// # async fn example(producer: danube_sdk::Producer) -> Result<(), danube_sdk::Error> {
    /// if let Some(schema) = producer.schema().await? {
    ///     println!("publishing version {} of {}", schema.version(), schema.subject());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn schema(&self) -> Result<Option<Arc<Schema>>, Error> {
        match self.partitions.current().first().and_then(|partition| partition.schema()) {
            Some((id, version)) => self.cluster.schema(id, version).await.map(Some),
            None => Ok(None),
        }
    }

    fn validates(&self) -> bool {
        self.validates.load(Ordering::Relaxed)
    }

    /// Returns the schema to validate payloads against, or `None` to skip validation. If the schema
    /// cannot be fetched, publishing continues without validation, because a producer may be
    /// allowed to publish but not to read schemas.
    async fn schema_to_check(&self) -> Option<Arc<Schema>> {
        if !self.validates() {
            return None;
        }
        self.schema().await.unwrap_or_else(|error| {
            tracing::warn!(
                topic = self.topic, %error, "failed to fetch schema; payloads are not checked"
            );
            self.validates.store(error.is_retryable(), Ordering::Relaxed);
            None
        })
    }

    /// Enqueues a message in its partition, which is chosen again if the topic grows meanwhile.
    async fn put(&self, message: &Message<'_>) -> Result<Receipt, Error> {
        loop {
            let partitions = self.partitions.current();
            let target =
                self.partition_for(partitions, || key_of(message.routing_key, message.attributes));
            if let Some(receipt) = target.put(message, partitions.len()).await? {
                return Ok(receipt);
            }
        }
    }

    /// Chooses a partition: by hash for a message with a key, otherwise round-robin.
    fn partition_for<'a, 'k>(
        &self,
        partitions: &'a [Arc<PartitionProducer>],
        key: impl FnOnce() -> Option<&'k str>,
    ) -> &'a Arc<PartitionProducer> {
        let count = partitions.len();
        if count == 1 {
            return &partitions[0];
        }
        let index = match key() {
            Some(key) => partition_of(key, count),
            None => self.round_robin.fetch_add(1, Ordering::Relaxed) % count,
        };
        &partitions[index]
    }
}
