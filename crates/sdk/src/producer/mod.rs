//! Publishing.
//!
//! A [`Producer`] has a *lane* per topic partition, which gathers messages into batches and knows
//! what is not answered yet (`queue`); all lanes to one broker share the session there.
//! [`Receipt`]s of a batch share one state.
//!
//! Law: a message whose receipt says that it is stored is stored once; one that is sent again
//! after a broken connection is the same message to the broker.

mod builder;

pub use builder::{ProducerBuilder, SchemaChoice};

use crate::error::Error;
use crate::message::{Attributes, MessageId, NewMessage, now_ms};
use crate::schema::Schema;
use crate::session::cluster::Cluster;
use crate::session::producer::{Lane, Receipt, Receipts};
use crate::trace_context;
use danube_core::WallMs;
use danube_core::ids::partition_of;
use danube_wire::stream::Message;
use futures::future::join_all;
use smallvec::SmallVec;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// Publishes to one topic, to all its partitions.
///
/// Made with [`Client::producer`](crate::Client::producer). It can be used from many tasks at
/// once. Dropping it lets the broker know in the background, after what was published is answered;
/// [`close`](Producer::close) does the same and waits.
#[derive(Debug)]
pub struct Producer {
    topic: String,
    cluster: Arc<Cluster>,
    lanes: SmallVec<[Arc<Lane>; 1]>,
    turn: AtomicUsize,
    /// Whether payloads are checked against the schema that the producer named.
    validates: AtomicBool,
    tasks: Vec<tokio::task::JoinHandle<()>>,
}

