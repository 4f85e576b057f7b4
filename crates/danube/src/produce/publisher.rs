//! A producer for either client protocol that reports acknowledgements in send order.

use super::Arguments;
use crate::compat::{self, Cluster, ProducerSpec};
use crate::message::{Message, SchemaTag};
use danube_commands::channel::Target;
use danube_commands::eprint_line;
use danube_commands::failure::Failure;
use danube_commands::wire::{self, Wire};
use danube_core::TopicName;
use danube_sdk::{NewMessage, Receipt, SchemaChoice};
use futures::FutureExt;
use serde::Serialize;
use std::collections::VecDeque;
use std::fmt::{self, Display, Formatter};

/// The output record of one acknowledged message.
#[derive(Debug, Serialize)]
pub struct Sent {
    topic: String,
    /// Sequence number of the message within this command, starting at 1.
    request: u64,
    /// The message's offset; the compatible API does not return one.
    #[serde(skip_serializing_if = "Option::is_none")]
    offset: Option<u64>,
}

impl Display for Sent {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "sent topic={} request={}", self.topic, self.request)?;
        self.offset.map_or(Ok(()), |offset| write!(f, " offset={offset}"))
    }
}

/// A producer on the native protocol or the compatible API.
pub enum Publisher {
    /// Pipelines messages over the native protocol.
    Native {
        producer: danube_sdk::Producer,
        /// Receipts of messages awaiting acknowledgement, oldest first.
        pending: VecDeque<Receipt>,
        /// Number of messages acknowledged so far.
        acked: u64,
    },
    /// Sends one message at a time over the compatible API.
    Compatible {
        producer: compat::Producer,
        /// Acknowledged messages not yet returned to the caller.
        receipts: Vec<Sent>,
    },
}

impl Publisher {
    /// Opens a producer as the flags specify, creating the topic if needed.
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
            return Ok(Publisher::Compatible { producer, receipts: Vec::new() });
        }
        let failed =
            |error| wire::failure(&format!("cannot create a producer on topic `{topic}`"), &error);
        let client = broker.client().connect().await.map_err(failed)?;
        let builder = client.producer(topic.as_str()).name(&arguments.producer_name);
        let builder = if arguments.reliable { builder.reliable() } else { builder.non_reliable() };
        let builder = match arguments.partitions {
            Some(count) => builder.partitions(count),
            None => builder,
        };
        let builder = match schema {
            // Payloads were validated on input, where errors can name the line.
            Some(tag) => builder
                .schema(SchemaChoice::version(tag.subject, tag.version))
                .validate_payloads(false),
            None => builder,
        };
        let producer = builder.open().await.map_err(failed)?;
        if let Some(warning) = producer.warning() {
            eprint_line!("warning: {warning}");
        }
        Ok(Publisher::Native { producer, pending: VecDeque::new(), acked: 0 })
    }

    /// Returns the number of sent messages whose acknowledgement has not been returned yet.
    pub fn pending(&self) -> usize {
        match self {
            Publisher::Native { pending, .. } => pending.len(),
            Publisher::Compatible { receipts, .. } => receipts.len(),
        }
    }

    pub async fn send(&mut self, message: Message) -> Result<(), Failure> {
        match self {
            Publisher::Compatible { producer, receipts } => {
                let sent = producer.send(&message).await?;
                receipts.push(Sent { topic: sent.topic, request: sent.request_id, offset: None });
            }
            Publisher::Native { producer, pending, .. } => {
                let content = NewMessage::new(message.payload).attributes(message.attributes);
                let content = match &message.key {
                    Some(key) => content.key(key),
                    None => content,
                };
                let sent = producer.enqueue(content).await;
                pending.push_back(sent.map_err(|error| refused(producer, &error))?);
            }
        }
        Ok(())
    }

    /// Waits for the oldest pending acknowledgement and returns all that are ready. Cancel safe.
    /// Fails if the oldest message was rejected.
    pub async fn next_acks(&mut self) -> Result<Vec<Sent>, Failure> {
        let (producer, pending, acked) = match self {
            Publisher::Compatible { receipts, .. } => return Ok(std::mem::take(receipts)),
            Publisher::Native { producer, pending, acked } => (producer, pending, acked),
        };
        let mut receipts = Vec::new();
        while let Some(oldest) = pending.front_mut() {
            let result = if receipts.is_empty() {
                oldest.await
            } else {
                match oldest.now_or_never() {
                    Some(Ok(sent)) => Ok(sent),
                    // The next call reports a rejection, after the earlier acks are printed.
                    _ => break,
                }
            };
            let sent = result.map_err(|error| refused(producer, &error))?;
            pending.pop_front();
            *acked += 1;
            receipts.push(Sent {
                topic: sent.topic().to_owned(),
                request: *acked,
                offset: Some(sent.offset()),
            });
        }
        Ok(receipts)
    }

    pub fn partition_count(&self) -> usize {
        match self {
            Publisher::Native { producer, .. } => producer.partition_count(),
            Publisher::Compatible { producer, .. } => producer.partition_count(),
        }
    }

    /// Closes the producer. Call it after all messages are acknowledged.
    pub async fn close(self) -> Result<(), Failure> {
        match self {
            Publisher::Native { producer, .. } => producer
                .close()
                .await
                .map_err(|error| wire::failure("cannot close the producer", &error)),
            Publisher::Compatible { .. } => Ok(()),
        }
    }
}

fn refused(producer: &danube_sdk::Producer, error: &danube_sdk::Error) -> Failure {
    wire::failure(&format!("message refused by topic `{}`", producer.topic()), error)
}
