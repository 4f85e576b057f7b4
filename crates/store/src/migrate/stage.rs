//! Builds and verifies the new log of a format migration, in a staging subdirectory.
//!
//! Old segments become compacted files, with one extent for each segment so that retention deletes
//! the same units as before. Journal files are copied with a new version in their headers.

use super::format3::{Format3Log, Format3Segment, SegmentFlaw};
use super::{MigrationProgress, OnDamage, list, read, remove_all, sync_dir};
use crate::compact::checkpoint::{self, Checkpoint};
use crate::disk::{Disk, is_full, read_new_available, write_atomically};
use crate::error::OpenError;
use crate::format::directory::{self, TopicDirectory, TopicSnapshot};
use crate::format::extent::Extent;
use crate::format::header::{FORMAT_VERSION, FileHeader, compacted_number, file_path};
use crate::recover::{RecoveredLog, recover};
use crate::segment::{
    Corruption, ExtentItem, ExtentReader, FrameMessages, SegmentWriter, read_directory,
};
use crate::started::StartMarker;
use danube_core::{Incarnation, TopicId};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};

/// Maximum bytes of old segments that a migration copies into one compacted file. An interrupted
/// migration resumes after the last complete file.
const FILE_BYTES: u64 = 128 << 20;
/// Bytes of a journal file that are copied at once.
const CHUNK: usize = 1 << 20;

/// Writes the new log into `staging`. It is durable and verified when this returns.
pub(super) fn stage(
    disk: &dyn Disk,
    old: &Format3Log,
    staging: &Path,
    on_damage: OnDamage,
    progress: &mut dyn FnMut(MigrationProgress),
) -> Result<(), OpenError> {
    let stager = Stager { disk, old, staging, on_damage };
    let mut done = MigrationProgress { bytes: 0, bytes_total: old.bytes() };
    let mut advance = |bytes: u64| {
        done.bytes = done.bytes.saturating_add(bytes);
        progress(done);
    };
    advance(0);
    stager.prepare()?;
    let mut checkpoint = old.checkpoint.clone();
    for (count, segments) in (1..).zip(group(&old.segments)) {
        let number = compacted_number(1, count);
        for (topic, extent) in stager.convert(number, segments)? {
            *checkpoint.files.entry(number).or_default() += extent.bytes;
            checkpoint.topics.entry(topic).or_default().extents.push(extent);
        }
        advance(total_bytes(segments));
    }
    for (path, len) in &old.journal {
        stager.copy_journal_file(path)?;
        advance(*len);
    }
    stager.write_start_marker()?;
    checkpoint::store(disk, staging, &checkpoint)
        .map_err(|error| stager.write_failed(staging, &error))?;
    stager.verify_recovery(&checkpoint)
}

/// Splits the old segments into consecutive groups of at most [`FILE_BYTES`] in total. A larger
/// segment forms its own group.
fn group(mut segments: &[Format3Segment]) -> impl Iterator<Item = &[Format3Segment]> {
    std::iter::from_fn(move || {
        let mut bytes = 0_u64;
        let fitting = segments.iter().take_while(|segment| {
            bytes = bytes.saturating_add(segment.bytes);
            bytes <= FILE_BYTES
        });
        let (run, rest) = segments.split_at_checked(fitting.count().max(1))?;
        segments = rest;
        Some(run)
    })
}

fn total_bytes(segments: &[Format3Segment]) -> u64 {
    segments.iter().map(|segment| segment.bytes).fold(0, u64::saturating_add)
}

/// A checksum of messages with their offsets and times, independent of how they are framed.
#[derive(Debug, Default, PartialEq, Eq)]
struct Digest {
    records: u64,
    crc: u32,
}

impl Digest {
    fn add(&mut self, messages: &FrameMessages) {
        for (offset, record) in (messages.first..).zip(messages.batch.records()) {
            let numbers = [offset, messages.time, record.len() as u64].map(u64::to_le_bytes);
            self.crc = crc32c::crc32c_append(self.crc, numbers.as_flattened());
            self.crc = crc32c::crc32c_append(self.crc, &record);
            self.records += 1;
        }
    }
}

struct Stager<'a> {
    disk: &'a dyn Disk,
    old: &'a Format3Log,
    staging: &'a Path,
    on_damage: OnDamage,
}

