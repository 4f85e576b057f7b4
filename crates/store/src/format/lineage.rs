//! Branch lineage. A branch (a zero-copy fork of a topic) shares its source's frames, so each
//! offset range maps to the topic id that its frames carry.
//!
//! Invariant: an offset's frames keep that topic id when they are compacted.

use crate::format::input::ByteReader;
use danube_core::TopicId;
use std::sync::Arc;

/// The ancestor topics whose frames a branch shares, each with the offset at which the shared range
/// ends, in ascending order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Lineage(Arc<[(u64, TopicId)]>);

/// A topic id with its branch lineage, which together identify the frames that hold the topic's
/// messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TopicAncestry {
    pub topic: TopicId,
    pub lineage: Lineage,
}

impl From<TopicId> for TopicAncestry {
    /// Creates the ancestry of an ordinary topic, which shares no frames with another topic.
    fn from(topic: TopicId) -> TopicAncestry {
        TopicAncestry { topic, lineage: Lineage::default() }
    }
}

impl TopicAncestry {
    /// Returns the id of the topic (this one or an ancestor that it was forked from) whose frames
    /// hold message `offset`, and the end of the offset range for which that is true.
    pub(crate) fn framed_by(&self, offset: u64) -> (TopicId, u64) {
        let shared = self.lineage.0.iter().find(|(end, _)| offset < *end);
        shared.map_or((self.topic, u64::MAX), |(end, topic)| (*topic, *end))
    }

    /// Returns whether `topic` is this topic or an ancestor whose frames it shares.
    pub(crate) fn includes(&self, topic: u32) -> bool {
        self.topic.0 == topic || self.lineage.0.iter().any(|(_, shared)| shared.0 == topic)
    }

    /// Returns the lineage for a new branch (zero-copy fork) that shares this topic's messages
    /// below offset `end`.
    pub(crate) fn branch(&self, end: u64) -> Lineage {
        let below = self.lineage.0.iter().take_while(|(until, _)| *until < end).copied();
        let last = end.checked_sub(1).map(|last| (end, self.framed_by(last).0));
        Lineage(below.chain(last).collect())
    }
}

impl Lineage {
    /// Returns whether the topic shares no frames with an ancestor.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the offset from which a branch has its own frames, instead of sharing those of its
    /// ancestors.
    pub(crate) fn end(&self) -> u64 {
        self.0.last().map_or(0, |(end, _)| *end)
    }

    /// Iterates over the shared ranges as (ancestor topic, first offset, end offset).
    pub(crate) fn shared_ranges(&self) -> impl Iterator<Item = (TopicId, u64, u64)> {
        let begins = std::iter::once(0).chain(self.0.iter().map(|(end, _)| *end));
        begins.zip(self.0.iter()).map(|(begin, (end, topic))| (*topic, begin, *end))
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.extend((self.0.len() as u32).to_le_bytes());
        for (end, topic) in &*self.0 {
            out.extend(end.to_le_bytes());
            out.extend(topic.0.to_le_bytes());
        }
    }

    /// Decodes a lineage. Returns `None` if it is empty or malformed.
    pub(crate) fn decode(input: &mut ByteReader<'_>) -> Option<Lineage> {
        let mut shared = Vec::new();
        for _ in 0..input.u32()? {
            shared.push((input.u64()?, TopicId(input.u32()?)));
        }
        let is_ascending = shared.first()?.0 > 0 && shared.is_sorted_by(|a, b| a.0 < b.0);
        is_ascending.then(|| Lineage(shared.into()))
    }
}

/// The payload of the journal frame that creates a topic as a branch (zero-copy fork) of another
/// topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BranchRecord {
    pub source: TopicId,
    /// One past the last message offset that the branch shares with its source topic.
    pub end: u64,
}

impl BranchRecord {
    pub(crate) fn encode(self) -> Vec<u8> {
        [&self.source.0.to_le_bytes()[..], &self.end.to_le_bytes()].concat()
    }

    /// Decodes the payload of a branch frame. Returns `None` if it is malformed.
    pub(crate) fn decode(payload: &[u8]) -> Option<BranchRecord> {
        let mut input = ByteReader(payload);
        let branch = BranchRecord { source: TopicId(input.u32()?), end: input.u64()? };
        input.0.is_empty().then_some(branch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_branches_map_each_offset_to_its_ancestor() {
        let first = TopicAncestry {
            topic: TopicId(2),
            lineage: TopicAncestry::from(TopicId(1)).branch(10),
        };
        let second = TopicAncestry { topic: TopicId(3), lineage: first.branch(25) };
        let early = TopicAncestry { topic: TopicId(4), lineage: second.branch(7) };
        let table = [
            (&first, 9, (1, 10)),
            (&first, 10, (2, u64::MAX)),
            (&second, 0, (1, 10)),
            (&second, 24, (2, 25)),
            (&second, 25, (3, u64::MAX)),
            (&early, 6, (1, 7)),
            (&early, 7, (4, u64::MAX)),
        ];
        for (ancestry, offset, (topic, end)) in table {
            assert_eq!(
                ancestry.framed_by(offset),
                (TopicId(topic), end),
                "{offset} of {ancestry:?}"
            );
        }
        assert!(second.includes(1) && second.includes(3) && !early.includes(2));
        assert!(first.branch(0).is_empty());
        let shares: Vec<_> = second.lineage.shared_ranges().collect();
        assert_eq!(shares, [(TopicId(1), 0, 10), (TopicId(2), 10, 25)]);
        let mut bytes = Vec::new();
        second.lineage.encode(&mut bytes);
        assert_eq!(Lineage::decode(&mut ByteReader(&bytes)), Some(second.lineage));
        bytes[4] = 26;
        assert_eq!(Lineage::decode(&mut ByteReader(&bytes)), None, "end offsets must be ascending");
        let branch = BranchRecord { source: TopicId(7), end: 9 };
        assert_eq!(BranchRecord::decode(&branch.encode()), Some(branch));
        assert_eq!(BranchRecord::decode(&branch.encode()[1..]), None);
    }
}
