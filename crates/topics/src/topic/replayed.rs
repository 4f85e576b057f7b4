//! Publishes the copy of a replayed dead letter once, however often an interrupted replay sends it.
//!
//! Invariant: a copy and its [receipt](danube_core::receipts) are in one journal frame.

use super::message::{BatchFault, PublishBatch};
use super::{TopicHandle, TopicIdentity};
use crate::serving_thread::submit_appends;
use bytes::{BufMut, Bytes};
use danube_broker_access::shares::{Holder, Resource};
use danube_broker_telemetry::Clock;
use danube_core::name::ProducerName;
use danube_core::receipts::{Receipt, ReceiptWrite};
use danube_core::{Fault, Offset, ProducerId, SubscriptionId, TopicId};
use danube_store::{Appended, PendingAppends, PlacedProgress, RecordBatchBuilder};
use danube_wire::peer::ReplayOrigin;
use std::sync::Arc;
use tokio::sync::oneshot;

/// Keeps other attempts from writing the same receipt, until it is dropped.
struct ReceiptClaim {
    topic: Arc<TopicIdentity>,
    write: ReceiptWrite,
}

impl Drop for ReceiptClaim {
    fn drop(&mut self) {
        self.topic.pending_receipts.lock().end(&self.write);
    }
}

impl TopicHandle {
    /// Like [`publish`](Self::publish) for the copy of the dead letter `origin`. If that copy is
    /// already stored, returns its offset.
    pub(crate) async fn publish_replayed(
        &self,
        holder: &Holder,
        producer_name: &ProducerName,
        record: &Bytes,
        origin: &ReplayOrigin,
    ) -> Result<Offset, Fault> {
        if self.must_pace(record.len()) {
            Box::pin(self.pace_unary(record.len())).await?;
        }
        let mut handle = self.clone();
        loop {
            match handle.append_replayed(holder, producer_name, record, origin).await? {
                Some(offset) => return Ok(offset),
                None => handle = handle.next_actor().await?,
            }
        }
    }

    /// Returns `None` if the topic's actor has stopped.
    async fn append_replayed(
        &self,
        holder: &Holder,
        producer_name: &ProducerName,
        record: &Bytes,
        origin: &ReplayOrigin,
    ) -> Result<Option<Offset>, Fault> {
        let topic = &self.0.topic;
        let log = self.0.log.as_ref().ok_or_else(|| {
            Fault::precondition(format!("topic `{}` does not store messages", topic.name))
        })?;
        let receipt = Receipt::of_replay(
            TopicId(origin.topic),
            Offset(origin.offset),
            origin.fingerprint,
            Offset(origin.cursor),
        );
        let now = Clock::wall();
        let (write, earlier) = log.read_entries(SubscriptionId::RECEIPTS, |stored| {
            let write = topic.pending_receipts.lock().begin(stored, &[receipt], now);
            (write, receipt.replayed_as(stored))
        });
        let mut write = write.ok_or_else(|| {
            Fault::retry(format!("topic `{}` is still writing an earlier attempt", topic.name))
        })?;
        let records = std::mem::take(&mut write.records);
        let claim = ReceiptClaim { topic: Arc::clone(topic), write };
        if let Some(copy) = earlier.filter(|_| !origin.is_forced) {
            // The earlier attempt may have ended before its copy was durable.
            self.append_with_progress(Vec::new(), records).await?;
            return Ok(Some(copy));
        }
        let progress: PlacedProgress = Box::new(move |copy| {
            records.iter().cloned().chain([receipt.replay_record(copy, now)]).collect()
        });
        let shares = self.0.deps.access.shares();
        let permit = shares.try_take(Resource::PublishBytes, holder, record.len() as u64)?;
        let mut batch = RecordBatchBuilder::with_capacity(1, record.len());
        batch.push(|out| out.put_slice(record));
        let batch = batch.build().ok_or_else(|| Fault::internal("nothing to publish"))?;
        let (reply, response) = oneshot::channel();
        let done = move |result: Result<Appended, BatchFault>| {
            drop(claim);
            drop(reply.send(result.map(|appended| appended.first).map_err(Fault::from)));
        };
        let producer = ProducerId::derive(topic.id, producer_name.as_str());
        let arrived = self.0.deps.clock.elapsed();
        let publish = PublishBatch { producer, batch, arrived, permit, done };
        let mut appends = PendingAppends::default();
        if self.append(log, producer_name, publish, Some(progress), &mut appends).is_err() {
            return Ok(None);
        }
        submit_appends(appends);
        self.await_response(async { Ok(()) }, response).await.map(Some)
    }
}
