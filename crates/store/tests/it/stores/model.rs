//! The model of a topic: plain maps that know nothing of files, copies or stores.

use super::node::{Checked, call};
use bytes::Bytes;
use danube_core::{Epoch, Offset, ProducerId, SubscriptionId, WalSyncMode};
use danube_store::{ReadLimit, TopicLog};
use std::collections::{BTreeMap, BTreeSet};

pub const SUBSCRIPTIONS: [SubscriptionId; 2] = [SubscriptionId(1), SubscriptionId(2)];
pub const PRODUCERS: [ProducerId; 2] = [ProducerId(1), ProducerId(2)];
pub const ALL: ReadLimit = ReadLimit { records_max: usize::MAX, bytes_max: usize::MAX };

/// Payloads by offset.
pub type Messages = BTreeMap<u64, Bytes>;

/// What the catalog and the clients know about a topic.
pub struct Topic {
    pub owner: usize,
    pub former_owners: BTreeSet<usize>,
    pub epoch: Epoch,
    pub sync: WalSyncMode,
    pub drops_finished: bool,
    /// The end of the messages that it shares with its source. A move that copies them ends that.
    pub shared_end: u64,
    /// One past the highest offset that was ever acknowledged.
    pub acknowledged_end: u64,
    /// Whether a power loss or a failover allows the next message to skip offsets.
    pub may_skip: bool,
    pub content: Content,
    /// The earlier contents to which a power loss may take it back, oldest first.
    pub unsynced: Vec<Content>,
    /// The content after the write that is under way.
    pub in_doubt: Option<Content>,
}

#[derive(Clone, Default)]
pub struct Content {
    pub messages: Messages,
    pub end: u64,
    /// The messages that each subscription has finished.
    pub finished: BTreeSet<(SubscriptionId, u64)>,
    /// The messages that retention has been free to delete at some time.
    pub deletable: BTreeSet<u64>,
    /// The last sequence number of each producer, with its offset.
    pub sequences: BTreeMap<ProducerId, (u64, Offset)>,
}

impl Topic {
    pub fn new(owner: usize, sync: WalSyncMode, drops_finished: bool) -> Topic {
        Topic {
            owner,
            former_owners: BTreeSet::new(),
            epoch: Epoch(1),
            sync,
            drops_finished,
            shared_end: 0,
            acknowledged_end: 0,
            may_skip: false,
            content: Content::default(),
            unsynced: Vec::new(),
            in_doubt: None,
        }
    }

    pub fn next_epoch(&self) -> Epoch {
        Epoch(self.epoch.0 + 1)
    }

    /// Records that the write under way was acknowledged.
    pub fn acknowledge(&mut self) {
        let written = self.in_doubt.take().expect("a write is under way");
        let before = std::mem::replace(&mut self.content, written);
        if self.sync != WalSyncMode::FsyncBatch {
            self.unsynced.push(before);
        }
    }
}

impl Content {
    /// Compares `log`, whose messages are `found`, with this content.
    pub fn check(&self, log: &TopicLog, found: &Messages) -> Checked {
        self.check_messages(found, 0)?;
        if log.end().0 != self.end {
            return Err(format!("it ends at {}, not at {}", log.end(), self.end).into());
        }
        for id in SUBSCRIPTIONS {
            let progress = log.subscription(id, Offset(0));
            for offset in found.keys() {
                let expected = self.finished.contains(&(id, *offset));
                if progress.is_finished(Offset(*offset)) != expected {
                    return Err(format!("{id:?} is wrong at offset {offset}: {progress:?}").into());
                }
            }
        }
        let sequences = log.sequences();
        for producer in PRODUCERS {
            let last = sequences.last(producer);
            let expected = self.sequences.get(&producer).copied();
            if last != expected {
                return Err(format!("{producer:?} is at {last:?}, not at {expected:?}").into());
            }
        }
        Ok(())
    }

    /// Checks the result of reading all messages from offset `from` on.
    pub fn check_messages(&self, found: &Messages, from: u64) -> Checked {
        for (offset, payload) in found {
            let expected = self.messages.get(offset);
            if expected != Some(payload) {
                return Err(format!("offset {offset} has {payload:?}, not {expected:?}").into());
            }
        }
        self.check_nothing_is_lost(found, from)
    }

    pub fn check_nothing_is_lost(&self, found: &Messages, from: u64) -> Checked {
        for (offset, payload) in self.messages.range(from..) {
            if found.get(offset) != Some(payload) && !self.deletable.contains(offset) {
                return Err(format!("offset {offset} is lost; it has {:?}", found.keys()).into());
            }
        }
        Ok(())
    }
}

/// Reads all messages from offset `from` on, in batches of at most `limit`.
pub fn read(log: &TopicLog, mut from: u64, limit: ReadLimit) -> Checked<Messages> {
    let mut found = Messages::new();
    loop {
        let batch = call(|done| log.read(Offset(from), limit, done))?;
        let mut lowest = from;
        for (Offset(offset), payload) in batch.records {
            if offset < lowest {
                return Err(format!("a read from {from} goes back to offset {offset}").into());
            }
            lowest = offset + 1;
            found.insert(offset, payload);
        }
        if batch.next >= log.end() {
            return Ok(found);
        }
        if batch.next.0 <= from {
            return Err(format!("a read from {from} does not advance").into());
        }
        from = batch.next.0;
    }
}
