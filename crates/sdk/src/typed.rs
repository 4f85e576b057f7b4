//! Typed producers and consumers, which serialize values with serde.
//!
//! A producer encodes values with its schema. A consumer validates and decodes each message with
//! the schema version recorded in that message, and its reader version if it has one. Without a
//! schema, values are JSON. A message that fails to decode can still be acked or nacked.

use crate::consumer::Consumer;
use crate::error::Error;
use crate::message::{MessageId, NewMessage};
use crate::producer::Producer;
use crate::schema::Schema;
use crate::stream::consumer::{Ack, Message};
use crate::stream::producer::Receipt;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

impl Producer {
    /// Converts this producer into one that publishes values of type `T`.
    ///
    /// ```no_run
    /// # async fn example(client: danube_sdk::Client) -> Result<(), danube_sdk::Error> {
    /// #[derive(serde::Serialize)]
    /// struct Order {
    ///     id: u64,
    /// }
    ///
    /// let orders = client.producer("/default/orders").open().await?.typed::<Order>();
    /// orders.send(&Order { id: 17 }).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn typed<T: Serialize>(self) -> TypedProducer<T> {
        TypedProducer::new(self)
    }
}

impl Consumer {
    /// Converts this consumer into one that decodes payloads as values of type `T`.
    ///
    /// ```no_run
    /// # async fn example(client: danube_sdk::Client) -> Result<(), danube_sdk::Error> {
    /// #[derive(serde::Deserialize)]
    /// struct Order {
    ///     id: u64,
    /// }
    ///
    /// let orders = client.consumer("/default/orders", "billing").subscribe().await?;
    /// let orders = orders.typed::<Order>();
    /// let order = orders.next().await?;
    /// println!("order {}", order.value()?.id);
    /// drop(orders.ack(&order));
    /// # Ok(())
    /// # }
    /// ```
    pub fn typed<T: DeserializeOwned>(self) -> TypedConsumer<T> {
        TypedConsumer::new(self)
    }
}

/// Publishes values of type `T`. Created by [`Producer::typed`].
///
/// ```no_run
/// # async fn example(producer: danube_sdk::Producer) -> Result<(), danube_sdk::Error> {
/// let prices = producer.typed::<Vec<f64>>();
/// prices.send(&vec![9.5, 12.0]).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct TypedProducer<T> {
    producer: Producer,
    marker: PhantomData<fn(&T)>,
}

impl<T: Serialize> TypedProducer<T> {
    fn new(producer: Producer) -> TypedProducer<T> {
        TypedProducer { producer, marker: PhantomData }
    }

    /// Publishes one value and waits like [`Producer::send`].
    ///
    /// # Errors
    /// Fails if the value does not match the schema, or with any error of [`Producer::send`].
    ///
    /// ```no_run
    /// # async fn example(
    /// #     prices: danube_sdk::TypedProducer<f64>,
    /// # ) -> Result<(), danube_sdk::Error> {
    /// prices.send(&9.5).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn send(&self, value: &T) -> Result<MessageId, Error> {
        self.enqueue(value, |message| message).await?.await
    }

    /// Adds a value to the next batch, like [`Producer::enqueue`]. `customize` can add a key or
    /// attributes to the message.
    ///
    /// # Errors
    /// Fails if the value does not match the schema, or with any error of [`Producer::enqueue`].
    ///
    /// ```no_run
    /// # async fn example(
    /// #     prices: danube_sdk::TypedProducer<f64>,
    /// # ) -> Result<(), danube_sdk::Error> {
    /// let receipt = prices.enqueue(&9.5, |message| message.key("tea")).await?;
    /// # let _ = receipt;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn enqueue(
        &self,
        value: &T,
        customize: impl FnOnce(NewMessage) -> NewMessage,
    ) -> Result<Receipt, Error> {
        let schema = self.producer.schema().await?;
        let payload = self.producer.encode(schema.as_deref(), value).await?;
        let message = customize(NewMessage::new(payload));
        // Pin the version used for encoding, in case the producer reattaches with a newer one.
        let message = match &schema {
            Some(schema) => message.with_schema(schema.id(), schema.version()),
            None => message,
        };
        self.producer.enqueue(message).await
    }

    /// Returns the underlying producer, which publishes raw bytes.
    ///
    /// ```no_run
    /// # async fn example(
    /// #     prices: danube_sdk::TypedProducer<f64>,
    /// # ) -> Result<(), danube_sdk::Error> {
    /// prices.untyped().flush().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn untyped(&self) -> &Producer {
        &self.producer
    }

    /// Flushes the outstanding messages and closes the producer.
    ///
    /// # Errors
    /// See [`Producer::close`].
    ///
    /// ```no_run
    /// # async fn example(
    /// #     prices: danube_sdk::TypedProducer<f64>,
    /// # ) -> Result<(), danube_sdk::Error> {
    /// prices.close().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn close(self) -> Result<(), Error> {
        self.producer.close().await
    }
}

/// A received message together with its decoded value.
///
/// ```no_run
/// # async fn example(prices: danube_sdk::TypedConsumer<f64>) -> Result<(), danube_sdk::Error> {
/// let message = prices.next().await?;
/// println!("{} at offset {}", message.value()?, message.message().offset());
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct TypedMessage<T> {
    message: Message,
    schema: Option<Arc<Schema>>,
    value: Result<T, Error>,
}