impl Producer {
    /// Publishes one message and waits until it is as durable as the topic promises.
    ///
    /// To publish many messages quickly, do not wait for each: see [`enqueue`](Self::enqueue).
    ///
    /// # Errors
    /// Why it is not stored, or that the broker did not say in time.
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
            schema.admit(&self.topic, payload.as_ref())?;
        }
        let mut attributes: Vec<_> = attributes.into_iter().flatten().collect();
        trace_context::inject(&mut attributes);
        let message = Message {
            payload: payload.as_ref(),
            publish_time: WallMs(now_ms()),
            attributes: &attributes,
            ..Message::default()
        };
        self.lane_of(None).put(&message).await?.await
    }

    /// Publishes one message with everything that can go with it, and waits as
    /// [`send`](Self::send) does.
    ///
    /// # Errors
    /// As [`send`](Self::send).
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

    /// Puts a message into the next batch, and gives a [`Receipt`] to wait for its id with.
    /// Waits only when the broker lets no more be under way.
    ///
    /// # Errors
    /// The message is too large or does not fit the producer's schema, the producer is over, or
    /// there was no room in time.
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
            schema.admit(&self.topic, message.payload())?;
        }
        message.join_current_trace();
        let message = message.on_wire();
        self.lane_of(message.routing_key).put(&message).await
    }

    /// Puts messages into the next batches, and gives [`Receipts`] to wait for their ids with: for
    /// many messages that are there at once it takes less than [`enqueue`](Self::enqueue) for
    /// each. Those without a key all go to one partition, in their order. Waits only when the broker
    /// lets no more be under way.
    ///
    /// # Errors
    /// As [`enqueue`](Self::enqueue), for the first one that is refused: those before it are
    /// published all the same.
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
            let fitting = messages.iter().take_while(|message| {
                refusal = schema.admit(&self.topic, message.payload()).err();
                refusal.is_none()
            });
            messages.truncate(fitting.count());
        }
        messages.iter_mut().for_each(NewMessage::join_current_trace);
        let mut receipts = Receipts::default();
        let (now, keyless) = (now_ms(), self.lane_of(None));
        let lane = |message: &NewMessage| match message.key_ref() {
            None => keyless,
            key => self.lane_of(key),
        };
        let mut rest = &messages[..];
        while let Some(to) = rest.first().map(lane) {
            let others = rest.iter().position(|message| !Arc::ptr_eq(lane(message), to));
            let (together, others) = rest.split_at(others.unwrap_or(rest.len()));
            to.put_all(together, now, &mut receipts).await?;
            rest = others;
        }
        refusal.map_or(Ok(receipts), Err)
    }

    /// Waits until everything published before is answered.
    ///
    /// # Errors
    /// Why one of the messages that were still waited for is not stored.
    ///
    /// ```no_run
    /// # async fn example(producer: danube_sdk::Producer) -> Result<(), danube_sdk::Error> {
    /// producer.flush().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn flush(&self) -> Result<(), Error> {
        let batches: Vec<_> = self.lanes.iter().flat_map(Lane::flush).collect();
        let mut flushed = Ok(());
        for batch in batches {
            let answered = batch.all().await;
            flushed = flushed.and(answered);
        }
        flushed
    }

    /// Waits until everything is answered, then lets the broker know that this producer is gone.
    ///
    /// # Errors
    /// As [`flush`](Self::flush). It is closed even so.
    ///
    /// ```no_run
    /// # async fn example(producer: danube_sdk::Producer) -> Result<(), danube_sdk::Error> {
    /// producer.close().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn close(mut self) -> Result<(), Error> {
        let flushed = self.flush().await;
        self.lanes.iter().for_each(Lane::release);
        let tasks = std::mem::take(&mut self.tasks);
        let limit = self.lanes.first().map(|lane| lane.timeout()).unwrap_or_default();
        // A broker that does not answer is left; it sees the stream end.
        let _ = tokio::time::timeout(limit, join_all(tasks)).await;
        flushed
    }

    /// How many partitions it publishes to.
    ///
    /// ```no_run
    /// # fn example(producer: danube_sdk::Producer) {
    /// println!("{} partitions", producer.partition_count());
    /// # }
    /// ```
    pub fn partition_count(&self) -> usize {
        self.lanes.len()
    }

    /// The topic, as it was given.
    ///
    /// ```no_run
    /// # fn example(producer: danube_sdk::Producer) {
    /// println!("publishing to {}", producer.topic());
    /// # }
    /// ```
    pub fn topic(&self) -> &str {
        &self.topic
    }

    /// What the broker wants a person to know who publishes there, such as that nobody is subscribed and
    /// nothing is kept; as it was when the producer was opened.
    ///
    /// ```no_run
    /// # fn example(producer: danube_sdk::Producer) {
    /// if let Some(warning) = producer.warning() {
    ///     eprintln!("{warning}");
    /// }
    /// # }
    /// ```
    pub fn warning(&self) -> Option<String> {
        self.lanes.first().and_then(|lane| lane.warning())
    }

    /// The schema that the broker put to its messages when it was opened, from the registry or from
    /// memory; `None` where it has none.
    ///
    /// # Errors
    /// What the registry said, or that it cannot be reached.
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
        match self.lanes.first().and_then(|lane| lane.schema()) {
            Some((id, version)) => self.cluster.schema(id, version).await.map(Some),
            None => Ok(None),
        }
    }

    fn validates(&self) -> bool {
        self.validates.load(Ordering::Relaxed)
    }

    /// Returns the schema that payloads are checked against. One that cannot be fetched does not stop
    /// the producer: publishing needs no right to read schemas.
    async fn schema_to_check(&self) -> Option<Arc<Schema>> {
        if !self.validates() {
            return None;
        }
        self.schema().await.unwrap_or_else(|error| {
            tracing::warn!(topic = self.topic, %error, "failed to fetch schema; payloads are not checked");
            self.validates.store(error.is_retryable(), Ordering::Relaxed);
            None
        })
    }

    /// Messages of one key always go to the same partition, the others in turn.
    fn lane_of(&self, key: Option<&str>) -> &Arc<Lane> {
        let count = self.lanes.len();
        let index = match key {
            _ if count == 1 => 0,
            Some(key) => partition_of(key, count),
            None => self.turn.fetch_add(1, Ordering::Relaxed) % count,
        };
        &self.lanes[index]
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        self.lanes.iter().for_each(Lane::release);
    }
}
