//! Test helpers for the producers and consumers of the upstream client.

use danube_client::{Consumer, ConsumerOptions, DanubeClient, Producer, ProducerOptions, SubType};
use danube_core::message::StreamMessage;
use std::collections::HashMap;
use std::future::Future;
use std::time::Duration;
use tokio::sync::mpsc;

/// Timeout for anything that a test waits for. It expires only if something hangs.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait when asserting that no message arrives. A value that is too short can miss a
/// bug, but cannot cause a spurious failure.
const QUIET_PERIOD: Duration = Duration::from_millis(300);

/// Awaits `future`; panics when it hangs.
#[track_caller]
pub fn within<F: Future>(what: &str, future: F) -> impl Future<Output = F::Output> {
    let caller = std::panic::Location::caller();
    async move {
        match tokio::time::timeout(TIMEOUT, future).await {
            Ok(output) => output,
            Err(_) => panic!("{caller}: timed out after {TIMEOUT:?} waiting for {what}"),
        }
    }
}

/// Creates a producer for a `Reliable` topic.
pub async fn reliable_producer(client: &DanubeClient, topic: &str, name: &str) -> Producer {
    producer(client, topic, name, true, None).await
}

/// Creates a producer for a `NonReliable` topic.
pub async fn plain_producer(client: &DanubeClient, topic: &str, name: &str) -> Producer {
    producer(client, topic, name, false, None).await
}

/// Creates a producer, and with it the topic if that does not exist.
pub async fn producer(
    client: &DanubeClient,
    topic: &str,
    name: &str,
    reliable: bool,
    partitions: Option<usize>,
) -> Producer {
    let mut builder = client.new_producer().with_topic(topic).with_name(name);
    // Allow more retries than the default, to cover a broker restart on a busy machine.
    builder = builder.with_options(ProducerOptions::new(200, 50, 200));
    if reliable {
        builder = builder.with_reliable_dispatch();
    }
    if let Some(partitions) = partitions {
        builder = builder.with_partitions(partitions);
    }
    let mut producer = builder.build().expect("all required options are set");
    within("the producer", producer.create()).await.expect("the producer is created");
    producer
}

/// Sends each payload and awaits its acknowledgement before the next one.
pub async fn send_all<P: AsRef<[u8]>>(producer: &Producer, payloads: impl IntoIterator<Item = P>) {
    for payload in payloads {
        send(producer, payload.as_ref()).await;
    }
}

/// Sends one payload.
pub async fn send(producer: &Producer, payload: &[u8]) {
    within("an acknowledgement", producer.send(payload.to_vec(), None)).await.expect("sent");
}

/// Sends one payload with a routing key.
pub async fn send_keyed(producer: &Producer, payload: &[u8], key: &str) {
    let sending = producer.send_with_key(payload.to_vec(), None, key);
    within("an acknowledgement", sending).await.expect("sent");
}

pub fn attributes<const N: usize>(pairs: [(&str, &str); N]) -> HashMap<String, String> {
    pairs.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

/// Returns `count` strings: `prefix-0`, `prefix-1`, and so on.
pub fn numbered(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|i| format!("{prefix}-{i}")).collect()
}

/// A subscribed consumer and the messages it receives. Its stream may still be opening.
pub struct Inbox {
    /// The upstream client's consumer.
    pub consumer: Consumer,
    messages: mpsc::Receiver<StreamMessage>,
}

/// The settings from which to build a consumer or open an [`Inbox`].
pub struct ConsumerSpec<'a> {
    pub topic: &'a str,
    pub subscription: &'a str,
    pub kind: SubType,
    pub name: &'a str,
    pub key_filters: &'a [&'a str],
}

