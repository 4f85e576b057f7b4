//! Entry points for the `path` benchmark, which runs the real publish and receive code without a
//! network.
//!
//! This module is not part of the public API and may change without notice.

use crate::session::consumer::measured::ReceiveDriver as Inner;
use crate::session::producer::measured::PublishDriver as Queue;
use bytes::Bytes;

/// Drives the publish path, from enqueueing messages to resolving their receipts.
#[derive(Debug)]
pub struct Publishing(Queue);

impl Publishing {
    /// Creates a producer that sends batches of `batch` messages.
    pub fn new(batch: u32) -> Publishing {
        Publishing(Queue::new(batch))
    }

    /// Publishes one batch of `payload`s, encodes the frame, applies the ack and resolves every
    /// receipt. Returns the number of encoded bytes.
    pub fn round(&mut self, payload: &Bytes) -> usize {
        self.0.round(payload)
    }
}

/// Drives the receive path, from deliveries to acks.
#[derive(Debug)]
pub struct Receiving(Inner);

impl Receiving {
    /// Creates a consumer that receives `batch` copies of `payload` per round.
    pub fn new(batch: u32, payload: &Bytes) -> Receiving {
        Receiving(Inner::new(batch, payload))
    }

    /// Receives one batch of deliveries, reads and acks each message, builds the ack frame and
    /// applies the response. Returns the number of payload bytes read.
    pub fn round(&mut self) -> usize {
        self.0.round()
    }
}
