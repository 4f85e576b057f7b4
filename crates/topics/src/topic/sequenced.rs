//! Idempotent publishing for a client without a stream.
//!
//! A producer without a stream is opened by its first batch. It adopts the log's current epoch,
//! because a request and its repeat may run at the same time and must not fence each other.

use super::TopicHandle;
use super::message::BatchFault;
use super::producers::{ANONYMOUS, ANONYMOUS_NAME};
use super::publish::append_fault;
use bytes::Bytes;
use danube_broker_access::shares::Holder;
use danube_core::sequence::{BatchOrigin, SequenceRefusal};
use danube_core::{Fault, Offset};
use danube_store::WritePurpose;
use tokio::sync::oneshot;

/// A batch is tried again if its producer is evicted or opened by another request meanwhile.
const TRIES: usize = 3;

impl TopicHandle {
    /// Like [`publish_anonymously`](Self::publish_anonymously), but a repeated batch is not stored
    /// again and returns its original offset. The epoch of `origin` is ignored, and a
    /// non-reliable topic ignores all of it. A filling disk accepts the records for longer if they
    /// `are_spawned` by a task.
    pub async fn publish_sequenced(
        &self,
        holder: &Holder,
        origin: BatchOrigin,
        records: &[Bytes],
        are_spawned: bool,
    ) -> Result<Offset, Fault> {
        let Some(log) = &self.0.log else { return self.publish_anonymously(holder, records).await };
        let topic = &self.0.topic;
        let BatchOrigin { producer, first_sequence, .. } = origin;
        let mut epoch = log.producer_epoch(producer);
        for _ in 0..TRIES {
            let current = match epoch {
                Some(epoch) => epoch,
                None => {
                    let write = self.write_token()?;
                    let (reply, response) = oneshot::channel();
                    log.open_producer(producer, move |opened| {
                        drop((reply.send(Ok(opened)), write));
                    });
                    let opened = self.await_response(async { Ok(()) }, response).await?;
                    opened.map_err(|error| append_fault(topic, &error))?.epoch
                }
            };
            let origin = Some(BatchOrigin { epoch: current, ..origin });
            let purpose = are_spawned.then_some(WritePurpose::Spawned);
            let published =
                self.publish_from(holder, ANONYMOUS, &ANONYMOUS_NAME, origin, records, purpose);
            let refusal = match published.await? {
                Err(BatchFault::Sequence(refusal)) => refusal,
                result => return result.map_err(Fault::from),
            };
            epoch = match refusal {
                SequenceRefusal::Unknown => None,
                SequenceRefusal::Fenced { epoch } => Some(epoch),
                SequenceRefusal::OtherContent { .. } => {
                    return Err(Fault::precondition(format!("topic `{}`: {refusal}", topic.name)));
                }
                SequenceRefusal::OutOfOrder { last } if last < first_sequence => break,
                SequenceRefusal::OutOfOrder { last } | SequenceRefusal::Forgotten { last } => {
                    return Err(Fault::precondition(format!(
                        "topic `{}`: the producer has reached sequence number {last}, and the \
                         messages from {first_sequence} are not a repeat of recent ones; an \
                         earlier request may have stored them",
                        topic.name
                    )));
                }
            };
        }
        Err(Fault::retry(format!(
            "topic `{}`: another request of the producer is being stored; send this one again",
            topic.name
        )))
    }
}
