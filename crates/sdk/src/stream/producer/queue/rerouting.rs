//! Takes the messages out of a send queue whose topic has got more partitions.
//!
//! Invariant: a message leaves the queue only if the broker has certainly not stored it.

use super::SendQueue;
use crate::error::Error;
use crate::stream::producer::batch::SealedBatch;
use crate::stream::producer::receipt::{BatchState, Receipt};
use danube_wire::stream::Message;
use std::sync::{Arc, Weak};
use std::time::Instant;

#[derive(Debug, Default)]
pub(super) struct Rerouting {
    /// Whether batches that have no sequence numbers yet are held back.
    is_holding: bool,
    /// The sequence number from which the broker refuses everything, until the producer reopens.
    pub(super) refused_from: Option<u64>,
    /// The batches that were taken out. A flush still waits for them.
    taken: Vec<Weak<BatchState>>,
}

impl Rerouting {
    pub(super) fn unresolved(&self) -> impl Iterator<Item = Arc<BatchState>> {
        self.taken.iter().filter_map(Weak::upgrade).filter(|state| !state.is_resolved())
    }

    pub(super) fn on_refused(&mut self, sequence: u64) {
        self.refused_from = Some(self.refused_from.map_or(sequence, |from| from.min(sequence)));
    }
}

impl SendQueue {
    /// Returns whether the next batch to send must stay, to be [taken out](Self::take_unstored).
    pub(super) fn awaits_rerouting(&self) -> bool {
        self.rerouting.is_holding
            && self.batches.get(self.in_flight).is_none_or(|batch| batch.first_sequence == 0)
    }

    /// Stops sending new batches. Returns whether every remaining message is certainly not stored,
    /// which then stays so.
    pub(in crate::stream::producer) fn hold(&mut self) -> bool {
        self.rerouting.is_holding = true;
        let refused_from = self.rerouting.refused_from.unwrap_or(u64::MAX);
        if self.batches.iter().any(|batch| (1..refused_from).contains(&batch.first_sequence)) {
            return false;
        }
        for batch in &mut self.batches {
            batch.first_sequence = 0;
        }
        self.in_flight = 0;
        self.in_flight_bytes = 0;
        self.backoff = None;
        true
    }

    /// Empties a queue for which [`hold`](Self::hold) has returned true, and ends the hold.
    pub(in crate::stream::producer) fn take_unstored(&mut self) -> Vec<SealedBatch> {
        self.seal();
        self.bytes = 0;
        self.rerouting.is_holding = false;
        let batches = Vec::from(std::mem::take(&mut self.batches));
        let states = batches.iter().map(|batch| Arc::clone(&batch.state));
        let unresolved = self.rerouting.unresolved().chain(states);
        let taken = unresolved.map(|state| Arc::downgrade(&state)).collect();
        self.rerouting.taken = taken;
        batches
    }

    /// Adds a message that was taken out of a queue, even if the flow-control window is full.
    ///
    /// # Errors
    /// Fails if the producer has failed permanently.
    pub(in crate::stream::producer) fn put_rerouted(
        &mut self,
        message: &Message<'_>,
    ) -> Result<Receipt, Error> {
        if let Some(error) = &self.fatal_error {
            return Err(error.clone());
        }
        Ok(self.append(message, message.encoded_len(), Instant::now))
    }
}
