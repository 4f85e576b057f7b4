//! Repairs a corrupt checkpoint from its other copy. If both are corrupt, rebuilds it from the
//! topic metadata stored in each sealed segment, or by scanning the frames of a segment that has
//! none.
//!
//! Files that the new checkpoint does not list are moved to quarantine, because the next start
//! would delete them.

use super::super::DoctorReport;
use super::Repairer;
use crate::compact::checkpoint::{self, Checkpoint, CheckpointCopies};
use crate::disk::DiskFile;
use crate::error::OpenError;
use crate::format::directory::{TopicDirectory, TopicSnapshot};
use crate::format::extent::{BatchLocation, Extent, ExtentBuilder};
use crate::format::frame::{FrameHeader, FrameKind};
use crate::format::header::{FILE_HEADER_LEN, FORMAT_VERSION, file_path, is_journal};
use crate::recover::listing::list_log_files;
use crate::segment::read_directory;
use crate::segment::scan::FrameScanner;
use danube_core::TopicId;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

impl Repairer<'_> {
    /// Restores both checkpoint copies if either is corrupt. Returns whether anything was changed.
    pub(super) fn repair_checkpoints(&mut self, before: &DoctorReport) -> Result<bool, OpenError> {
        let copies = (0..checkpoint::COPIES).map(|copy| checkpoint::path(self.dir, copy));
        let copies: Vec<PathBuf> = copies.collect();
        let problems = before.problems.iter().map(|problem| &problem.path);
        let is_damaged = problems.filter(|path| copies.contains(path)).count() > 0;
        if !is_damaged {
            return Ok(false);
        }
        let loaded = match checkpoint::load(self.disk, self.dir) {
            Ok(loaded) => loaded,
            Err(error @ OpenError::Io { .. }) => return Err(error),
            // The inspection after the repair reports this error.
            Err(_) => return Ok(false),
        };
        for path in copies
            .iter()
            .filter(|path| before.problems.iter().any(|problem| problem.path == **path))
        {
            if self.exists(path)? {
                self.copy_to_quarantine(path)?;
            }
        }
        match &loaded.newest {
            Some(newest) => self.store(newest)?,
            None => self.rebuild(&loaded)?,
        }
        Ok(true)
    }

    fn rebuild(&mut self, loaded: &CheckpointCopies) -> Result<(), OpenError> {
        let listing = list_log_files(self.disk, self.dir, 0, FORMAT_VERSION)?;
        let needed = match listing.check(self.dir, loaded) {
            Err(OpenError::Checkpoint { needed, .. }) => needed,
            Err(error) => return Err(error),
            Ok(()) => {
                // The journal is complete, so no checkpoint is needed.
                for path in self.quarantined.keys().cloned().collect::<Vec<_>>() {
                    let target = self.move_to_quarantine(&path)?;
                    self.done.push(format!("moved {} to {}", path.display(), target.display()));
                }
                return Ok(());
            }
        };
        let journal = listing.journal.iter().map(|file| file.sequence);
        let numbers: Vec<u64> = journal.chain(listing.others).collect();
        // Read each file's topic directory and the log sequence number at which it was written.
        let mut sealed = Vec::new();
        let mut unsealed = Vec::new();
        for number in &numbers {
            let path = file_path(self.dir, *number);
            let read =
                self.disk.open(&path).and_then(|file| Ok((read_directory(&*file, *number)?, file)));
            match read.map_err(|error| self.fail("read", &path, &error))? {
                (Some((footer, topics)), _) => {
                    sealed.push(FileDirectory { lsn: footer.lsn, number: *number, topics });
                }
                (None, file) => unsealed.push((*number, file)),
            }
        }
        let last = sealed
            .iter()
            .map(|directory| directory.number)
            .filter(|number| is_journal(*number))
            .max();
        let first = listing.journal.first().map_or(0, |file| file.sequence);
        let from = last.map_or(first, |number| number + 1);
        let next = listing.journal.iter().find(|file| file.sequence >= from);
        let lsn = match next.map(|file| file.header) {
            Some(Some(header)) => header.start_lsn,
            // The header is unreadable. Starting at 0 discards no frames.
            Some(None) => 0,
            None => sealed.iter().map(|directory| directory.lsn).max().unwrap_or(0),
        };
        for (number, file) in unsealed {
            if !is_journal(number) || number < from {
                let path = file_path(self.dir, number);
                let found = scan_directory(file, number);
                let topics = found.map_err(|error| self.fail("read", &path, &error))?;
                sealed.push(FileDirectory { lsn: 0, number, topics });
            }
        }
        let headers = listing.journal.iter().filter_map(|file| file.header);
        let topics = merge(sealed);
        let mut checkpoint = Checkpoint {
            id: needed.max(1),
            incarnation: headers.map(|header| header.incarnation).max().unwrap_or(0),
            journal_from: from,
            journal_lsn: lsn,
            files: BTreeMap::new(),
            topics,
        };
        for extent in checkpoint.topics.values().flat_map(|snapshot| &snapshot.extents) {
            *checkpoint.files.entry(extent.file).or_default() += extent.bytes;
        }
        self.store(&checkpoint)?;
        self.done.push(format!(
            "rebuilt the checkpoint from {} files with {} topics; messages acknowledged \
             after these files were sealed will be redelivered",
            checkpoint.files.len(),
            checkpoint.topics.len()
        ));
        let needed = checkpoint.referenced_files();
        let is_stray =
            |number: &&u64| (!is_journal(**number) || **number < from) && !needed.contains(number);
        for number in numbers.iter().filter(is_stray) {
            let path = file_path(self.dir, *number);
            let target = self.move_to_quarantine(&path)?;
            self.done.push(format!("moved {} to {}", path.display(), target.display()));
        }
        Ok(())
    }
}

