//! The record of the objects that a history must not lose.

use bytes::Bytes;
use std::collections::BTreeMap;

/// What the clients have been told.
#[derive(Default)]
pub(super) struct Ledger {
    /// The content of each object whose write was acknowledged or that was read, by its number.
    pub objects: BTreeMap<u64, Bytes>,
    pub next: u64,
    /// Objects below this number may have been deleted.
    pub deleted_below: u64,
    /// The number after that of the owner's last acknowledged write.
    pub owner_end: u64,
    /// Every replica had the objects below this number before a majority was destroyed.
    pub copied_end: Option<u64>,
    /// Whether a majority of the present epoch was destroyed, which may lose the later objects.
    pub is_majority_destroyed: bool,
    pub epoch: u64,
    pub violation: Option<String>,
}

impl Ledger {
    /// An owner that forms its group again vouches only for its own writes. Other brokers write to
    /// a real log only to fence it, and the owner's next generation cancels their failovers.
    pub(super) fn enter_epoch(&mut self, epoch: u64) {
        if epoch > self.epoch {
            self.epoch = epoch;
            if std::mem::take(&mut self.is_majority_destroyed) {
                self.owner_end = self.copied_end.expect("it is set before the destruction");
            }
            self.next = self.owner_end.max(self.deleted_below);
            let excused = self.objects.split_off(&self.next).len();
            println!("epoch {epoch} may lack {excused} objects");
        }
    }

    pub(super) fn observe(&mut self, epoch: u64, number: u64, content: Bytes) {
        if epoch < self.epoch {
            return;
        }
        if number >= self.deleted_below
            && *self.objects.entry(number).or_insert(content.clone()) != content
        {
            self.violation.get_or_insert(format!("object {number} was lost and created again"));
        }
        self.next = self.next.max(number + 1);
    }
}