impl Stager<'_> {
    /// Creates the staging directory. Keeps the verified compacted files of an interrupted attempt,
    /// but only if the old segments are unchanged: the old release may have run in between.
    fn prepare(&self) -> Result<(), OpenError> {
        let Stager { disk, old, staging, .. } = *self;
        let source_path = staging.join("source");
        let mut source = checkpoint::encode(&old.checkpoint);
        for Format3Segment { topic, offsets, records, .. } in &old.segments {
            let numbers = [topic.0.into(), offsets.start, offsets.end, *records];
            source.extend(numbers.map(u64::to_le_bytes).as_flattened());
        }
        let resumes = read(disk, &source_path)?.as_ref() == Some(&source);
        let present = list(disk, staging)?;
        let is_verified = |path: &Path| {
            present.contains(&path.with_extension("log"))
                && present.contains(&verified_marker(path))
        };
        remove_all(disk, staging, |path| !(resumes && (path == source_path || is_verified(path))))?;
        disk.make_dir(staging).map_err(|error| self.write_failed(staging, &error))?;
        sync_dir(disk, &old.dir)?;
        write_atomically(disk, &source_path, &staging.join("source.new"), &source)
            .map_err(|error| self.write_failed(&source_path, &error))?;
        sync_dir(disk, staging)
    }

    /// Copies `segments` into compacted file `number`, verifies it, and returns its extents.
    fn convert(
        &self,
        number: u64,
        segments: &[Format3Segment],
    ) -> Result<Vec<(TopicId, Extent)>, OpenError> {
        let Stager { disk, old, staging, .. } = *self;
        let path = file_path(staging, number);
        let marker = verified_marker(&path);
        if read(disk, &marker)?.is_some() {
            return self.stored_extents(&path, number);
        }
        let failed = |error| self.write_failed(&path, &error);
        let incarnation = Incarnation(old.recovered.incarnation);
        let mut writer =
            SegmentWriter::begin(disk, staging, number, incarnation, total_bytes(segments))
                .map_err(failed)?;
        let mut digests = Vec::new();
        let mut topics = TopicDirectory::new();
        let mut is_complete = true;
        for segment in segments {
            let snapshot = old.checkpoint.topics.get(&segment.topic);
            writer
                .begin_extent(segment.topic.into(), snapshot.map_or(0, |snapshot| snapshot.epoch));
            let mut digest = Digest::default();
            let flaws = old.read_segment(disk, segment, &mut |messages| {
                digest.add(&messages);
                let FrameMessages { first, time, batch, .. } = &messages;
                writer.push(*first, *time, batch, 0..batch.len()).map_err(failed)
            })?;
            if let Some(flaw) = flaws.first() {
                if self.on_damage == OnDamage::Refuse {
                    return Err(self.damaged(flaw));
                }
                is_complete = false;
            }
            if writer.end_extent().is_some() {
                digests.push((segment.topic, digest));
                topics
                    .entry(segment.topic)
                    .or_insert_with(|| snapshot.cloned().unwrap_or_default());
            }
        }
        writer.finish(disk, old.checkpoint.journal_lsn, topics).map_err(failed)?;
        let extents = self.stored_extents(&path, number)?;
        if self.digests(&path, &extents)? != digests {
            return Err(self.mismatch(&path));
        }
        // A salvaged file must not be reused by a later attempt that has to refuse damage.
        if is_complete {
            disk.create(&marker).map_err(failed)?;
        }
        Ok(extents)
    }

    /// Reads the list of extents stored in a compacted file, sorted by topic and then by offset.
    fn stored_extents(
        &self,
        path: &Path,
        number: u64,
    ) -> Result<Vec<(TopicId, Extent)>, OpenError> {
        let stored = self.disk.open(path).and_then(|file| read_directory(&*file, number));
        let stored = stored.map_err(|error| OpenError::io("read", path, &error))?;
        let (_, topics) = stored.ok_or_else(|| self.mismatch(path))?;
        let extents = topics.into_iter().flat_map(|(topic, snapshot)| {
            snapshot.extents.into_iter().map(move |extent| (topic, extent))
        });
        Ok(extents.collect())
    }

    /// Computes a checksum of the messages in each newly written extent, by reading it back through
    /// the same code that serves consumers.
    fn digests(
        &self,
        path: &Path,
        extents: &[(TopicId, Extent)],
    ) -> Result<Vec<(TopicId, Digest)>, OpenError> {
        let failed = |error| OpenError::io("read", path, &error);
        let file = self.disk.open(path).map_err(failed)?;
        let mut digests = Vec::new();
        for (topic, extent) in extents {
            let (mut reader, mut flaw) =
                ExtentReader::open(file.clone(), (*topic).into(), *extent, None).map_err(failed)?;
            let mut digest = Digest::default();
            let read = reader.read(extent.base, &mut |item| {
                match item {
                    ExtentItem::Messages(messages) => digest.add(&messages),
                    ExtentItem::Lost(lost) => flaw = Some(lost),
                }
                true
            });
            read.map_err(failed)?;
            if flaw.is_some() {
                return Err(self.mismatch(path));
            }
            digests.push((*topic, digest));
        }
        Ok(digests)
    }

    /// Copies a journal file into the staging directory, changing only the format version in its
    /// header. Torn writes and corruption are copied as they are.
    fn copy_journal_file(&self, path: &Path) -> Result<(), OpenError> {
        let target = self.staging.join(path.file_name().unwrap_or_default());
        let read_failed = |error| OpenError::io("read", path, &error);
        let write_failed = |error| self.write_failed(&target, &error);
        let source = self.disk.open(path).map_err(read_failed)?;
        let copy = self.disk.create(&target).map_err(write_failed)?;
        let len = source.len().map_err(read_failed)?;
        for at in (0..len).step_by(CHUNK) {
            let mut bytes = read_new_available(&*source, at, CHUNK).map_err(read_failed)?;
            if at == 0
                && let Some(first) = bytes.first_chunk_mut()
                && let Some(header) = FileHeader::decode(first)
            {
                *first = FileHeader { version: FORMAT_VERSION, ..header }.encode();
            }
            copy.write_at(at, &mut [IoSlice::new(&bytes)]).map_err(write_failed)?;
        }
        copy.sync_data().map_err(write_failed)
    }

    /// Writes the start marker of the new log, with the last broker incarnation that wrote the old
    /// one, so that the next start can still detect a lost catalog.
    fn write_start_marker(&self) -> Result<(), OpenError> {
        // `danube doctor --accept-lost-log` may have written a marker already.
        let present = StartMarker::read(self.disk, &self.old.dir)?;
        // Even a log without any file was opened by some start.
        let last_start = Incarnation(self.old.recovered.incarnation.max(1));
        let started = StartMarker {
            incarnation: present.map_or(last_start, |present| present.incarnation.max(last_start)),
            accepted: present.is_some_and(|present| present.accepted),
        };
        started.write(self.disk, self.staging)
    }

    /// Checks that recovering the old log and the migrated log yields the same messages,
    /// subscription progress and producer state.
    fn verify_recovery(&self, checkpoint: &Checkpoint) -> Result<(), OpenError> {
        let old = &self.old.recovered;
        let new = &recover(self.disk, self.staging, &mut |_| {})?;
        let state_without_extents = |recovered: &RecoveredLog, topic: &TopicId| {
            let snapshot = recovered.topics.get(topic)?.snapshot()?;
            let snapshot = TopicSnapshot { extents: Vec::new(), ..snapshot };
            Some(directory::encode(&TopicDirectory::from([(*topic, snapshot)])))
        };
        let is_same = |topic: &TopicId| {
            let (Some(before), Some(after)) = (old.topics.get(topic), new.topics.get(topic)) else {
                return false;
            };
            let extents =
                checkpoint.topics.get(topic).map_or(&[][..], |snapshot| &snapshot.extents);
            before.index == after.index
                && before.committed_end == after.committed_end
                && after.extents == extents
                && state_without_extents(old, topic) == state_without_extents(new, topic)
        };
        if old.tip.lsn == new.tip.lsn && old.topics.keys().chain(new.topics.keys()).all(is_same) {
            Ok(())
        } else {
            Err(self.mismatch(self.staging))
        }
    }

    fn refuse(&self, reason: String) -> OpenError {
        OpenError::Migration { dir: self.old.dir.clone(), reason }
    }

    fn write_failed(&self, path: &Path, error: &io::Error) -> OpenError {
        if !is_full(error) {
            return OpenError::io("write", path, error);
        }
        let needed = self.old.bytes().div_ceil(1 << 20);
        self.refuse(format!(
            "the disk is full; free enough space for a second copy of the log (about {needed} MiB) \
             and start again"
        ))
    }

    fn damaged(&self, SegmentFlaw { topic, path, flaw }: &SegmentFlaw) -> OpenError {
        let Corruption { position, what, .. } = flaw;
        self.refuse(format!(
            "messages of topic {topic} cannot be read at byte {position} of {}: {what}; restore \
             the file from a backup, or run `danube doctor --repair` to migrate without the lost \
             messages",
            path.display()
        ))
    }

    fn mismatch(&self, path: &Path) -> OpenError {
        self.refuse(format!(
            "{} differs from the old log when it is read back; check the disk and start again",
            path.display()
        ))
    }
}

/// Returns the path of the empty marker file whose existence shows that a migrated compacted file
/// was verified.
fn verified_marker(path: &Path) -> PathBuf {
    path.with_extension("verified")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_segment_is_in_one_group_and_only_a_single_segment_exceeds_the_size() {
        let sizes = [1, FILE_BYTES - 1, 1, 2 * FILE_BYTES, 5, 5];
        let segments = sizes.map(Format3Segment::of_size);
        let groups: Vec<u64> = group(&segments).map(total_bytes).collect();
        assert_eq!(groups, [FILE_BYTES, 1, 2 * FILE_BYTES, 10]);
        assert_eq!(group(&[]).count(), 0);
    }
}
