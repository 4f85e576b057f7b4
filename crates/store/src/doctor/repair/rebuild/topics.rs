//! Reconstructs, without a checkpoint, the state of each topic from which journal replay starts.
//!
//! A topic that moved to another broker and back may have several copies in the files, and nothing
//! says which is the latest. They are merged, which is safe because an offset has the same message
//! in every copy.

use super::extents::{Candidate, same_frames_until};
use crate::format::directory::{self, TopicDirectory, TopicSnapshot};
use crate::format::frame::{FrameHeader, FrameKind};
use crate::format::lineage::{BranchRecord, Lineage, TopicAncestry};
use crate::topic::TopicState;
use danube_core::TopicId;
use std::collections::BTreeMap;

/// The topics that the sealed files and the journal mention.
#[derive(Default)]
pub(super) struct FoundTopics(BTreeMap<TopicId, FoundTopic>);

#[derive(Default)]
struct FoundTopic {
    /// The topic's newest metadata, without the list of file ranges that hold its messages.
    snapshot: TopicSnapshot,
    /// The ranges of the topic's messages that the segments' metadata lists, newest first.
    extents: Vec<Candidate>,
    /// Each list of branch ancestors that the topic has had in this log.
    lineages: Vec<Lineage>,
    journal: JournalPart,
}

/// What the journal holds of a topic since the topic last came to this log.
#[derive(Default)]
struct JournalPart {
    /// The log sequence number after the tombstone that was written when the topic last left this
    /// log.
    begins_at: Option<u64>,
    is_deleted: bool,
    is_branch: bool,
    /// The offset of the topic's first message in the journal.
    first: Option<u64>,
    end: u64,
    gaps: Vec<(u64, u64)>,
}

/// A topic in the rebuilt checkpoint. The file ranges with its messages are yet to be chosen from
/// `candidates`.
pub(super) struct PlannedTopic {
    pub ancestry: TopicAncestry,
    pub snapshot: TopicSnapshot,
    pub candidates: Vec<Candidate>,
}

impl FoundTopics {
    /// Adds the per-topic metadata of a sealed file. Call it for the newest file first.
    pub(super) fn add_directory(&mut self, directory: TopicDirectory) {
        for (id, mut snapshot) in directory {
            let extents = std::mem::take(&mut snapshot.extents);
            let ancestry = TopicAncestry { topic: id, lineage: snapshot.lineage.clone() };
            let topic = self.0.entry(id).or_insert_with(|| FoundTopic {
                snapshot: TopicSnapshot { damage: None, ..snapshot },
                ..FoundTopic::default()
            });
            topic.extents.extend(extents.iter().map(|extent| Candidate::new(*extent, &ancestry)));
            if !ancestry.lineage.is_empty() && !topic.lineages.contains(&ancestry.lineage) {
                topic.lineages.push(ancestry.lineage);
            }
        }
    }

    /// Adds the next frame of the journal. Call it after the metadata of all sealed files has been
    /// added.
    pub(super) fn add_frame(&mut self, header: &FrameHeader, payload: &[u8]) {
        let id = TopicId(header.topic);
        let topic = self.0.entry(id).or_default();
        topic.journal.is_deleted = false;
        match header.kind {
            FrameKind::Tombstone => {
                let begins_at = Some(header.lsn.saturating_add(1));
                topic.journal = JournalPart { begins_at, is_deleted: true, ..Default::default() };
                let lineage = topic.snapshot.lineage.clone();
                topic.snapshot = TopicSnapshot { lineage, ..TopicSnapshot::default() };
            }
            FrameKind::Messages => {
                topic.continue_at(id, header.first, header.offset_gap);
                topic.journal.end = header.first.saturating_add(header.count.into());
            }
            FrameKind::State => {
                for state in directory::decode(payload, 1).unwrap_or_default().values() {
                    topic.continue_at(id, state.sealed, true);
                }
            }
            FrameKind::Branch => {
                if let Some(record) = BranchRecord::decode(payload) {
                    self.add_branch(id, record);
                }
            }
            _ => {}
        }
    }

    /// Records that journal files are missing at this point of the scan. The messages up to here
    /// may survive in compacted files.
    pub(super) fn skip_missing_files(&mut self) {
        for topic in self.0.values_mut() {
            topic.journal.first = None;
            topic.journal.is_deleted = false;
        }
    }

