//! Message sources of `danube consume`: a consumer on either protocol, or a reader without a
//! subscription.
//!
//! Each ack is issued before the next message is printed and awaited before the command exits. A
//! nack is awaited at once, because it may block the subscription. A failed one only causes a
//! warning.

use super::print::PrintableMessage;
use super::reader::LogReader;
use super::{Arguments, TypeChoice};
use crate::compat::{self, Cluster, ConsumerSpec, SubscriptionType};
use danube_commands::channel::Target;
use danube_commands::eprint_line;
use danube_commands::failure::Failure;
use danube_commands::wire::{self, Wire};
use danube_core::{Offset, Position, SubscriptionName, TopicPattern, WallMs};
use danube_sdk::Ack;
use danube_wire::proto::control::PeekedMessage;
use std::collections::VecDeque;
use std::time::Duration;

/// Maximum number of unconfirmed acks before the oldest is awaited.
const ACKS_MAX: usize = 1_000;
/// Maximum number of messages prefetched for printing.
const PREFETCH_MAX: u64 = 1_000;

/// The source of the messages that `danube consume` prints.
pub enum MessageSource {
    /// A consumer on the native protocol.
    Native {
        consumer: danube_sdk::Consumer,
        /// Acks that the broker has not confirmed, oldest first.
        acks: VecDeque<Ack>,
    },
    /// A consumer on the compatible API.
    Compatible(Box<compat::Consumer>),
    /// A reader without a subscription.
    Log(Box<LogReader>),
}

/// A received message that has not been acked or nacked.
pub enum Received {
    Native(danube_sdk::Message),
    Compatible(compat::Received),
    Log(PeekedMessage),
}

impl Received {
    pub fn printed(&self) -> PrintableMessage {
        match self {
            Received::Native(message) => message.into(),
            Received::Compatible(received) => (&received.message).into(),
            Received::Log(message) => message.into(),
        }
    }
}

impl MessageSource {
    /// Subscribes with the protocol and options selected by the flags.
    pub async fn subscribe(
        arguments: &Arguments,
        broker: &Target,
        topic: &TopicPattern,
        subscription: &SubscriptionName,
    ) -> Result<MessageSource, Failure> {
        if arguments.wire == Wire::Compatible {
            let is_native = arguments.in_flight_max.is_some() || arguments.from.is_some();
            if topic.as_literal().is_none() || is_native {
                let why = "a topic pattern, --in-flight-max and --from need --wire native";
                return Err(Failure::usage(why));
            }
            let kind = match arguments.subscription_type {
                TypeChoice::Exclusive => SubscriptionType::Exclusive,
                // On this API, the type of an existing subscription wins.
                TypeChoice::Shared | TypeChoice::Keep => SubscriptionType::Shared,
                TypeChoice::Failover => SubscriptionType::Failover,
                TypeChoice::KeyShared => SubscriptionType::KeyShared,
            };
            let cluster = Cluster::connect(broker).await?;
            let spec = ConsumerSpec {
                name: arguments.consumer.clone(),
                topic: topic.to_string(),
                subscription: subscription.to_string(),
                kind,
                key_filters: arguments.key_filter.clone(),
            };
            return Ok(MessageSource::Compatible(Box::new(
                compat::Consumer::subscribe(&cluster, spec).await?,
            )));
        }
        let context = format!("cannot subscribe to topic `{topic}` as `{subscription}`");
        let failed = |error| wire::failure(&context, &error);
        let client = broker.client().on_warning(|warning| {
            eprint_line!("warning: {}", danube_core::text::message(warning));
        });
        let client = client.connect().await.map_err(failed)?;
        let builder = client.consumer(topic.as_str(), subscription.as_str());
        let builder = match arguments.subscription_type {
            TypeChoice::Exclusive => builder.exclusive(),
            TypeChoice::Shared => builder.shared(),
            TypeChoice::Failover => builder.failover(),
            TypeChoice::KeyShared => builder.key_shared(arguments.key_filter.iter()),
            TypeChoice::Keep => builder.keep_type(),
        };
        // Prefetch no more than `--count`, leaving the rest to other consumers.
        let prefetch = arguments.remaining(0).min(PREFETCH_MAX);
        let builder = builder.name(&arguments.consumer).prefetch(prefetch as u32);
        let builder = builder.in_flight_max(arguments.in_flight_max.unwrap_or_default());
        let builder = match arguments.from {
            Some(from) => builder.start(start(from)),
            None => builder,
        };
        let consumer = builder.subscribe().await.map_err(failed)?;
        Ok(MessageSource::Native { consumer, acks: VecDeque::new() })
    }

