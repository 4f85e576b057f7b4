//! A producer on either wire, with messages under way.
//!
//! Law: each message has a receipt when it is acknowledged, in the order in which they were sent.

use super::Arguments;
use crate::channel::Target;
use crate::compat::{self, Cluster, ProducerSpec, SchemaTag};
use crate::failure::Failure;
use crate::wire::{self, Wire};
use danube_core::TopicName;
use danube_sdk::{NewMessage, Receipt, SchemaChoice};
use futures::FutureExt;
use serde::Serialize;
use std::collections::VecDeque;
use std::fmt::{self, Display, Formatter};

/// What is told of a message that was acknowledged.
#[derive(Debug, Serialize)]
pub struct Sent {
    topic: String,
    /// Which one of this command it was, counted from 1.
    request: u64,
    /// The compatible wire does not say it.
    #[serde(skip_serializing_if = "Option::is_none")]
    offset: Option<u64>,
}

impl Display for Sent {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "sent topic={} request={}", self.topic, self.request)?;
        self.offset.map_or(Ok(()), |offset| write!(f, " offset={offset}"))
    }
}

/// A producer on either wire.
pub enum Publisher {
    /// Over `danube.stream.v1`.
    Native {
        /// The producer.
        producer: danube_sdk::Producer,
        /// Sent and not known to be answered, oldest first.
        under_way: VecDeque<Receipt>,
        /// How many were answered.
        answered: u64,
    },
    /// As the published clients do it: one at a time.
    Compatible {
        /// The producer.
        producer: compat::Producer,
        /// Answered and not told.
        told: Vec<Sent>,
    },
}

impl Publisher {
    /// Attaches as the flags say, and makes the topic if it does not exist.
    ///
    /// # Errors
    /// Why nothing can be published.
    pub async fn open(
        arguments: &Arguments,
        broker: &Target,
        topic: &TopicName,
        schema: Option<SchemaTag>,
    ) -> Result<Publisher, Failure> {
        if arguments.wire == Wire::Compatible {
            let cluster = Cluster::connect(broker).await?;
            let spec = ProducerSpec {
                name: arguments.producer_name.clone(),
                topic: topic.to_string(),
                partitions: arguments.partitions,
                reliable: arguments.reliable,
                schema,
            };
            let producer = compat::Producer::create(&cluster, spec).await?;
            return Ok(Publisher::Compatible { producer, told: Vec::new() });
        }
        let failed = |error| wire::failure(&format!("no producer on topic `{topic}`"), &error);
        let client = broker.client().connect().await.map_err(failed)?;
        let builder = client.producer(topic.as_str()).name(&arguments.producer_name);
        let builder = match arguments.reliable {
            true => builder.reliable(),
            false => builder.non_reliable(),
        };
        let builder = match arguments.partitions {
            Some(count) => builder.partitions(count),
            None => builder,
        };
        let builder = match schema {
            // The input has checked each payload, and can name its line.
            Some(tag) => builder
                .schema(SchemaChoice::version(tag.subject, tag.version))
                .validate_payloads(false),
            None => builder,
        };
        let producer = builder.open().await.map_err(failed)?;
        if let Some(warning) = producer.warning() {
            tell!("warning: {warning}");
        }
        Ok(Publisher::Native { producer, under_way: VecDeque::new(), answered: 0 })
    }

    /// How many messages were sent and are not told of.
    pub fn under_way(&self) -> usize {
        match self {
            Publisher::Native { under_way, .. } => under_way.len(),
            Publisher::Compatible { told, .. } => told.len(),
        }
    }

    /// Sends a message.
    ///
    /// # Errors
    /// Why it is not taken.
    pub async fn send(&mut self, message: compat::Message) -> Result<(), Failure> {
        match self {
            Publisher::Compatible { producer, told } => {
                let sent = producer.send(&message).await?;
                told.push(Sent { topic: sent.topic, request: sent.request_id, offset: None });
            }
            Publisher::Native { producer, under_way, .. } => {
                let content = NewMessage::new(message.payload).attributes(message.attributes);
                let content = match &message.key {
                    Some(key) => content.key(key),
                    None => content,
                };
                let sent = producer.enqueue(content).await;
                under_way.push_back(sent.map_err(|error| refused(producer, &error))?);
            }
        }
        Ok(())
    }

    /// Waits for an answer, and tells of all messages that are answered by then. Nothing is lost when this is
    /// not waited for.
    ///
    /// # Errors
    /// Why the oldest message that was not told of was refused.
    pub async fn answered(&mut self) -> Result<Vec<Sent>, Failure> {
        let (producer, under_way, answered) = match self {
            Publisher::Compatible { told, .. } => return Ok(std::mem::take(told)),
            Publisher::Native { producer, under_way, answered } => (producer, under_way, answered),
        };
        let mut told = Vec::new();
        while let Some(oldest) = under_way.front_mut() {
            let answer = match told.is_empty() {
                true => oldest.await,
                false => match oldest.now_or_never() {
                    Some(Ok(sent)) => Ok(sent),
                    // A refusal is told in its turn.
                    _ => break,
                },
            };
            let sent = answer.map_err(|error| refused(producer, &error))?;
            under_way.pop_front();
            *answered += 1;
            told.push(Sent {
                topic: sent.topic().to_owned(),
                request: *answered,
                offset: Some(sent.offset()),
            });
        }
        Ok(told)
    }

    /// How many partitions it publishes to.
    pub fn partition_count(&self) -> usize {
        match self {
            Publisher::Native { producer, .. } => producer.partition_count(),
            Publisher::Compatible { producer, .. } => producer.partition_count(),
        }
    }

    /// Lets the broker know that it is gone.
    ///
    /// # Errors
    /// What the broker said; everything is answered already.
    pub async fn close(self) -> Result<(), Failure> {
        match self {
            Publisher::Native { producer, .. } => producer
                .close()
                .await
                .map_err(|error| wire::failure("the producer cannot be closed", &error)),
            Publisher::Compatible { .. } => Ok(()),
        }
    }
}

fn refused(producer: &danube_sdk::Producer, error: &danube_sdk::Error) -> Failure {
    wire::failure(&format!("message refused by topic `{}`", producer.topic()), error)
}
