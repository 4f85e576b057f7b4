//! Drives a producer's send queue without a network, for the `path` benchmark.

use super::batch::{FrameBudget, Resolution};
use super::queue::{BatchLimits, SendQueue};
use crate::message::NewMessage;
use bytes::{Bytes, BytesMut};
use danube_wire::proto::stream::{ProducerOpened, PublishAck};
use danube_wire::stream::ClientFrame;
use futures::FutureExt;
use std::time::{Duration, Instant};

/// A benchmark driver: a producer's send queue, with a buffer that replaces the network connection.
#[derive(Debug)]
pub(crate) struct PublishDriver {
    queue: SendQueue,
    batch: u32,
    offset: u64,
    connection: BytesMut,
}

impl PublishDriver {
    pub(crate) fn new(batch: u32) -> PublishDriver {
        let limits = BatchLimits {
            batch_messages_max: batch,
            batch_bytes_max: usize::MAX,
            linger: Duration::ZERO,
            timeout: Duration::from_secs(30),
        };
        let mut queue = SendQueue::new("a measured producer".into(), "/default/t".into(), limits);
        let opened = ProducerOpened {
            window_batches: 16,
            window_bytes: u64::MAX,
            ..ProducerOpened::default()
        };
        queue.attached(&opened, "http://127.0.0.1:6650");
        PublishDriver { queue, batch, offset: 0, connection: BytesMut::new() }
    }

    pub(crate) fn round(&mut self, payload: &Bytes) -> usize {
        let mut receipts = Vec::with_capacity(self.batch as usize);
        for _ in 0..self.batch {
            let message = NewMessage::new(payload.clone());
            let put = self.queue.put(&message.to_wire(), Instant::now);
            receipts.push(put.expect("the producer is open").expect("the window has capacity"));
        }
        let mut frame = ClientFrame::default();
        self.queue.take(1, Instant::now(), &mut FrameBudget::full(), &mut frame.batches);
        self.connection.clear();
        self.connection.reserve(frame.encoded_len());
        frame.write(&mut self.connection);
        let [batch] = &frame.batches[..] else { panic!("one full batch") };
        let first_sequence = batch.first_sequence;
        drop(frame);
        let first_offset = self.offset;
        let count = self.batch;
        self.queue.acked(&PublishAck { producer: 1, first_sequence, first_offset, count });
        self.offset += u64::from(count);
        self.queue.resolutions().into_iter().for_each(Resolution::deliver);
        for receipt in receipts {
            receipt.now_or_never().expect("the receipt is resolved").expect("stored");
        }
        self.connection.len()
    }
}