    /// Opens a reader at `from` without a subscription. Rejects flags that need one.
    pub async fn read(
        arguments: &Arguments,
        broker: &Target,
        topic: &TopicPattern,
        from: Position,
    ) -> Result<MessageSource, Failure> {
        let subscription_only = [
            (topic.as_literal().is_none(), "a topic pattern"),
            (arguments.nack.is_some(), "--nack"),
            (!arguments.key_filter.is_empty(), "--key-filter"),
            (arguments.in_flight_max.is_some(), "--in-flight-max"),
        ];
        if let Some((_, option)) = subscription_only.into_iter().find(|(is_given, _)| *is_given) {
            return Err(Failure::usage(format!("{option} needs --subscription")));
        }
        LogReader::open(broker, topic.as_str(), from).await.map(Box::new).map(MessageSource::Log)
    }

    /// Waits for the next message. An error is permanent.
    pub async fn next(&mut self) -> Result<Received, Failure> {
        match self {
            MessageSource::Compatible(consumer) => consumer.next().await.map(Received::Compatible),
            MessageSource::Log(reader) => reader.next().await.map(Received::Log),
            MessageSource::Native { consumer, .. } => {
                let next = consumer.next().await.map(Received::Native);
                next.map_err(|error| wire::failure("failed to receive messages", &error))
            }
        }
    }

    /// Acknowledges a message.
    pub async fn ack(&mut self, received: &Received) {
        match (self, received) {
            (MessageSource::Native { consumer, acks }, Received::Native(message)) => {
                track_ack(acks, consumer.ack(message)).await;
            }
            (MessageSource::Compatible(consumer), Received::Compatible(received)) => {
                let acked = consumer.ack(received).await;
                warn_if_failed(acked.map_err(|status| status.message().to_owned()));
            }
            // Without a subscription there is nothing to acknowledge.
            _ => {}
        }
    }

    /// Nacks a message with the failure `reason`.
    pub async fn nack(&mut self, received: &Received, reason: &str) {
        match (self, received) {
            (MessageSource::Native { consumer, .. }, Received::Native(message)) => {
                let nacked = consumer.nack(message, Duration::ZERO, reason).await;
                warn_if_failed(nacked.map_err(|error| error.to_string()));
            }
            (MessageSource::Compatible(consumer), Received::Compatible(received)) => {
                let nacked = consumer.nack(received, reason).await;
                warn_if_failed(nacked.map_err(|status| status.message().to_owned()));
            }
            _ => {}
        }
    }

    /// Waits for pending acks, then closes the consumer, which releases its unacknowledged
    /// messages.
    pub async fn close(self) {
        if let MessageSource::Native { consumer, acks } = self {
            for ack in acks {
                warn_if_failed(ack.await.map_err(|error| error.to_string()));
            }
            consumer.close().await;
        }
    }
}

/// Tracks a pending ack, and awaits the oldest once there are more than [`ACKS_MAX`].
async fn track_ack(acks: &mut VecDeque<Ack>, ack: Ack) {
    acks.push_back(ack);
    if acks.len() > ACKS_MAX
        && let Some(oldest) = acks.pop_front()
    {
        warn_if_failed(oldest.await.map_err(|error| error.to_string()));
    }
}

/// Warns about a failed ack or nack. The broker will redeliver the message.
fn warn_if_failed(settled: Result<(), String>) {
    if let Err(why) = settled {
        eprint_line!("warning: failed to ack or nack a message: {why}");
    }
}

/// Converts a start position to the SDK's type.
fn start(from: Position) -> danube_sdk::Position {
    match from {
        Position::Earliest => danube_sdk::Position::Earliest,
        Position::Latest => danube_sdk::Position::Latest,
        Position::Offset(Offset(offset)) => danube_sdk::Position::Offset(offset),
        Position::Time(WallMs(ms)) => danube_sdk::Position::Time(ms),
    }
}