    fn add_branch(&mut self, id: TopicId, record: BranchRecord) {
        let end = record.end;
        let source = self.0.entry(record.source).or_default();
        let inherit = |lineage: &Lineage| {
            TopicAncestry { topic: record.source, lineage: lineage.clone() }.branch(end)
        };
        let lineage = inherit(&source.snapshot.lineage);
        let mut lineages: Vec<Lineage> = source.lineages.iter().map(inherit).collect();
        lineages.push(inherit(&Lineage::default()));
        let first = source.journal.first.map_or(end, |first| first.min(end));
        let mut gaps = gaps_below(&source.snapshot.gaps, first);
        gaps.extend(gaps_below(&source.journal.gaps, end));

        let branch = self.0.entry(id).or_default();
        branch.lineages.extend(lineages);
        branch.snapshot.lineage = lineage;
        branch.snapshot.sealed = first;
        branch.journal.gaps = gaps.iter().copied().filter(|gap| gap.0 >= first).collect();
        branch.snapshot.gaps = gaps;
        branch.journal.is_branch = true;
        branch.journal.first = Some(first);
        branch.journal.end = end;
    }

    /// Returns the topics that the journal alone cannot restore.
    pub(super) fn plan(&self) -> impl Iterator<Item = PlannedTopic> {
        let is_needed = |topic: &FoundTopic| {
            let is_in_files = !topic.extents.is_empty()
                || !topic.lineages.is_empty()
                || topic.snapshot.chain_parts().next().is_some();
            is_in_files && !topic.journal.is_deleted
        };
        let needed = self.0.iter().filter(move |(_, topic)| is_needed(topic));
        needed.map(|(id, topic)| self.plan_topic(*id, topic))
    }

    fn plan_topic(&self, id: TopicId, topic: &FoundTopic) -> PlannedTopic {
        let limit = topic.journal.first.unwrap_or(u64::MAX);
        let mut candidates: Vec<Candidate> =
            topic.extents.iter().filter_map(|own| own.below(limit)).collect();
        for lineage in &topic.lineages {
            // Search the other topics too: the frames that a branch shares may be listed under its
            // source topic or under another branch.
            let ancestry = TopicAncestry { topic: id, lineage: lineage.clone() };
            let others = self.0.iter().filter(|(other, _)| **other != id);
            for other in others.flat_map(|(_, other)| &other.extents) {
                let until = same_frames_until(&ancestry, &other.ancestry, other.extent.base);
                candidates.extend(other.below(until.min(lineage.end()).min(limit)));
            }
        }
        let mut snapshot = topic.snapshot.clone();
        let ends = candidates.iter().map(|candidate| candidate.end);
        snapshot.sealed = ends.fold(snapshot.sealed.min(limit), u64::max);
        if !topic.journal.is_branch {
            snapshot.lineage = lineage_below(id, &snapshot.lineage, snapshot.sealed);
            snapshot.gaps = gaps_below(&snapshot.gaps, snapshot.sealed);
        }
        if let Some(lsn) = topic.journal.begins_at {
            // The topic has moved away from this broker and back. Record that its segments arrived
            // after the tombstone of the first move, or replaying that tombstone would delete them.
            let mut state = TopicState::default();
            state.mark_adopted(lsn);
            snapshot.progress = state.progress.iter().map(|(id, at)| (*id, at.clone())).collect();
        }
        let ancestry = TopicAncestry { topic: id, lineage: snapshot.lineage.clone() };
        PlannedTopic { ancestry, snapshot, candidates }
    }
}

impl FoundTopic {
    /// Records that the journal has a frame at `offset` that is the topic's own, and not one of a
    /// branch ancestor.
    fn continue_at(&mut self, id: TopicId, offset: u64, may_skip: bool) {
        if self.journal.first.is_none() {
            self.journal.first = Some(offset);
            self.snapshot.lineage = lineage_below(id, &self.snapshot.lineage, offset);
        } else if may_skip && self.journal.end < offset {
            self.journal.gaps.push((self.journal.end, offset));
        }
        self.journal.end = offset;
    }
}

/// Truncates the ancestry of the branched `topic` at offset `end`, so that later messages belong to
/// the topic itself and not to a source topic.
fn lineage_below(topic: TopicId, lineage: &Lineage, end: u64) -> Lineage {
    TopicAncestry { topic, lineage: lineage.clone() }.branch(end.min(lineage.end()))
}

fn gaps_below(gaps: &[(u64, u64)], end: u64) -> Vec<(u64, u64)> {
    let below = gaps.iter().filter(|(first, _)| *first < end);
    below.map(|(first, until)| (*first, end.min(*until))).collect()
}
