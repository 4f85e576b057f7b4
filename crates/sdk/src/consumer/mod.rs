//! The public [`Consumer`].
//!
//! A consumer owns one prefetch buffer and a background task that subscribes to each topic on the
//! broker that serves it. Each delivered message has a lease: the time within which it must be
//! acked before it is redelivered. The library extends the leases of buffered messages; once the
//! application has taken a message, the application must ack it or extend its lease.

mod builder;

pub use builder::{ConsumerBuilder, Position};

use crate::error::Error;
use crate::reader::PayloadReader;
use crate::schema::Schema;
use crate::stream::consumer::{
    Ack, ConsumerSupervisor, DeliveryQueue, DeliveryRanges, Extension, Message, ReplySource,
    SettleTicket,
};
use futures::Stream;
use smallvec::SmallVec;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

/// Receives the messages of one subscription from all partitions of its topics.
///
/// Created by [`Client::consumer`](crate::Client::consumer). A consumer can be used from many tasks
/// at once, and implements [`Stream`].
///
/// Dropping it, as `?`, `break` and a panic do, ends the loop. If the application then has one
/// unsettled message, that fails as by a nack. If it has several, none uses an attempt, and they
/// come again one at a time. To shut down without failing any, call [`close`](Consumer::close).
///
/// ```no_run
/// # async fn example(client: danube_sdk::Client) -> Result<(), danube_sdk::Error> {
/// let consumer = client.consumer("/default/orders", "billing").subscribe().await?;
/// loop {
///     let message = consumer.next().await?;
///     println!("{}: {:?}", message.offset(), message.payload());
///     drop(consumer.ack(&message));
/// }
/// # }
/// ```
#[derive(Debug)]
pub struct Consumer {
    topic: String,
    supervisor: Arc<ConsumerSupervisor>,
    task: Option<tokio::task::JoinHandle<()>>,
    pub(crate) reader: Arc<PayloadReader>,
}

