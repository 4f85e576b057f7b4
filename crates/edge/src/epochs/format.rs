//! Stores a topic's forwarding progress (its producer epochs) in the topic's own log. Each epoch is
//! encoded as a deduplication entry of a subscription id that is reserved for this purpose. See
//! `docs/formats/edge.md`.

use super::{ProducerEpoch, ProducerEpochs};
use danube_core::delivery::ProgressRecord;
use danube_core::delivery::records::{DedupEntry, TaskStep};
use danube_core::receipts::StoredEntries;
use danube_core::task::KeyHash;
use danube_core::{Offset, SubscriptionId, WallMs};
use std::ops::Range;

impl ProducerEpoch {
    fn key(&self) -> KeyHash {
        KeyHash((u128::from(self.first) << 64 | u128::from(self.id)).to_be_bytes())
    }

    fn is_in(&self, stored: &StoredEntries) -> bool {
        stored.contains_key(&self.key())
    }

    fn encode(&self) -> (KeyHash, DedupEntry) {
        let after = self.target.map(|target| Offset(target.into()));
        (self.key(), DedupEntry { offset: Offset(self.stored), until: WallMs(self.settled), after })
    }

    fn decode((key, entry): (&KeyHash, &DedupEntry)) -> ProducerEpoch {
        let key = u128::from_be_bytes(key.0);
        ProducerEpoch {
            id: key as u64,
            first: (key >> 64) as u64,
            stored: entry.offset.0,
            settled: entry.until.0,
            target: entry.after.and_then(|target| u32::try_from(target.0).ok()),
            sent: None,
        }
    }
}

impl ProducerEpochs {
    /// Decodes a topic's `stored` producer epochs, and starts a new epoch with the given `id`.
    /// `log` is the range of offsets that the topic's log holds.
    pub(crate) fn load(stored: &StoredEntries, log: Range<u64>, id: u64) -> ProducerEpochs {
        ProducerEpochs::start(stored.iter().map(ProducerEpoch::decode).collect(), log, id)
    }

    /// Returns whether the messages of the producer epoch at `index` may be sent. The saved state,
    /// `stored`, must contain that epoch, and must record every message that earlier epochs have
    /// dropped or dead-lettered. Otherwise a crash could cause those messages to be sent out of
    /// order, after this epoch's.
    pub(crate) fn is_durable(&self, index: usize, stored: &StoredEntries) -> bool {
        let is_saved = |epoch: &ProducerEpoch| {
            stored.get(&epoch.key()).is_some_and(|entry| entry.until.0 == epoch.settled)
        };
        self.0[index].is_in(stored)
            && self.0[..index].iter().all(|epoch| epoch.stored == epoch.settled || is_saved(epoch))
    }

    /// Returns whether the unsaved [`changes`](Self::changes) to the producer epochs must be
    /// fsynced, because an epoch's messages cannot be sent until those changes are durable.
    pub(crate) fn needs_sync(&self, stored: &StoredEntries) -> bool {
        !self.0.iter().all(|epoch| epoch.is_in(stored))
            || !self.is_durable(self.0.len() - 1, stored)
    }

    /// Returns the log records that bring the saved producer epochs, `stored`, up to date with
    /// those in memory. The caller must write the records atomically.
    pub(crate) fn changes(&self, stored: &StoredEntries) -> Vec<ProgressRecord> {
        let current: StoredEntries = self.0.iter().map(ProducerEpoch::encode).collect();
        let removed = stored.keys().filter(|key| !current.contains_key(key));
        let changed = current.keys().filter(|key| stored.get(key) != current.get(key));
        let record = |key: &KeyHash| ProgressRecord {
            subscription: SubscriptionId::EDGE_EPOCHS,
            step: TaskStep::Dedup(*key, current.get(key).copied()).into(),
        };
        removed.chain(changed).map(record).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn an_epoch_matches_the_golden_file() {
        let epoch = ProducerEpoch {
            stored: 300,
            settled: 302,
            target: Some(7),
            ..ProducerEpoch::new(0xabcd, 256)
        };
        let (key, DedupEntry { offset, after, until }) = epoch.encode();
        let key = u128::from_be_bytes(key.0);
        let id = SubscriptionId::EDGE_EPOCHS;
        expect_test::expect_file!["../../../../docs/formats/golden/edge-run.txt"]
            .assert_eq(&format!("{id} {key:032x} {offset} {until} {}\n", after.unwrap()));
    }

    proptest! {
        #[test]
        fn an_epoch_round_trips(
            [id, first, stored, settled] in any::<[u64; 4]>(), target in any::<Option<u32>>()
        ) {
            let epoch = ProducerEpoch { id, first, stored, settled, target, sent: None };
            let (key, entry) = epoch.encode();
            prop_assert_eq!(ProducerEpoch::decode((&key, &entry)), epoch);
        }
    }
}
