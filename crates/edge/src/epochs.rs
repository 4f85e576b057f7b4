//! The producer epochs of one topic, and the decision where to resume sending after a reconnect.
//!
//! A producer epoch is a range of the local log that is forwarded under one producer name. It
//! extends from its first offset to the next epoch's first offset, and its messages have the
//! sequence numbers `offset - first + 1`. It is unrelated to the ownership epoch of a topic.
//!
//! Invariants: within an epoch, a sequence number never identifies two different messages, and an
//! epoch is sent only when all earlier epochs are finished.

mod format;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

/// Maximum number of fully forwarded producer epochs (log ranges) that are remembered, to send them
/// again if the cluster loses the end of its log.
const FINISHED_EPOCHS_MAX: usize = 16;
/// Maximum number of consecutive dead-lettered messages for which placeholders (skip markers) are
/// sent when forwarding resumes. A longer gap starts a new producer epoch instead.
const SKIPPED_MAX: u64 = 256;

/// A range of the local log that is forwarded under one producer name, and its progress. Invariant:
/// `first <= stored <= settled <=` the next epoch's `first`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ProducerEpoch {
    pub(crate) id: u64,
    pub(crate) first: u64,
    /// The offset after the last message that the cluster has confirmed.
    stored: u64,
    /// Every message below this offset has been forwarded, dead-lettered or dropped.
    pub(crate) settled: u64,
    /// The id of the destination topic in the cluster, once it is known.
    target: Option<u32>,
    /// The offset after the last message ever sent under this producer name. `None` (unknown) if
    /// the producer epoch was loaded from disk.
    sent: Option<u64>,
}

impl ProducerEpoch {
    fn new(id: u64, first: u64) -> ProducerEpoch {
        ProducerEpoch { id, first, stored: first, settled: first, target: None, sent: Some(first) }
    }
}

/// What the cluster reported when the edge opened a producer, which determines where sending
/// resumes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Opened {
    pub(crate) last_sequence: u64,
    pub(crate) target: u32,
    /// Whether the cluster's topic has seen so many edge producers that it evicts their
    /// deduplication state.
    pub(crate) evicts: bool,
    /// Whether the cluster has confirmed, on the same stream, that all earlier producer epochs
    /// (log ranges) have nothing left to send.
    pub(crate) follows_finished: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Resume {
    /// Open a producer for the previous producer epoch (log range) first, because the cluster may
    /// have lost the last messages of that range too.
    Back,
    /// Open a producer for the producer epoch (log range) at this index. All earlier epochs have
    /// nothing left to send.
    Forward(usize),
    /// Resume sending through the open producer, from this local offset.
    Send(u64),
}

/// The producer epochs of one topic, in offset order: the ranges of its log that are each forwarded
/// under one producer name. There is at least one, and the last is open-ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ProducerEpochs(Vec<ProducerEpoch>);

impl ProducerEpochs {
    /// Closes the producer epochs loaded from disk, and starts a new epoch with a new producer name
    /// at the end of the log. Reusing the old name is unsafe: a clone of this data directory may
    /// have sent different messages under it.
    fn start(mut stored: Vec<ProducerEpoch>, log: std::ops::Range<u64>, id: u64) -> ProducerEpochs {
        let first = if stored.is_empty() { log.start } else { log.end };
        stored.retain(|epoch| epoch.first < first);
        let mut end = first;
        for epoch in stored.iter_mut().rev() {
            epoch.settled = epoch.settled.clamp(epoch.first, end);
            epoch.stored = epoch.stored.clamp(epoch.first, epoch.settled);
            end = epoch.first;
        }
        stored.push(ProducerEpoch::new(id, first));
        ProducerEpochs(stored)
    }

    pub(crate) fn get(&self, index: usize) -> ProducerEpoch {
        self.0[index]
    }

    pub(crate) fn end(&self, index: usize) -> u64 {
        self.0.get(index + 1).map_or(u64::MAX, |next| next.first)
    }

    pub(crate) fn first_unfinished(&self) -> usize {
        self.0.windows(2).take_while(|pair| pair[0].settled == pair[1].first).count()
    }

    /// Returns the offset of the first message that still has to be forwarded.
    pub(crate) fn cursor(&self) -> u64 {
        self.0[self.first_unfinished()].settled
    }