impl Consumer {
    /// Waits for the next message, without a timeout. Reconnects automatically while it waits.
    ///
    /// # Errors
    /// Returns the cause when a partition fails permanently, and [`Error::Closed`] once all
    /// partitions have ended.
    ///
    /// ```no_run
    /// # async fn example(consumer: danube_sdk::Consumer) -> Result<(), danube_sdk::Error> {
    /// let message = consumer.next().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn next(&self) -> Result<Message, Error> {
        self.first_of(1).await
    }

    /// Waits for the first of up to `wanted` messages that the application takes at once.
    async fn first_of(&self, wanted: usize) -> Result<Message, Error> {
        let prefetch = self.supervisor.prefetch();
        let next = std::future::poll_fn(|context| prefetch.poll_next(wanted, context)).await;
        next.unwrap_or_else(|| {
            let who = format!("the consumer of topic `{}`", self.topic);
            Err(Error::Closed { who })
        })
    }

    /// Waits up to `wait` for a first message, then returns it with any messages that are already
    /// buffered, up to `max` in total. Returns an empty vector on timeout.
    ///
    /// # Errors
    /// See [`next`](Self::next).
    ///
    /// ```no_run
    /// # async fn example(consumer: danube_sdk::Consumer) -> Result<(), danube_sdk::Error> {
    /// use std::time::Duration;
    ///
    /// let messages = consumer.next_batch(100, Duration::from_secs(1)).await?;
    /// consumer.ack_all(&messages).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn next_batch(&self, max: usize, wait: Duration) -> Result<Vec<Message>, Error> {
        let Ok(first) = tokio::time::timeout(wait, self.first_of(max)).await else {
            return Ok(Vec::new());
        };
        let mut batch = vec![first?];
        self.supervisor.prefetch().take_ready(max, &mut batch);
        Ok(batch)
    }

    /// Acknowledges a message. The ack is sent even if the returned [`Ack`] is dropped.
    ///
    /// Awaiting the ack fails with [`Error::LeaseLost`] if this consumer no longer holds the
    /// message, for example because it was redelivered to another.
    ///
    /// ```no_run
    /// # async fn example(consumer: danube_sdk::Consumer) -> Result<(), danube_sdk::Error> {
    /// let message = consumer.next().await?;
    /// consumer.ack(&message).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn ack(&self, message: &Message) -> Ack {
        let deliveries = DeliveryRanges::one(message.range());
        let ticket = if message.is_leased {
            self.supervisor.prefetch().release(&message.queue, &deliveries);
            message.queue.ack(deliveries)
        } else {
            unleased(message, deliveries)
        };
        Ack { first: Some(ticket), others: Vec::new() }
    }

    /// Acknowledges several messages at once.
    ///
    /// ```no_run
    /// # async fn example(consumer: danube_sdk::Consumer) -> Result<(), danube_sdk::Error> {
    /// use std::time::Duration;
    ///
    /// let messages = consumer.next_batch(100, Duration::from_secs(1)).await?;
    /// drop(consumer.ack_all(&messages));
    /// # Ok(())
    /// # }
    /// ```
    pub fn ack_all<'a>(&self, messages: impl IntoIterator<Item = &'a Message>) -> Ack {
        let mut queues: SmallVec<(&Arc<DeliveryQueue>, DeliveryRanges), 1> = SmallVec::new();
        for message in messages.into_iter().filter(|message| message.is_leased) {
            // Messages from one queue are usually adjacent, so only the last entry is checked. A
            // search would be slow with thousands of queues.
            match queues.last_mut().filter(|(queue, _)| Arc::ptr_eq(queue, &message.queue)) {
                Some((_, deliveries)) => deliveries.push(message.range()),
                None => queues.push((&message.queue, DeliveryRanges::one(message.range()))),
            }
        }
        let mut tickets = queues.into_iter().map(|(queue, deliveries)| {
            self.supervisor.prefetch().release(queue, &deliveries);
            queue.ack(deliveries)
        });
        let first = tickets.next();
        Ack { first, others: tickets.collect() }
    }

    /// Negatively acknowledges a message. The broker redelivers it after `delay`, or if that is
    /// zero after the failure policy's backoff. `reason` is shown to operators and recorded in
    /// the dead-letter headers.
    ///
    /// If the subscription is exclusive or failover, or this blocks it, the consumer returns none
    /// of its buffered messages once the nack has been awaited.
    ///
    /// ```no_run
    /// # async fn example(consumer: danube_sdk::Consumer) -> Result<(), danube_sdk::Error> {
    /// use std::time::Duration;
    ///
    /// let message = consumer.next().await?;
    /// consumer.nack(&message, Duration::ZERO, "the printer is out of paper").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn nack(&self, message: &Message, delay: Duration, reason: impl Into<String>) -> Ack {
        let range = message.range();
        let ticket = if message.is_leased {
            self.supervisor.prefetch().release(&message.queue, &DeliveryRanges::one(range));
            message.queue.nack(range, delay, reason.into())
        } else {
            unleased(message, DeliveryRanges::one(range))
        };
        Ack { first: Some(ticket), others: Vec::new() }
    }

    /// Sets the lease (ack deadline) of a message to expire `by` from now. A zero duration returns
    /// the message to the broker for redelivery, without counting the delivery attempt.
    ///
    /// ```no_run
    /// # async fn example(consumer: danube_sdk::Consumer) -> Result<(), danube_sdk::Error> {
    /// use std::time::Duration;
    ///
    /// let message = consumer.next().await?;
    /// drop(consumer.extend(&message, Duration::from_secs(120)));
    /// # Ok(())
    /// # }
    /// ```
    pub fn extend(&self, message: &Message, by: Duration) -> Extension {
        let range = message.range();
        Extension(if message.is_leased {
            self.supervisor.prefetch().extend_in_hand(&message.queue, range, by);
            message.queue.extend(range, by)
        } else {
            unleased(message, DeliveryRanges::one(range))
        })
    }

    /// Shuts the consumer down and waits for the broker to confirm. Pending acks are sent first.
    /// Unacknowledged messages return to the broker for redelivery, without counting the delivery
    /// attempt.
    ///
    /// ```no_run
    /// # async fn example(consumer: danube_sdk::Consumer) {
    /// consumer.close().await;
    /// # }
    /// ```
    pub async fn close(mut self) {
        self.supervisor.close();
        if let Some(task) = self.task.take() {
            // The supervisor task ends within the call timeout.
            let _ = task.await;
        }
    }

    /// Returns the schema of a message, or `None` if it has none. Schemas are cached after the
    /// first fetch.
    ///
    /// # Errors
    /// Fails if the schema registry rejects the request or is unreachable.
    ///
    /// ```no_run
    /// # async fn example(consumer: danube_sdk::Consumer) -> Result<(), danube_sdk::Error> {
    /// let message = consumer.next().await?;
    /// if let Some(schema) = consumer.schema_of(&message).await? {
    ///     println!("a message of {}", schema.subject());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn schema_of(&self, message: &Message) -> Result<Option<Arc<Schema>>, Error> {
        self.reader.schema_of(message).await
    }

    /// Returns the topic name or pattern that the consumer subscribes to. If it has several, they
    /// are joined with commas.
    ///
    /// ```no_run
    /// # fn example(consumer: danube_sdk::Consumer) {
    /// println!("receiving from {}", consumer.topic());
    /// # }
    /// ```
    pub fn topic(&self) -> &str {
        &self.topic
    }
}

/// Returns an already successful result for an ack, nack or lease extension of a message whose
/// topic does not use acknowledgements. Nothing is sent to the broker.
fn unleased(message: &Message, deliveries: DeliveryRanges) -> SettleTicket {
    SettleTicket::new(Arc::clone(message.queue.topic()), deliveries, ReplySource::Local(Ok(())))
}

impl Stream for Consumer {
    type Item = Result<Message, Error>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.supervisor.prefetch().poll_next(1, context)
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        // `close` takes the task.
        if self.task.is_some() {
            let reason = if std::thread::panicking() {
                "the consumer panicked"
            } else {
                "the loop ended before the message was acknowledged"
            };
            self.supervisor.prefetch().fail_in_hand(reason);
        }
        self.supervisor.close();
    }
}
