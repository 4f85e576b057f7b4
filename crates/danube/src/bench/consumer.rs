//! The benchmark consumer for either protocol. It acknowledges messages immediately, in batches
//! where possible, without waiting for each confirmation.

use super::drive::{STALL_TIMEOUT, stalled};
use super::load::Subject;
use super::producer::client;
use super::report::Latencies;
use super::subscriber::Subscriber;
use bytes::Bytes;
use danube_commands::channel;
use danube_commands::failure::Failure;
use danube_commands::wire::{self, Wire};
use danube_sdk::{Ack, Client, Consumer, Position};
use danube_wire::proto::danube::StreamMessage;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use std::collections::VecDeque;
use std::time::{Duration, Instant};
use tonic::{Status, Streaming};

/// Maximum number of unconfirmed acks before receiving pauses.
const ACKS_MAX: usize = 256;
/// Maximum number of messages per receive call.
const RECEIVE_BATCH_MAX: usize = 1_000;
/// Consumer prefetch in messages. It exceeds the fan-out producer's lead, so that nothing is
/// dropped.
const PREFETCH: u32 = 4_096;

/// A benchmark consumer that is configured but not yet receiving.
pub enum PreparedConsumer {
    Native { client: Client, topic: String, subscription: String, name: String },
    Compatible(Subscriber),
}

impl PreparedConsumer {
    /// Creates or joins a subscription that starts at the latest message, as the consumer `name`.
    pub async fn new(
        subject: &Subject,
        topic: &str,
        subscription: &str,
        name: &str,
    ) -> Result<PreparedConsumer, Failure> {
        if subject.wire == Wire::Compatible {
            let broker = subject.broker.target()?;
            let attached = Subscriber::attach(&broker, topic, subscription, name).await;
            return attached.map(PreparedConsumer::Compatible);
        }
        let client = client(subject, topic).await?;
        let prepared = PreparedConsumer::of(&client, topic, subscription, name);
        prepared.subscribe(Position::Latest).await?.close().await;
        Ok(prepared)
    }

    /// Configures a native consumer for a topic or pattern, without contacting the broker.
    pub fn of(client: &Client, topic: &str, subscription: &str, name: &str) -> PreparedConsumer {
        PreparedConsumer::Native {
            client: client.clone(),
            topic: topic.to_owned(),
            subscription: subscription.to_owned(),
            name: name.to_owned(),
        }
    }

    async fn subscribe(&self, start: Position) -> Result<Consumer, Failure> {
        let PreparedConsumer::Native { client, topic, subscription, name } = self else {
            return Err(Failure::refused("this operation needs --wire native"));
        };
        let builder = client.consumer(topic, subscription).name(name).shared();
        let subscribed = builder.start(start).prefetch(PREFETCH).subscribe().await;
        subscribed
            .map_err(|error| wire::failure(&format!("cannot subscribe to topic `{topic}`"), &error))
    }

    /// Starts receiving messages.
    pub async fn open(self) -> Result<BenchConsumer, Failure> {
        match self {
            PreparedConsumer::Compatible(subscriber) => {
                let opened = subscriber.open().await;
                let failed = |status| channel::failure("receiving failed", &status);
                let stream = opened.map_err(failed)?;
                let acks = FuturesUnordered::new();
                Ok(BenchConsumer::Compatible { subscriber, stream: Box::new(stream), acks })
            }
            native @ PreparedConsumer::Native { .. } => {
                let consumer = native.subscribe(Position::Latest).await?;
                Ok(BenchConsumer::Native { consumer, acks: VecDeque::new() })
            }
        }
    }
}

/// A pending ack: when it was sent, how many messages it covers, and its confirmation.
type PendingAck = (Instant, u64, Ack);

/// A receiving benchmark consumer on either protocol.
pub enum BenchConsumer {
    /// Native protocol: batched messages and range acks.
    Native {
        consumer: Consumer,
        /// Unconfirmed acks, oldest first.
        acks: VecDeque<PendingAck>,
    },
    /// Compatible API: one ack RPC per message.
    Compatible {
        subscriber: Subscriber,
        stream: Box<Streaming<StreamMessage>>,
        /// Ack RPCs in progress.
        acks: FuturesUnordered<BoxFuture<'static, Result<Duration, Status>>>,
    },
}

impl BenchConsumer {
    /// Receives payloads into `into` and acknowledges them, recording ack latencies in `acked`.
    /// Cancel safe. Fails if nothing arrives for too long.
    pub async fn take(
        &mut self,
        into: &mut Vec<Bytes>,
        acked: &mut Latencies,
    ) -> Result<(), Failure> {
        match self {
            BenchConsumer::Native { consumer, acks } => loop {
                let has_room = acks.len() < ACKS_MAX;
                tokio::select! {
                    biased;
                    // Await acks only when the limit is reached, so that they are batched as in a
                    // busy application.
                    result = oldest(acks), if !has_room => record_ack(result, acked)?,
                    batch = consumer.next_batch(RECEIVE_BATCH_MAX, STALL_TIMEOUT), if has_room => {
                        let batch = batch.map_err(|error| failed(&error))?;
                        if batch.is_empty() {
                            return Err(channel::failure("receiving failed", &stalled()));
                        }
                        into.extend(batch.iter().map(|message| message.payload()));
                        let ack = consumer.ack_all(&batch);
                        acks.push_back((Instant::now(), batch.len() as u64, ack));
                        return Ok(());
                    }
                }
            },
            BenchConsumer::Compatible { subscriber, stream, acks } => loop {
                let failed = |status| channel::failure("receiving failed", &status);
                tokio::select! {
                    Some(result) = acks.next(), if !acks.is_empty() => {
                        acked.record(result.map_err(failed)?);
                    }
                    message = stream.message(), if acks.len() < ACKS_MAX => {
                        let ended = || failed(Status::unavailable("the stream ended"));
                        let message = message.map_err(failed)?.ok_or_else(ended)?;
                        into.push(message.payload.clone());
                        let subscriber = subscriber.clone();
                        acks.push(Box::pin(async move { subscriber.ack(message).await }));
                        return Ok(());
                    }
                    () = tokio::time::sleep(STALL_TIMEOUT) => return Err(failed(stalled())),
                }
            },
        }
    }

    /// Waits until the broker has confirmed all acks.
    pub async fn settle(&mut self, acked: &mut Latencies) -> Result<(), Failure> {
        match self {
            BenchConsumer::Native { acks, .. } => {
                while !acks.is_empty() {
                    record_ack(oldest(acks).await, acked)?;
                }
            }
            BenchConsumer::Compatible { acks, .. } => {
                while let Some(result) = acks.next().await {
                    let failed = |status| channel::failure("ack rejected", &status);
                    acked.record(result.map_err(failed)?);
                }
            }
        }
        Ok(())
    }
}

fn failed(error: &danube_sdk::Error) -> Failure {
    wire::failure("receiving failed", error)
}

async fn oldest(acks: &mut VecDeque<PendingAck>) -> Result<(Duration, u64), danube_sdk::Error> {
    let (at, count, ack) = acks.front_mut().expect("at least one ack is pending");
    let result = ack.await;
    let sample = (at.elapsed(), *count);
    acks.pop_front();
    result.map(|()| sample)
}

fn record_ack(
    result: Result<(Duration, u64), danube_sdk::Error>,
    acked: &mut Latencies,
) -> Result<(), Failure> {
    let (time, count) = result.map_err(|error| wire::failure("ack rejected", &error))?;
    acked.record_many(time, count);
    Ok(())
}
