//! Moves a producer's unstored messages to their new partitions when its topic has grown.
//!
//! Invariant: a message is sent by the new partition count only when every earlier message of the
//! producer has its result, or is ahead of it in the new queues.

use super::PartitionProducer;
use crate::error::{Error, StreamFailure};
use crate::message::{MessageId, key_of};
use crate::stream::producer::batch::SealedBatch;
use crate::stream::producer::receipt::{BatchState, PublishOutcome, Receipt};
use bytes::Bytes;
use danube_core::ids::partition_of;
use danube_core::{FaultKind, Reason, WallMs};
use danube_wire::proto::stream as proto;
use danube_wire::stream::Message;
use danube_wire::unary::decode;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// How often a queue is checked while the broker may still store some of its messages.
const HOLD_INTERVAL: Duration = Duration::from_millis(10);

/// What the partitions of a producer need to follow its topic.
#[derive(Debug, Clone)]
pub(crate) struct Following {
    /// The partition count when the partition's producer is created.
    pub(crate) count: usize,
    /// Notified when a broker refuses messages because partitions were added.
    pub(crate) refused: Arc<Notify>,
}

/// A message that was enqueued again, and its place in the batch that its caller awaits.
struct Rerouted {
    batch: Arc<BatchState>,
    index: u32,
    receipt: Result<Receipt, Error>,
}

/// Waits for the results of what the first `former_count` of `producers` may have stored, and
/// divides their other messages among all of them. Then the caller must switch to `producers`
/// without awaiting anything, because no message is accepted until it has.
pub(crate) async fn reroute(producers: &[Arc<PartitionProducer>], former_count: usize) {
    let former = &producers[..former_count];
    while former.iter().filter(|producer| !producer.inner.lock().queue.hold()).count() > 0 {
        tokio::time::sleep(HOLD_INTERVAL).await;
    }
    // Empty all queues first, because keys also move between the former partitions.
    let taken: Vec<_> = former.iter().map(|own| own.take_unstored(producers.len())).collect();
    let mut rerouted = Vec::new();
    for (source, batches) in taken.iter().enumerate() {
        for batch in batches {
            rerouted.extend(batch.unresolved_messages().map(|(index, encoded)| Rerouted {
                batch: Arc::clone(&batch.state),
                index,
                receipt: put_again(producers, source, encoded),
            }));
        }
    }
    for producer in producers {
        producer.flush();
    }
    tokio::spawn(pass_on_results(rerouted));
}

/// Enqueues a message of the partition `source` in that of its key. Without a key, it stays.
fn put_again(
    producers: &[Arc<PartitionProducer>],
    source: usize,
    encoded: Bytes,
) -> Result<Receipt, Error> {
    let decoded: proto::Message = decode(encoded).map_err(|status| {
        Error::refused(FaultKind::Internal, &producers[source].description, status.message())
    })?;
    let attributes = Vec::from_iter(decoded.attributes);
    let message = Message {
        payload: &decoded.payload,
        publish_time: WallMs(decoded.publish_time),
        attributes: &attributes,
        schema: decoded.schema_id.zip(decoded.schema_version),
        routing_key: decoded.routing_key.as_deref(),
    };
    let key = key_of(message.routing_key, &attributes);
    let target = &producers[key.map_or(source, |key| partition_of(key, producers.len()))];
    target.inner.lock().queue.put_rerouted(&message)
}

async fn pass_on_results(rerouted: Vec<Rerouted>) {
    for Rerouted { batch, index, receipt } in rerouted {
        let result = match receipt {
            Ok(receipt) => receipt.await,
            Err(error) => Err(error),
        };
        let outcome = match result {
            Ok(MessageId { origin, offset }) => PublishOutcome::Stored(origin, offset),
            Err(error) => PublishOutcome::Failed(Box::new(error)),
        };
        batch.resolve(index..index + 1, outcome);
    }
}

impl PartitionProducer {
    /// Empties the held queue. From now on it takes only messages that are routed by `count`.
    fn take_unstored(self: &Arc<PartitionProducer>, count: usize) -> Vec<SealedBatch> {
        let mut batches = Vec::new();
        self.update(|inner| {
            inner.partition_count = count;
            batches = inner.queue.take_unstored();
        });
        batches
    }

    /// Returns the cause with which the producer leaves its broker to open with a new count.
    pub(super) fn reopening(&self) -> StreamFailure {
        let mut reason = "partitions were added".to_owned();
        crate::reason::attach(&mut reason, Reason::PartitionsAdded);
        let why = Error::refused(FaultKind::Retry, &self.description, reason);
        StreamFailure::Transient { why, after: Duration::ZERO }
    }
}
