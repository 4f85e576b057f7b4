//! Guards that give each batch and settlement exactly one response, whatever becomes of its topic.

use super::{Outbox, OutboxState, refusal};
use danube_broker_topics::topic::BatchFault;
use danube_core::Fault;
use danube_store::Appended;
use danube_wire::proto::stream as proto;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

/// Guard that queues the response to one published batch when dropped. The client therefore gets a
/// response even if the batch never reaches the log, for example because its topic stops.
pub(in crate::stream) struct PendingPublish {
    outbox: Arc<Outbox>,
    /// The producer's count of batches that await a response.
    pending: Arc<AtomicU32>,
    producer: u32,
    first_sequence: u64,
    count: u32,
    result: Option<Result<Appended, BatchFault>>,
}

impl PendingPublish {
    /// Counts a batch as pending, for both the stream and its producer, until the returned guard
    /// is dropped.
    pub(in crate::stream) fn register(
        outbox: &Arc<Outbox>,
        pending: &Arc<AtomicU32>,
        producer: u32,
        first_sequence: u64,
        count: u32,
    ) -> PendingPublish {
        pending.fetch_add(1, Ordering::AcqRel);
        outbox.state.lock().pending += 1;
        let outbox = Arc::clone(outbox);
        let pending = Arc::clone(pending);
        PendingPublish { outbox, pending, producer, first_sequence, count, result: None }
    }

    /// Queues the batch's ack or refusal for the client.
    pub(in crate::stream) fn complete(mut self, result: Result<Appended, BatchFault>) {
        self.result = Some(result);
    }
}

impl Drop for PendingPublish {
    fn drop(&mut self) {
        let moved = || Err(BatchFault::Moved("the topic stopped; open the producer again".into()));
        let result = self.result.take().unwrap_or_else(moved);
        let producer = self.producer;
        let first_sequence = self.first_sequence;
        self.outbox.update_and_wake(|state| {
            self.pending.fetch_sub(1, Ordering::AcqRel);
            state.pending -= 1;
            match result {
                Ok(appended) => state.acknowledge(producer, first_sequence, appended),
                Err(fault) => {
                    let refused = refusal(producer, first_sequence, self.count, fault.into());
                    state.ready.refusals.push(refused);
                }
            }
            state.close_idle_producers();
        });
    }
}

impl OutboxState {
    /// Queues a publish ack, merging it into the previous one if both sequence numbers and offsets
    /// are contiguous.
    fn acknowledge(&mut self, producer: u32, first_sequence: u64, appended: Appended) {
        let Appended { first, count } = appended;
        if let Some(last) = self.ready.acks.last_mut()
            && last.producer == producer
            && last.first_sequence + u64::from(last.count) == first_sequence
            && last.first_offset + u64::from(last.count) == first.0
            && let Some(merged) = last.count.checked_add(count)
        {
            last.count = merged;
            return;
        }
        let first_offset = first.0;
        self.ready.acks.push(proto::PublishAck { producer, first_sequence, first_offset, count });
    }
}

/// Guard that queues the response to one settlement (acks, nacks, lease extensions) when dropped.
/// The client therefore gets a response even if the topic fails before it processes the settlement.
pub(in crate::stream) struct PendingSettlement {
    outbox: Arc<Outbox>,
    consumer: u32,
    /// The queue number and the request ID of the settlement.
    request: (u32, u64),
    settled: Option<Result<proto::Settled, Fault>>,
    refused: Vec<proto::AppendRefusal>,
}

impl PendingSettlement {
    /// Counts a consumer's settlement as pending until the returned guard is dropped.
    pub(in crate::stream) fn register(
        outbox: &Arc<Outbox>,
        consumer: u32,
        queue: u32,
        id: u64,
    ) -> PendingSettlement {
        let mut state = outbox.state.lock();
        state.pending += 1;
        if let Some(consumer) = state.consumers.get_mut(&consumer) {
            consumer.pending += 1;
        }
        drop(state);
        PendingSettlement {
            outbox: Arc::clone(outbox),
            consumer,
            request: (queue, id),
            settled: None,
            refused: Vec::new(),
        }
    }

    /// Queues the settlement's response for the client.
    pub(in crate::stream) fn complete(
        mut self,
        settled: proto::Settled,
        refused: Vec<proto::AppendRefusal>,
    ) {
        self.settled = Some(Ok(settled));
        self.refused = refused;
    }

    /// Tells the client that the settlement has failed.
    pub(in crate::stream) fn fail(mut self, fault: Fault) {
        self.settled = Some(Err(fault));
    }
}

impl Drop for PendingSettlement {
    fn drop(&mut self) {
        let settled = self.settled.take().unwrap_or_else(|| {
            Err(Fault::retry("the topic stopped before it processed this request; try again"))
        });
        let refused = std::mem::take(&mut self.refused);
        self.outbox.update_and_wake(|state| {
            state.pending -= 1;
            match settled {
                Ok(settled) => state.settled(settled, refused),
                Err(fault) => state.settlement_failed(self.request.0, self.request.1, fault),
            }
            if let Some(consumer) = state.consumers.get_mut(&self.consumer) {
                consumer.pending -= 1;
                if consumer.pending == 0 && consumer.is_closing {
                    state.close_consumer(self.consumer);
                }
            }
        });
    }
}
