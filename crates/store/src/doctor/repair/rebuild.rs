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
use crate::format::directory::TopicDirectory;
use crate::format::extent::{BatchLocation, ExtentBuilder};
use crate::format::frame::{FrameHeader, FrameKind};
use crate::format::header::{
    FILE_HEADER_LEN, FORMAT_VERSION, compacted_number, file_path, is_adopted, is_journal,
    level_and_count, original_number,
};
use crate::recover::listing::{ListedJournalFile, list_log_files};
use crate::segment::scan::{FrameScanner, ScanResult};
use crate::segment::{SegmentWriter, read_directory};
use danube_core::{Incarnation, TopicId};
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

mod extents;
mod topics;

use topics::{FoundTopics, PlannedTopic};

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
        let incarnation = headers.map(|header| header.incarnation).max().unwrap_or(0);
        let mut found = find_topics(sealed);
        let replayed = listing.journal.partition_point(|file| file.sequence < from);
        self.scan_journal(&listing.journal[replayed..], &mut found)?;
        let count = numbers.iter().map(|number| level_and_count(*number).1).max().unwrap_or(0);
        let merged = MergedFile { number: compacted_number(1, count + 1), incarnation, lsn };
        let topics = self.choose_extents(&found, merged);
        let topics = topics
            .map_err(|error| self.fail("write", &file_path(self.dir, merged.number), &error))?;
        let mut checkpoint = Checkpoint {
            id: needed.max(1),
            incarnation,
            journal_from: from,
            journal_lsn: lsn,
            files: BTreeMap::new(),
            topics,
        };
        for extent in checkpoint.topics.values().flat_map(|snapshot| &snapshot.extents) {
            *checkpoint.files.entry(extent.file).or_default() += extent.bytes;
        }
        for part in checkpoint.topics.values().flat_map(|snapshot| snapshot.chain_parts()) {
            *checkpoint.files.entry(part.file).or_default() += part.file_bytes();
        }
        self.store(&checkpoint)?;
        self.done.push(format!(
            "rebuilt the checkpoint from {} files with {} topics; messages acknowledged \
             after these files were sealed will be redelivered, deleted messages may return, and a \
             branch without sealed messages of its own may lack those of its source",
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

    /// Passes the frames that recovery will replay to `found`.
    fn scan_journal(
        &self,
        files: &[ListedJournalFile],
        found: &mut FoundTopics,
    ) -> Result<(), OpenError> {
        for (at, file) in files.iter().enumerate() {
            if at > 0 && files[at - 1].sequence + 1 != file.sequence {
                found.skip_missing_files();
            }
            let fail = |error| self.fail("read", &file.path, &error);
            let opened = self.disk.open(&file.path).map_err(fail)?;
            let mut scan = FrameScanner::new(opened, file.sequence).map_err(fail)?;
            let later = files[at + 1..].iter().filter_map(|file| file.header);
            let end_lsn = later.map(|header| header.start_lsn).min().unwrap_or(u64::MAX);
            scan.accept(0..end_lsn);
            let mut position = FILE_HEADER_LEN as u64;
            while let Some(begin) = scan.next_frame(position).map_err(fail)? {
                let (header, payload) = match scan.read_frame(begin).map_err(fail)? {
                    ScanResult::Frame(header, payload) => (header, payload),
                    ScanResult::BadPayload(header) => (header, &[][..]),
                    ScanResult::Unreadable | ScanResult::End => break,
                };
                found.add_frame(&header, payload);
                position = begin + header.frame_len();
                scan.accept(header.lsn..end_lsn);
            }
        }
        Ok(())
    }

    /// Returns the topics of the rebuilt checkpoint. Messages that cannot stay in their files, such
    /// as those in overlapping segments, are copied to the new file `merged`.
    fn choose_extents(
        &mut self,
        found: &FoundTopics,
        merged: MergedFile,
    ) -> io::Result<TopicDirectory> {
        let mut topics = TopicDirectory::new();
        let mut to_merge = Vec::new();
        for PlannedTopic { ancestry, mut snapshot, candidates } in found.plan() {
            for group in extents::overlapping_groups(candidates) {
                match &group[..] {
                    [only] if only.fits(&ancestry) => {
                        snapshot.extents.push(only.extent.below(only.end));
                    }
                    _ => to_merge.push((ancestry.clone(), group)),
                }
            }
            topics.insert(ancestry.topic, snapshot);
        }
        if to_merge.is_empty() {
            return Ok(topics);
        }
        let incarnation = Incarnation(merged.incarnation);
        let mut writer = SegmentWriter::begin(self.disk, self.dir, merged.number, incarnation, 0)?;
        for (ancestry, group) in to_merge {
            let snapshot = topics.entry(ancestry.topic).or_default();
            writer.begin_extent(ancestry.clone(), snapshot.epoch);
            match extents::merge(self.disk, self.dir, &group, &ancestry, &mut writer) {
                Ok(damage) => snapshot.damage = snapshot.damage.take().or(damage),
                Err(error) => {
                    writer.discard(self.disk);
                    return Err(error);
                }
            }
            writer.end_extent();
        }
        let owners: Vec<TopicId> = writer.topics().collect();
        let directory = owners.iter().map(|id| (*id, topics[id].clone())).collect();
        let written = writer.finish(self.disk, merged.lsn, directory)?;
        self.disk.sync_dir(self.dir)?;
        for (id, extent) in owners.into_iter().zip(written) {
            let extents = &mut topics.entry(id).or_default().extents;
            extents.insert(extents.partition_point(|other| other.base < extent.base), extent);
        }
        let path = file_path(self.dir, merged.number);
        self.done.push(format!("merged several copies of topics into {}", path.display()));
        Ok(topics)
    }
}

/// The header and footer fields of the compacted file that a rebuild may write.
#[derive(Clone, Copy)]
struct MergedFile {
    number: u64,
    incarnation: u32,
    lsn: u64,
}

/// The per-topic metadata of one segment file.
struct FileDirectory {
    /// The log sequence number at which the metadata was written, or 0 if that is unknown.
    lsn: u64,
    /// The file's number.
    number: u64,
    topics: TopicDirectory,
}

/// Collects the topics of the sealed files, each with the metadata of its newest file.
fn find_topics(mut directories: Vec<FileDirectory>) -> FoundTopics {
    directories.sort_by_key(|directory| std::cmp::Reverse((directory.lsn, directory.number)));
    let mut found = FoundTopics::default();
    for FileDirectory { number, mut topics, .. } in directories {
        if is_adopted(number) {
            // Ignore the topics' ownership epochs in a segment from another broker's log. An
            // abandoned topic move may have left an epoch there that would fence the current owner.
            topics.values_mut().for_each(|snapshot| snapshot.epoch = 0);
        }
        found.add_directory(topics);
    }
    found
}

/// Reconstructs the per-topic metadata of file `number` by scanning its frames, for a file whose
/// stored metadata is missing or corrupt.
fn scan_directory(file: Arc<dyn DiskFile>, number: u64) -> io::Result<TopicDirectory> {
    let mut scan = FrameScanner::new(file, original_number(number))?;
    let mut parts: BTreeMap<TopicId, Vec<ExtentBuilder>> = BTreeMap::new();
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
        let copies = parts.entry(TopicId(header.topic)).or_default();
        match copies.last_mut() {
            Some(part) if part.extent.end <= first => part.add(&batch),
            _ => copies.push(ExtentBuilder::begin(&batch)),
        }
    }
    let mut topics = TopicDirectory::new();
    for (id, copies) in parts {
        topics
            .entry(id)
            .or_default()
            .extents
            .extend(copies.iter().rev().map(ExtentBuilder::without_index));
    }
    Ok(topics)
}