impl<'a> ConsumerSpec<'a> {
    pub fn new(
        topic: &'a str,
        subscription: &'a str,
        kind: SubType,
        name: &'a str,
    ) -> ConsumerSpec<'a> {
        ConsumerSpec { topic, subscription, kind, name, key_filters: &[] }
    }

    pub fn filtered(self, key_filters: &'a [&'a str]) -> ConsumerSpec<'a> {
        ConsumerSpec { key_filters, ..self }
    }

    /// Builds the upstream consumer without subscribing it.
    pub fn build(&self, client: &DanubeClient) -> Consumer {
        client
            .new_consumer()
            .with_topic(self.topic)
            .with_consumer_name(self.name)
            .with_subscription(self.subscription)
            .with_subscription_type(self.kind.clone())
            .with_key_filters(self.key_filters.iter().map(|f| (*f).to_owned()).collect())
            .with_options(ConsumerOptions::new(200, 50, 200))
            .build()
            .expect("all required options are set")
    }

    /// Subscribes and starts to receive.
    pub async fn open(&self, client: &DanubeClient) -> Inbox {
        let mut consumer = self.build(client);
        within("a subscription", consumer.subscribe()).await.expect("subscribed");
        let messages = within("a stream", consumer.receive()).await.expect("receiving");
        Inbox { consumer, messages }
    }
}

impl Inbox {
    /// Receives the next message without acking it.
    #[track_caller]
    pub fn next(&mut self) -> impl Future<Output = StreamMessage> + '_ {
        let waiting = within("a message", self.messages.recv());
        async move { waiting.await.expect("the client still receives") }
    }

    /// Receives the next message without acking it. Returns `None` if the client stopped receiving.
    pub async fn next_or_end(&mut self) -> Option<StreamMessage> {
        within("a message", self.messages.recv()).await
    }

    /// Returns whether the client has stopped receiving and its buffer is empty.
    pub fn is_finished(&self) -> bool {
        self.messages.is_closed() && self.messages.is_empty()
    }

    /// Receives and acks the next message.
    pub async fn take(&mut self) -> StreamMessage {
        let message = self.next().await;
        self.ack(&message).await;
        message
    }

    /// Receives `count` messages and acks each one as it arrives.
    pub async fn take_many(&mut self, count: usize) -> Vec<StreamMessage> {
        let mut messages = Vec::with_capacity(count);
        while messages.len() < count {
            messages.push(self.take().await);
        }
        messages
    }

    /// Returns the messages that are already buffered, without waiting or acking.
    pub fn pending(&mut self) -> Vec<StreamMessage> {
        std::iter::from_fn(|| self.messages.try_recv().ok()).collect()
    }

    /// Asserts that no message arrives within [`QUIET_PERIOD`].
    pub async fn assert_no_message(&mut self) {
        if let Ok(Some(message)) = tokio::time::timeout(QUIET_PERIOD, self.messages.recv()).await {
            panic!("unexpected message: {:?} {}", message.msg_id, text(&message));
        }
    }

    pub async fn ack(&mut self, message: &StreamMessage) {
        within("the ack response", self.consumer.ack(message)).await.expect("acknowledged");
    }

    pub async fn nack(&mut self, message: &StreamMessage, reason: Option<&str>) {
        let nack = self.consumer.nack(message, None, reason.map(str::to_owned));
        within("the nack response", nack).await.expect("nacked");
    }

    /// Closes the consumer, as an application does at shutdown.
    pub async fn close(mut self) {
        within("the close", self.consumer.close()).await;
    }
}

/// Returns a message's payload as text.
pub fn text(message: &StreamMessage) -> String {
    String::from_utf8_lossy(&message.payload).into_owned()
}

/// Returns the payloads of messages as text.
pub fn texts<'a>(messages: impl IntoIterator<Item = &'a StreamMessage>) -> Vec<String> {
    messages.into_iter().map(text).collect()
}

/// Returns the payloads of messages as text, sorted.
pub fn sorted_texts<'a>(messages: impl IntoIterator<Item = &'a StreamMessage>) -> Vec<String> {
    sorted(texts(messages))
}

pub fn sorted<T: Ord>(mut items: Vec<T>) -> Vec<T> {
    items.sort();
    items
}
