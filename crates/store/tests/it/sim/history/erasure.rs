//! Erases expired and deleted messages during a history, and checks that no file has them
//! afterwards. The topics' oracles check that nothing else is lost, also if a crash interrupts it.

use super::History;
use crate::sim::oracle::Violation;
use crate::sim::requests;
use danube_core::Epoch;
use danube_store::{ErasureTicket, ReadLimit, Store, Tuning};
use std::collections::BTreeSet;

/// Long enough that only a request begins an erasure, which keeps a history deterministic.
const ERASE_AFTER_MS: u64 = 3_600_000;
const MESSAGE_PREFIX: &str = "message ";

impl History {
    /// Turns erasing on if this history has it, so each process first writes without it.
    pub(super) fn request_erasure(&self, store: &Store) -> Option<ErasureTicket> {
        let erase_after_ms = self.erases.then_some(ERASE_AFTER_MS);
        store.tune(Tuning { erase_after_ms, ..Tuning::default() });
        store.erase_soon()
    }

    pub(super) fn check_erasure(
        &mut self,
        store: &Store,
        ticket: ErasureTicket,
    ) -> Result<(), Violation> {
        if self.disk.crashed().is_some() {
            self.counts.erasures_cut += u64::from(!store.has_erased(ticket));
            return Ok(());
        }
        // Damaged files stay, and background threads let more messages expire during the search.
        let is_damaged = self.counts.flips > 0 || self.disk.has_unavoidable_loss();
        if !self.faultless || is_damaged || self.options.background {
            return Ok(());
        }
        if !store.has_erased(ticket) {
            return Err("an erasure did not finish although no fault was injected".to_owned());
        }
        let mut readable = BTreeSet::new();
        let ids = self.topics.iter().map(|topic| topic.id).chain(self.pending_deletions.clone());
        for id in ids.filter(|id| store.has_topic(*id)) {
            let limit = ReadLimit { records_max: usize::MAX, bytes_max: usize::MAX };
            match requests::read_all(&store.topic(id, Epoch(1)), limit) {
                Ok(messages) => {
                    readable.extend(messages.iter().flat_map(|(_, bytes)| numbers_in(bytes)));
                }
                Err(_) if self.disk.crashed().is_some() => return Ok(()),
                Err(error) => return Err(format!("topic {} after an erasure: {error}", id.0)),
            }
        }
        self.counts.erased += 1;
        for path in self.disk.names() {
            if let Some(number) = numbers_in(&self.disk.content(&path)).difference(&readable).next()
            {
                return Err(format!("{} still has message {number}", path.display()));
            }
        }
        Ok(())
    }
}

/// Returns the numbers of the messages whose beginning is in `bytes`.
fn numbers_in(bytes: &[u8]) -> BTreeSet<u64> {
    let text = String::from_utf8_lossy(bytes);
    let rests = text.split(MESSAGE_PREFIX).skip(1);
    rests.filter_map(|rest| rest.split_once(" of ")?.0.parse().ok()).collect()
}
