//! Adopts the sealed segments of topics from another broker's log without reading their messages.
//!
//! The files get numbers in this log; compaction later drops the data of other topics in them. The
//! caller transfers the files and copies the messages that are not sealed.
//!
//! Invariant: a topic adopts all its segments or none, and a checkpoint lists them before any frame
//! depends on them.

use super::snapshot::{SnapshotSegment, open};
use super::{Compactor, checkpoint, flush};
use crate::error::MaintenanceError;
use crate::format::extent::Extent;
use crate::format::header::adopted_number;
use crate::format::lineage::Lineage;
use crate::topic::{Topic, TopicState};
use danube_core::TopicId;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::Ordering::Acquire;

/// The locations of some topics' messages in the sealed segments of another broker's log.
#[derive(Debug)]
pub struct SealedTopics {
    /// Maps each segment's file number to the bytes of messages that it held when it was sealed.
    files: BTreeMap<u64, u64>,
    topics: BTreeMap<TopicId, SealedMessages>,
}

#[derive(Debug)]
struct SealedMessages {
    extents: VecDeque<Extent>,
    gaps: VecDeque<(u64, u64)>,
    lineage: Lineage,
    end: u64,
}

/// A segment that is adopted from another broker's log, with its file number and path in this log.
#[derive(Debug, Clone)]
pub struct AdoptedSegment {
    /// The segment's file number in the log from which it is adopted.
    pub source: u64,
    pub number: u64,
    pub path: PathBuf,
}

impl SealedTopics {
    /// Finds the topics `ids` in the encoded checkpoint of a [`LogSnapshot`](crate::LogSnapshot).
    /// Returns `None` if that is damaged.
    pub fn in_checkpoint(
        encoded: &[u8],
        ids: impl IntoIterator<Item = TopicId>,
    ) -> Option<SealedTopics> {
        let mut checkpoint = checkpoint::decode(encoded)?.1?;
        let topics = ids.into_iter().filter_map(|id| {
            let snapshot = checkpoint.topics.remove(&id).filter(|found| found.damage.is_none())?;
            Some((id, TopicState::restore(snapshot).sealed_messages()?))
        });
        Some(SealedTopics::new(topics.collect(), &checkpoint.files))
    }

    fn new(topics: BTreeMap<TopicId, SealedMessages>, all: &BTreeMap<u64, u64>) -> SealedTopics {
        let extents = topics.values().flat_map(|topic| &topic.extents);
        let needed: BTreeSet<u64> = extents.map(|extent| extent.file).collect();
        let files = needed.into_iter().map(|file| (file, all.get(&file).copied().unwrap_or(0)));
        SealedTopics { files: files.collect(), topics }
    }

    /// Returns the size of the topics' sealed messages.
    pub fn topic_bytes(&self) -> u64 {
        self.topics.values().flat_map(|topic| &topic.extents).map(|extent| extent.bytes).sum()
    }

    /// Returns the size of the segments with these topics' messages, which also hold messages of
    /// other topics.
    pub fn segment_bytes(&self) -> u64 {
        self.files.values().sum()
    }
}

impl Compactor {
    /// Like [`adopt`](Self::adopt), from the open log `former`. Each pair in `topics` is (topic in
    /// `former`, topic in this log). See [`Store::adopt_segments`](crate::Store::adopt_segments).
    pub(crate) fn adopt_segments(
        &mut self,
        former: &Compactor,
        topics: &[(&Topic, &Topic)],
        transfer: impl FnOnce(&[(SnapshotSegment, SnapshotSegment)]) -> io::Result<()>,
    ) -> Result<(), MaintenanceError> {
        let found = topics
            .iter()
            .filter_map(|(from, to)| Some((to.id, from.state.lock().sealed_messages()?)));
        let sealed = SealedTopics::new(found.collect(), &former.sealed);
        let open_pair = |file: &AdoptedSegment| {
            let source = open(&former.shared, file.source)?;
            let mut target = source.clone();
            target.number = file.number;
            target.path.clone_from(&file.path);
            Ok((source, target))
        };
        self.adopt(sealed, topics.iter().map(|(_, to)| *to), |files| {
            transfer(&files.iter().map(open_pair).collect::<io::Result<Vec<_>>>()?)
        })
    }

