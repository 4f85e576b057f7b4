//! A minimal producer that publishes to the cluster over one broker stream. Its caller supplies
//! the sequence numbers, and does all retrying.

use super::broker_stream::{Answer, BrokerStream};
use crate::window::BATCHES_MAX;
use danube_core::Fault;
use danube_wire::proto::stream::{OpenProducer, PartitionOwner, ProducerOpened};
use danube_wire::stream::{Batch, ClientFrame, EncodedMessages};
use std::sync::Arc;
use tokio::sync::mpsc;

pub(crate) const BATCH_MESSAGES_MAX: usize = 1_024;

pub(super) enum Opening {
    Opened(Producer),
    /// The contacted broker does not serve the topic. Holds the broker that owns the topic's first
    /// partition, if one was named.
    Elsewhere(Option<PartitionOwner>),
}

/// An open producer on one stream. Dropping it closes the producer.
pub(crate) struct Producer {
    pub(crate) stream: Arc<BrokerStream>,
    pub(crate) opened: ProducerOpened,
    id: u32,
    answers: mpsc::Receiver<Answer>,
}

impl Producer {
    /// Asks the stream's broker to open a producer. There is no timeout, because an abandoned
    /// request could arrive late and fence the producer opened after it. The broker bounds its own
    /// work, and the stream detects a dead link.
    pub(super) async fn open(
        stream: &Arc<BrokerStream>,
        open: OpenProducer,
    ) -> Result<Opening, Fault> {
        // The channel cannot overflow: each message in flight gets at most one ack or refusal.
        let (sender, answers) = mpsc::channel(BATCHES_MAX * BATCH_MESSAGES_MAX);
        let id = stream.add_producer(sender);
        let opened = ProducerOpened::default();
        let mut producer = Producer { stream: Arc::clone(stream), opened, id, answers };
        let mut frame = ClientFrame::default();
        frame.rest.open_producers.push(OpenProducer { producer: id, ..open });
        stream.send(frame);
        match producer.answer().await? {
            Answer::Opened(opened) => {
                producer.opened = opened;
                Ok(Opening::Opened(producer))
            }
            Answer::Located(found) => Ok(Opening::Elsewhere(found.partitions.into_iter().next())),
            Answer::Refused(refusal) if refusal.retry_after_ms == 0 => {
                Err(Fault::precondition(refusal.reason))
            }
            Answer::Refused(refusal) => Err(Fault::retry(refusal.reason)),
            Answer::Ack(_) => Err(Answer::unexpected()),
        }
    }

    /// Returns the id and latest version of the topic's schema, as of when this producer was
    /// opened.
    pub(crate) fn schema(&self) -> Option<(u64, u32)> {
        self.opened.schema_id.zip(self.opened.schema_version)
    }

    pub(crate) fn send(&self, first_sequence: u64, messages: EncodedMessages) {
        let batches = vec![Batch { producer: self.id, first_sequence, messages }];
        self.stream.send(ClientFrame { batches, ..ClientFrame::default() });
    }

    /// Waits for the broker's next answer to this producer. Cancel-safe.
    pub(crate) async fn answer(&mut self) -> Result<Answer, Fault> {
        tokio::select! {
            biased;
            Some(answer) = self.answers.recv() => Ok(answer),
            fault = self.stream.ended() => Err(fault),
        }
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        self.stream.close_producer(self.id);
    }
}