impl<T> TypedMessage<T> {
    /// Returns the decoded value.
    ///
    /// # Errors
    /// Returns [`Error::Payload`] if the payload could not be decoded, or the error from fetching
    /// its schema.
    ///
    /// ```no_run
    /// # fn example(message: danube_sdk::TypedMessage<f64>) -> Result<(), danube_sdk::Error> {
    /// println!("{}", message.value()?);
    /// # Ok(())
    /// # }
    /// ```
    pub fn value(&self) -> Result<&T, Error> {
        self.value.as_ref().map_err(Clone::clone)
    }

    /// Consumes the message and returns the decoded value.
    ///
    /// # Errors
    /// See [`value`](Self::value).
    ///
    /// ```no_run
    /// # fn example(message: danube_sdk::TypedMessage<String>) -> Result<(), danube_sdk::Error> {
    /// let text: String = message.into_value()?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn into_value(self) -> Result<T, Error> {
        self.value
    }

    /// Returns the schema that the message was published with, or `None` if it has none or the
    /// schema could not be fetched.
    ///
    /// ```no_run
    /// # fn example(message: danube_sdk::TypedMessage<f64>) {
    /// println!("{:?}", message.schema().map(|schema| schema.subject()));
    /// # }
    /// ```
    pub fn schema(&self) -> Option<&Schema> {
        self.schema.as_deref()
    }

    /// Returns the underlying message, with its offset, attributes and raw payload.
    ///
    /// ```no_run
    /// # fn example(message: danube_sdk::TypedMessage<f64>) {
    /// println!("attempt {}", message.message().attempt());
    /// # }
    /// ```
    pub fn message(&self) -> &Message {
        &self.message
    }
}

/// Receives values of type `T`. Created by [`Consumer::typed`].
///
/// ```no_run
/// # async fn example(consumer: danube_sdk::Consumer) -> Result<(), danube_sdk::Error> {
/// let prices = consumer.typed::<Vec<f64>>();
/// let message = prices.next().await?;
/// prices.ack(&message).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct TypedConsumer<T> {
    consumer: Consumer,
    marker: PhantomData<fn() -> T>,
}

impl<T: DeserializeOwned> TypedConsumer<T> {
    fn new(consumer: Consumer) -> TypedConsumer<T> {
        TypedConsumer { consumer, marker: PhantomData }
    }

    /// Waits for the next message like [`Consumer::next`], and decodes its payload.
    ///
    /// # Errors
    /// See [`Consumer::next`]. A decoding failure is reported by [`TypedMessage::value`] instead,
    /// because the message must still be acked or nacked.
    ///
    /// ```no_run
    /// # async fn example(
    /// #     prices: danube_sdk::TypedConsumer<f64>,
    /// # ) -> Result<(), danube_sdk::Error> {
    /// use std::time::Duration;
    ///
    /// let message = prices.next().await?;
    /// drop(match message.value() {
    ///     Ok(_price) => prices.ack(&message),
    ///     Err(error) => prices.nack(&message, Duration::ZERO, error.to_string()),
    /// });
    /// # Ok(())
    /// # }
    /// ```
    pub async fn next(&self) -> Result<TypedMessage<T>, Error> {
        let message = self.consumer.next().await?;
        let (schema, value) = match self.consumer.schema_of(&message).await {
            Err(error) => (None, Err(error)),
            Ok(schema) => {
                let read = self.consumer.reader.decode(&message, schema.as_deref()).await;
                (schema, read)
            }
        };
        Ok(TypedMessage { message, schema, value })
    }

    /// Acknowledges a message. See [`Consumer::ack`].
    ///
    /// ```no_run
    /// # async fn example(
    /// #     prices: danube_sdk::TypedConsumer<f64>,
    /// # ) -> Result<(), danube_sdk::Error> {
    /// let message = prices.next().await?;
    /// prices.ack(&message).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn ack(&self, message: &TypedMessage<T>) -> Ack {
        self.consumer.ack(&message.message)
    }

    /// Negatively acknowledges a message. See [`Consumer::nack`].
    ///
    /// ```no_run
    /// # async fn example(
    /// #     prices: danube_sdk::TypedConsumer<f64>,
    /// # ) -> Result<(), danube_sdk::Error> {
    /// let message = prices.next().await?;
    /// prices.nack(&message, std::time::Duration::ZERO, "not now").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn nack(
        &self,
        message: &TypedMessage<T>,
        delay: Duration,
        reason: impl Into<String>,
    ) -> Ack {
        self.consumer.nack(&message.message, delay, reason)
    }

    /// Returns the underlying consumer, which yields messages with raw payloads.
    ///
    /// ```no_run
    /// # async fn example(prices: danube_sdk::TypedConsumer<f64>) {
    /// println!("receiving from {}", prices.untyped().topic());
    /// # }
    /// ```
    pub fn untyped(&self) -> &Consumer {
        &self.consumer
    }

    /// Closes the consumer. See [`Consumer::close`].
    ///
    /// ```no_run
    /// # async fn example(prices: danube_sdk::TypedConsumer<f64>) {
    /// prices.close().await;
    /// # }
    /// ```
    pub async fn close(self) {
        self.consumer.close().await;
    }
}