    /// Gives empty `topics` of this log the `sealed` messages that they had in another log.
    pub(crate) fn adopt<'a>(
        &mut self,
        mut sealed: SealedTopics,
        topics: impl Iterator<Item = &'a Topic>,
        transfer: impl FnOnce(&[AdoptedSegment]) -> io::Result<()>,
    ) -> Result<(), MaintenanceError> {
        if self.shared.counters.checkpoint.load(Acquire) == 0 {
            // Write a first checkpoint now. If recovery found segments but no checkpoint, it would
            // assume that the checkpoint was lost.
            self.checkpoint()?;
        }
        // Register the files first, so that after a failure the next checkpoint deletes them.
        let mut files = Vec::new();
        for (source, written) in sealed.files {
            let number = self.number_for(source);
            self.sealed.insert(number, written);
            files.push(AdoptedSegment { source, number, path: self.shared.path(number) });
        }
        self.dirty = true;
        let dir = self.shared.options.dir.clone();
        let failed =
            |error| MaintenanceError::io("adopt the segments of another log into", &dir, &error);
        transfer(&files).and_then(|()| self.shared.disk.sync_dir(&dir)).map_err(failed)?;
        let numbers = files.iter().map(|file| (file.source, file.number)).collect();
        // Write pending topic tombstones first. One that followed the adoption would delete the
        // adopted topic at the next recovery.
        flush(&self.shared)?;
        if self.shared.lacks_tombstones.load(Acquire) {
            return Err(failed(io::Error::other("the journal refuses writes")));
        }
        let lsn = flush(&self.shared)?;
        for topic in topics {
            if let Some(messages) = sealed.topics.remove(&topic.id) {
                topic.state.lock().adopt_extents(messages, &numbers, lsn);
            }
        }
        self.checkpoint().map(drop)
    }

    fn number_for(&mut self, source_number: u64) -> u64 {
        loop {
            self.count += 1;
            let number = adopted_number(source_number, self.count);
            if !self.sealed.contains_key(&number) {
                return number;
            }
        }
    }
}

impl TopicState {
    /// Returns how many bytes of the topic are in sealed segments, which another broker can take
    /// over as whole files. Returns 0 for a damaged topic, and for a branch that shares unsealed
    /// frames with its source topic: copies of those frames would carry the wrong topic id.
    pub(crate) fn adoptable_bytes(&self) -> u64 {
        let is_sealed = self.lineage.shared_ranges().all(|(.., end)| end <= self.sealed);
        let extents = self.extents.iter().filter(|_| is_sealed && self.damage.is_none());
        extents.map(|extent| extent.bytes).sum()
    }

    fn sealed_messages(&self) -> Option<SealedMessages> {
        (self.adoptable_bytes() > 0).then(|| SealedMessages {
            extents: self.extents.clone(),
            gaps: self.gaps.iter().copied().filter(|(_, end)| *end <= self.sealed).collect(),
            lineage: self.lineage.clone(),
            end: self.sealed,
        })
    }

    fn adopt_extents(&mut self, from: SealedMessages, numbers: &BTreeMap<u64, u64>, lsn: u64) {
        if self.deleted || self.recorded {
            return;
        }
        self.time = from.extents.back().map_or(0, |last| last.last_time);
        self.extents = from.extents;
        for extent in &mut self.extents {
            extent.file = numbers[&extent.file];
        }
        self.gaps = from.gaps;
        self.lineage = from.lineage;
        [self.sealed, self.committed_end, self.written_end] = [from.end; 3];
        self.recorded = true;
        self.mark_adopted(lsn);
    }
}
