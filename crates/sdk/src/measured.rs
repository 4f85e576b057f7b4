//! Entry points for the `path` benchmark, which runs the real publish and receive code without a
//! network.
//!
//! This module is not part of the public API and may change without notice.

use crate::stream::consumer::measured::ReceiveDriver as Inner;
use crate::stream::producer::measured::PublishDriver as Queue;
use bytes::Bytes;

/// A benchmark driver for the producer code, from enqueueing messages to completing their receipts.
#[derive(Debug)]
pub struct Publishing(Queue);

impl Publishing {
    /// Creates a producer that sends batches of `batch` messages.
    pub fn new(batch: u32) -> Publishing {
        Publishing(Queue::new(batch))
    }

    /// Runs one benchmark iteration: publishes a batch of copies of `payload`, encodes the frame,
    /// applies a simulated ack and completes every receipt. Returns the number of encoded bytes.
    pub fn round(&mut self, payload: &Bytes) -> usize {
        self.0.round(payload)
    }
}

/// A benchmark driver for the consumer code, from receiving messages to acknowledging them.
#[derive(Debug)]
pub struct Receiving(Inner);

impl Receiving {
    /// Creates a benchmark consumer that receives `batch` copies of `payload` in each iteration.
    pub fn new(batch: u32, payload: &Bytes) -> Receiving {
        Receiving(Inner::new(batch, payload))
    }

    /// Runs one benchmark iteration: receives a batch of messages, reads and acks each, builds the
    /// ack frame and applies a simulated response. Returns the number of payload bytes read.
    pub fn round(&mut self) -> usize {
        self.0.round()
    }
}
