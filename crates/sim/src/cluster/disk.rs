//! A broker's disk. Only the last frames of its log can be unsynced; all else is durable at once.

use danube_core::{Incarnation, Offset, TopicId};

/// Identifies a published message in the [ledger](super::ledger).
pub(super) type MessageId = usize;

/// One entry of a log. Its index is its log sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Frame {
    Message {
        topic: TopicId,
        offset: Offset,
        id: MessageId,
    },
    Delete(TopicId),
    /// A damaged frame that a repair has skipped.
    Removed,
}

/// Returns the messages of `topic` in a log, oldest first.
pub(super) fn messages(frames: &[Frame], topic: TopicId) -> Vec<(Offset, MessageId)> {
    let mut found = Vec::new();
    for frame in frames {
        match *frame {
            Frame::Message { topic: of, offset, id } if of == topic => found.push((offset, id)),
            Frame::Delete(of) if of == topic => found.clear(),
            _ => {}
        }
    }
    found
}

/// Returns the offset after the last of `messages`.
pub(super) fn end_of(messages: &[(Offset, MessageId)]) -> Offset {
    messages.last().map_or(Offset(0), |(offset, _)| offset.plus(1))
}

pub(super) fn has_message(frames: &[Frame], topic: TopicId, id: MessageId) -> bool {
    messages(frames, topic).iter().any(|(_, found)| *found == id)
}

/// A data directory.
#[derive(Debug, Clone, Default)]
pub(super) struct Disk {
    pub cluster: usize,
    pub node: u64,
    /// How much of its cluster's history the catalog replica has applied.
    pub applied: usize,
    pub frames: Vec<Frame>,
    /// How many of the last frames are not synced.
    pub unsynced: usize,
    /// Whether the journal shows a power loss since the last complete start.
    pub may_lack_tail: bool,
    /// The start that last opened the log.
    pub started: Option<Incarnation>,
    /// The last run of the broker that wrote to the journal, even if its startup did not complete.
    pub written_by: Option<Incarnation>,
    pub accepts_loss: bool,
    /// The mark that `danube doctor --repair` leaves.
    pub is_repaired: bool,
    /// The broker's own record of how far its uploads were confirmed.
    pub confirmed_end: u64,
    pub ownership: Ownership,
}

impl Disk {
    /// Returns the log sequence number below which all frames are synced.
    pub fn synced_end(&self) -> usize {
        self.frames.len() - self.unsynced
    }

    /// Drops the unsynced frames, except for the first `kept` of them.
    pub fn drop_unsynced(&mut self, kept: usize) {
        self.frames.truncate(self.synced_end() + kept);
        self.unsynced = 0;
    }
}

/// The file that records which generations of the remote log this disk began.
#[derive(Debug, Clone, Default)]
pub(super) struct Ownership {
    /// Generation numbers with the ids of their claims.
    pub claims: Vec<(u64, u64)>,
    pub is_unconfirmed: bool,
    pub resumed_at: Option<u64>,
    pub replaces_before: Option<Incarnation>,
    pub overrides_claims: bool,
}
