//! Charges the messages that a subscription holds in memory to a caller's share of the broker's
//! memory.
//!
//! The client that last attached or pulled is charged for the whole subscription. Once two thirds
//! of its memory share are used, its subscriptions read and queue only a little at a time, so that
//! slow consumers leave memory for the others. A read that does not fit at all is discarded, and
//! the engine repeats it later.

use super::{ReliableSubscription, Turn};
use danube_broker_access::shares::{Account, Permit};
use danube_broker_access::token_ref::{TokenRef, is_revoked};
use danube_catalog::Catalog;
use danube_core::Fault;
use danube_core::delivery::{EngineEvent, SHORT_MEMORY_BYTES};
use danube_store::ReadBatch;

pub(in crate::topic::reliable) struct MemoryCharge {
    /// The reserved memory. It grows with a read and shrinks about once a second, so a steady flow
    /// rarely locks the pool.
    permit: Permit,
    /// The access token with which the client that is charged for this memory last attached or
    /// pulled.
    token: Option<TokenRef>,
    /// The memory limit error for which the last batch read from the log was discarded.
    pub(super) refusal: Option<Box<Fault>>,
}

impl MemoryCharge {
    pub(super) fn new(account: &Account) -> MemoryCharge {
        MemoryCharge { permit: account.empty_permit(), token: None, refusal: None }
    }

    /// Charges the subscription's memory to `account` from now on, if it fits in that account's
    /// share.
    pub(in crate::topic::reliable) fn transfer_to(
        &mut self,
        account: &Account,
        token: Option<&TokenRef>,
    ) {
        if account != self.permit.account() {
            let Some(permit) = account.take_if_free(self.permit.amount()) else { return };
            self.permit = permit;
        }
        self.token = token.cloned();
    }
}

impl ReliableSubscription {
    /// Reserves memory for a batch that was read from the log, and truncates the batch if memory is
    /// low. Returns `false` if the batch must be discarded.
    pub(super) fn charge_read(&mut self, turn: &mut Turn<'_>, batch: &mut ReadBatch) -> bool {
        let was_short = self.engine.is_memory_short();
        let missing = self.missing_bytes(batch);
        if missing == 0 && !was_short {
            return true;
        }
        let is_short = !self.memory.permit.account().has_headroom_after(missing);
        if is_short != was_short {
            self.step(turn, EngineEvent::MemoryChanged { is_short });
        }
        if is_short {
            shorten(batch);
        }
        let missing = self.missing_bytes(batch);
        self.memory.refusal = self.memory.permit.try_grow(missing).err().map(Box::new);
        if self.memory.refusal.is_none() {
            return true;
        }
        // Subscriptions that keep memory while they wait for more could block each other forever.
        self.step(turn, EngineEvent::BodiesReclaimed);
        false
    }

    fn missing_bytes(&self, batch: &ReadBatch) -> u64 {
        let bytes: usize = batch.records.iter().map(|(_, record)| record.len()).sum();
        (self.engine.held_bytes() + bytes as u64).saturating_sub(self.memory.permit.amount())
    }

    /// Moves the subscription's memory charge from a client to `namespace` if that client's access
    /// token has been revoked.
    pub(super) fn replace_revoked_payer(
        &mut self,
        turn: &mut Turn<'_>,
        view: &Catalog,
        namespace: &Account,
    ) {
        if !is_revoked(view, self.memory.token.as_ref()) {
            return;
        }
        self.memory = MemoryCharge::new(namespace);
        self.step(turn, EngineEvent::BodiesReclaimed);
        // If the queued deliveries do not fit in the namespace's memory share now, they are charged
        // along with the next read from the log.
        if let Some(permit) = namespace.take_if_free(self.engine.held_bytes()) {
            self.memory.permit = permit;
        }
    }

    /// Gives back the memory that is no longer in use, and all of it if no consumer is connected.
    pub(in crate::topic::reliable) fn release_memory(&mut self, turn: &mut Turn<'_>) {
        if self.engine.held_bytes() > 0 && !self.engine.members().any_open() {
            self.step(turn, EngineEvent::BodiesReclaimed);
        }
        self.memory.permit.shrink_to(self.engine.held_bytes());
        if self.bodies.copy_waiting(self.streams.values()) {
            // Waking the actor schedules another call of this method, even if the topic is
            // otherwise idle.
            turn.signals.wake();
        }
    }
}

/// Keeps the records that begin within the first [`SHORT_MEMORY_BYTES`].
fn shorten(batch: &mut ReadBatch) {
    let mut bytes = 0;
    let first_dropped = batch.records.iter().position(|(_, record)| {
        let is_beyond = bytes >= SHORT_MEMORY_BYTES;
        bytes += record.len() as u64;
        is_beyond
    });
    if let Some(index) = first_dropped {
        batch.next = batch.records[index].0;
        batch.records.truncate(index);
    }
}