/// The per-topic metadata of one segment file.
struct FileDirectory {
    /// The log sequence number at which the metadata was written, or 0 if that is unknown.
    lsn: u64,
    /// The file's number.
    number: u64,
    topics: TopicDirectory,
}

/// Merges the per-topic metadata of several segment files. The newest file takes precedence where
/// they conflict.
fn merge(mut directories: Vec<FileDirectory>) -> TopicDirectory {
    directories.sort_by_key(|directory| std::cmp::Reverse((directory.lsn, directory.number)));
    let mut topics = TopicDirectory::new();
    for (id, snapshot) in directories.into_iter().flat_map(|directory| directory.topics) {
        let merged = topics.entry(id).or_insert_with(|| {
            let mut first = snapshot.clone();
            first.extents.clear();
            first.damage = None;
            first
        });
        for extent in snapshot.extents {
            let disjoint = |other: &Extent| other.end <= extent.base || extent.end <= other.base;
            if merged.extents.iter().all(disjoint) {
                merged.sealed = merged.sealed.max(extent.end);
                merged.extents.push(extent);
            }
        }
        merged.extents.sort_by_key(|extent| extent.base);
    }
    let shared: Vec<(TopicId, Extent)> = topics.iter().flat_map(shared_extents(&topics)).collect();
    for (id, extent) in shared {
        let snapshot = topics.entry(id).or_default();
        snapshot.extents.push(extent);
        snapshot.extents.sort_by_key(|extent| extent.base);
    }
    topics
}

/// Returns a function that finds, for a branch (a zero-copy fork of a topic), the extents that it
/// inherits from its source topics but that its own metadata does not list.
fn shared_extents(
    topics: &TopicDirectory,
) -> impl Fn((&TopicId, &TopicSnapshot)) -> Vec<(TopicId, Extent)> + '_ {
    |(id, snapshot)| {
        let own = &snapshot.extents;
        let disjoint = |extent: &Extent| {
            own.iter().all(|own| own.end <= extent.base || extent.end <= own.base)
        };
        let each = snapshot.lineage.shared_ranges().flat_map(|(source, begin, end)| {
            let source = topics.get(&source).into_iter().flat_map(|source| &source.extents);
            let within = source.filter(move |extent| begin <= extent.base && extent.base < end);
            within.map(move |extent| extent.below(end))
        });
        each.filter(disjoint).map(|extent| (*id, extent)).collect()
    }
}

/// Reconstructs the per-topic metadata of file `number` by scanning its frames, for a file whose
/// stored metadata is missing or corrupt.
fn scan_directory(file: Arc<dyn DiskFile>, number: u64) -> io::Result<TopicDirectory> {
    let mut scan = FrameScanner::new(file, number)?;
    let mut parts: BTreeMap<TopicId, ExtentBuilder> = BTreeMap::new();
    let mut position = FILE_HEADER_LEN as u64;
    while let Some(at) = scan.next_frame(position)? {
        let Some(header) = scan.header(at)? else { break };
        position = at + header.frame_len();
        // Accept only rising log sequence numbers, because those of a failed write are reused.
        scan.accept(header.lsn..u64::MAX);
        let FrameHeader { first, time, count, payload_len, .. } = header;
        if header.kind != FrameKind::Messages || count == 0 {
            continue;
        }
        let batch = BatchLocation { first, file: number, position: at, time, count, payload_len };
        match parts.get_mut(&TopicId(header.topic)) {
            Some(part) if part.extent.end <= first => part.add(&batch),
            Some(_) => {}
            None => drop(parts.insert(TopicId(header.topic), ExtentBuilder::begin(&batch))),
        }
    }
    let mut topics = TopicDirectory::new();
    for (id, part) in parts {
        topics.entry(id).or_default().extents.push(part.without_index());
    }
    Ok(topics)
}
