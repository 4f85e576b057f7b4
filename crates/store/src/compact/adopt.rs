//! Adopts the sealed segments of topics from another broker's log without reading their messages.
//!
//! The files get numbers in this log; compaction later drops the data of other topics in them. The
//! caller transfers the files and copies the messages that are not sealed.
//!
//! Invariant: a topic adopts all its segments or none, and a checkpoint lists them before any frame
//! depends on them.

use super::snapshot::{SnapshotSegment, open};
use super::{Compactor, flush};
use crate::error::MaintenanceError;
use crate::format::extent::Extent;
use crate::format::header::adopted_number;
use crate::topic::{Topic, TopicState};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::Ordering::Acquire;

impl Compactor {
    /// Gives topics of this log the sealed segments that they had in another broker's log,
    /// `former`. Each pair in `topics` is (topic in `former`, topic in this log). See
    /// [`Store::adopt_segments`](crate::Store::adopt_segments).
    pub(crate) fn adopt_segments(
        &mut self,
        former: &Compactor,
        topics: &[(&Topic, &Topic)],
        transfer: impl FnOnce(&[(SnapshotSegment, SnapshotSegment)]) -> io::Result<()>,
    ) -> Result<(), MaintenanceError> {
        if self.shared.counters.checkpoint.load(Acquire) == 0 {
            // After a crash, segments without any checkpoint would look like a lost checkpoint.
            self.checkpoint()?;
        }
        let mut needed = BTreeSet::new();
        for (from, _) in topics {
            needed.extend(from.state.lock().extents.iter().map(|extent| extent.file));
        }
        let files = needed.into_iter().map(|number| {
            let source = open(&former.shared, number)?;
            let mut target = source.clone();
            target.number = self.number_for(number);
            target.path = self.shared.path(target.number);
            Ok((source, target))
        });
        let files: io::Result<Vec<_>> = files.collect();
        let dir = self.shared.options.dir.clone();
        let failed =
            |error| MaintenanceError::io("adopt the segments of another log into", &dir, &error);
        let files = files.map_err(failed)?;
        // Register the files first, so that after a failure the next checkpoint deletes them.
        let written = |source: &SnapshotSegment| {
            former.sealed.get(&source.number).copied().unwrap_or(source.len)
        };
        self.sealed.extend(files.iter().map(|(source, target)| (target.number, written(source))));
        self.dirty = true;
        transfer(&files).and_then(|()| self.shared.disk.sync_dir(&dir)).map_err(failed)?;
        let numbers = files.iter().map(|(source, target)| (source.number, target.number)).collect();
        // A tombstone that followed the adoption would delete it at the next recovery.
        flush(&self.shared)?;
        if self.shared.lacks_tombstones.load(Acquire) {
            return Err(failed(io::Error::other("the journal refuses writes")));
        }
        let lsn = flush(&self.shared)?;
        for (from, to) in topics {
            to.state.lock().adopt_extents(&from.state.lock(), &numbers, lsn);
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

    fn adopt_extents(&mut self, from: &TopicState, numbers: &BTreeMap<u64, u64>, lsn: u64) {
        if self.deleted || self.recorded || from.adoptable_bytes() == 0 {
            return;
        }
        self.extents = from
            .extents
            .iter()
            .map(|extent| Extent { file: numbers[&extent.file], ..*extent })
            .collect();
        self.gaps = from.gaps.iter().copied().filter(|(_, end)| *end <= from.sealed).collect();
        self.lineage = from.lineage.clone();
        self.time = from.extents.back().map_or(0, |last| last.last_time);
        [self.sealed, self.committed_end, self.written_end] = [from.sealed; 3];
        self.recorded = true;
        self.mark_adopted(lsn);
    }
}