    /// Returns the offsets that were dead-lettered or dropped between the last message that the
    /// cluster confirmed and the first one still to be forwarded. After a restart, placeholders
    /// (skip markers) are sent for them to keep the sequence numbers consecutive. That avoids a new
    /// producer epoch, which an earlier snapshot of this disk would not know of.
    pub(crate) fn skipped(&self) -> BTreeSet<u64> {
        let epoch = self.0[self.first_unfinished()];
        (epoch.stored..epoch.settled).rev().take(SKIPPED_MAX as usize).collect()
    }

    /// Decides where forwarding resumes, from what the cluster reported on opening the producer for
    /// the producer epoch at `index`. `dead` holds the dead-lettered offsets, and `id` is used if a
    /// new epoch must be started.
    pub(crate) fn resume(
        &mut self,
        index: usize,
        opened: Opened,
        dead: &BTreeSet<u64>,
        id: u64,
    ) -> Resume {
        // The cluster loses only a suffix of its log, so if it has any message of this epoch, it
        // also has the earlier epochs.
        if opened.last_sequence == 0 && index > 0 && !opened.follows_finished {
            return Resume::Back;
        }
        let end = self.end(index);
        let epoch = &mut self.0[index];
        let next = epoch.first.saturating_add(opened.last_sequence).min(end);
        let is_forgotten = epoch.stored > epoch.first
            && (epoch.target != Some(opened.target) || opened.last_sequence == 0 && opened.evicts);
        let has_other_writer = epoch.sent.is_some_and(|sent| next > sent);
        if is_forgotten || has_other_writer {
            return self.end_early(index, id);
        }
        if next < epoch.stored {
            epoch.settled = next;
        }
        epoch.stored = next;
        epoch.target = Some(opened.target);
        self.confirm(index, next, dead);
        let gap = next..self.0[index].settled;
        let can_skip =
            gap.end - gap.start <= SKIPPED_MAX && gap.clone().all(|at| dead.contains(&at));
        if gap.end < end && can_skip { Resume::Send(next) } else { self.end_early(index, id) }
    }

    /// Ends the producer epoch at `index` after its last forwarded, dead-lettered or dropped
    /// message, and moves any remaining messages to a new epoch with the given `id`.
    fn end_early(&mut self, index: usize, id: u64) -> Resume {
        let ProducerEpoch { first, settled, .. } = self.0[index];
        if settled == first {
            self.0[index] = ProducerEpoch::new(id, first);
            return Resume::Forward(index);
        }
        if settled < self.end(index) {
            self.0.insert(index + 1, ProducerEpoch::new(id, settled));
        }
        Resume::Forward(index + 1)
    }

    /// Records that the messages below offset `end` were sent, and so may reach the cluster.
    pub(crate) fn mark_sent(&mut self, index: usize, end: u64) {
        let epoch = &mut self.0[index];
        epoch.sent = epoch.sent.map(|sent| sent.max(end));
    }

    /// Records that the cluster has confirmed the messages below offset `stored`. Forwarding
    /// progress also advances past any dead-lettered offsets that directly follow.
    pub(crate) fn confirm(&mut self, index: usize, stored: u64, dead: &BTreeSet<u64>) {
        let end = self.end(index);
        let epoch = &mut self.0[index];
        epoch.stored = epoch.stored.max(stored);
        epoch.settled = epoch.settled.max(stored);
        while epoch.settled < end && dead.contains(&epoch.settled) {
            epoch.settled += 1;
        }
    }

    /// Advances forwarding progress to offset `to`, so that the messages below it are not sent.
    pub(crate) fn drop_below(&mut self, to: u64) {
        for index in 0..self.0.len() {
            self.0[index].settled = self.0[index].settled.max(to.min(self.end(index)));
        }
    }

    /// Forgets old, fully forwarded producer epochs before the one at index `current`, and returns
    /// that epoch's new index.
    pub(crate) fn prune(&mut self, current: usize) -> usize {
        let rest = self.0.split_off(current);
        self.0.retain(|epoch| epoch.stored > epoch.first);
        self.0.drain(..self.0.len().saturating_sub(FINISHED_EPOCHS_MAX));
        let current = self.0.len();
        self.0.extend(rest);
        self.drop_below(self.0[current].first);
        current
    }
}
