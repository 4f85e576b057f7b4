//! The append-only files of a Raft log. All methods except the accessors block on the disk, and the
//! caller runs at most one of those that write at a time.
//!
//! A torn write and a corrupt entry look the same. The marker file `synced` tells them apart: after
//! each fsync it records the log's end index, so an unreadable entry below that index is corrupt.

use super::marker::{Marker, MarkerFile};
use super::record::{self, damaged, unless_missing};
use crate::types::{Entry, LogId};
use danube_meta::raft_proto::{decode_entry, encode_entry};
use danube_store::disk::{Disk, DiskFile};
use danube_wire::peer::LogEntry;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Padding that is written after a small append that extends its file. The next appends overwrite
/// it without changing file metadata, which makes their fsyncs cheaper.
const PADDING_BYTES: usize = 256 << 10;
/// How much of a file is read at once when the log is opened, unless one entry is larger.
const SCAN_BYTES: u64 = 256 << 10;
/// The file to which the end of the first log file is copied, before it replaces that file.
const SUFFIX_FILE: &str = "suffix.new";

pub(super) struct LogFiles {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    file_bytes: AtomicU64,
    marker: MarkerFile,
    /// The last Raft entry that is known to be committed, and the last one recorded as committed in
    /// the file `synced`.
    committed: Mutex<Committed>,
    /// The log's files, oldest first. This lock is never held during I/O.
    files: Mutex<VecDeque<LogFile>>,
}

struct Committed {
    known: Option<LogId>,
    marked: Option<LogId>,
}

struct LogFile {
    /// Index of the file's first entry.
    first: u64,
    handle: Arc<dyn DiskFile>,
    /// For each Raft entry in the log file, the byte offset at which it ends.
    ends: Vec<u64>,
    /// Length of the log file in bytes, including the zero padding after its last entry.
    len: u64,
}

/// A durable copy of the last entries of the first log file.
pub(super) struct CopiedSuffix(LogFile);

impl LogFile {
    fn end(&self) -> u64 {
        self.first + self.ends.len() as u64
    }

    /// Returns the byte offset of entry `index`, clamped to the file's entries.
    fn offset(&self, index: u64) -> u64 {
        let before = (index.clamp(self.first, self.end()) - self.first) as usize;
        self.ends[..before].last().copied().unwrap_or(0)
    }
}

/// Parses the consecutive intact Raft entries in `bytes`, the first of which must have index
/// `first`. Yields each with the byte offset at which it ends.
fn parse(bytes: &[u8], first: u64) -> impl Iterator<Item = (Entry, u64)> {
    let mut at = 0;
    (first..u64::MAX).map_while(move |index| {
        let (entry, len) = record::decode::<LogEntry>(&bytes[at..])?;
        let entry: Entry = decode_entry(entry).ok()?;
        at += len;
        (entry.log_id.index == index).then_some((entry, at as u64))
    })
}

/// Passes the consecutive intact entries of a file of `len` bytes to `visit`, and returns the byte
/// offset at which each ends. Holds only a small part of the file in memory.
fn scan(
    file: &dyn DiskFile,
    len: u64,
    first: u64,
    visit: &mut impl FnMut(&Entry),
) -> io::Result<Vec<u64>> {
    let mut ends: Vec<u64> = Vec::new();
    let mut wanted = SCAN_BYTES;
    loop {
        let at = ends.last().copied().unwrap_or(0);
        let bytes = record::read_part(file, at, wanted.min(len - at))?;
        let mut parsed = 0;
        for (entry, end) in parse(&bytes, first + ends.len() as u64) {
            visit(&entry);
            ends.push(at + end);
            parsed = end;
        }
        let rest = &bytes[parsed as usize..];
        let next_len = (record::HEADER_BYTES + record::declared_len(rest).unwrap_or(0)) as u64;
        let is_cut_off = next_len > rest.len() as u64 && at + parsed + next_len <= len;
        if !is_cut_off {
            return Ok(ends);
        }
        wanted = next_len.max(SCAN_BYTES);
    }
}

impl LogFiles {
    pub(super) fn create(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        MarkerFile::create(disk, dir, Marker::default())
    }

    /// Opens a log that must have no gap from entry `start` on, and removes a torn write at its
    /// end. Passes each entry in the files to `visit`.
    pub(super) fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        start: u64,
        file_bytes: u64,
        mut visit: impl FnMut(&Entry),
    ) -> io::Result<LogFiles> {
        let stored = MarkerFile::read(&*disk, dir)?;
        let synced_end = stored.end;
        let first_of =
            |path: &PathBuf| path.file_name()?.to_str()?.strip_suffix(".log")?.parse().ok();
        let mut firsts: Vec<u64> = disk.list(dir)?.iter().filter_map(first_of).collect();
        firsts.sort_unstable();
        let log = LogFiles {
            marker: MarkerFile::open(&*disk, dir, stored)?,
            disk,
            dir: dir.to_owned(),
            file_bytes: AtomicU64::new(file_bytes),
            committed: Mutex::new(Committed { known: stored.committed, marked: stored.committed }),
            files: Mutex::default(),
        };
        unless_missing(log.disk.remove(&dir.join(SUFFIX_FILE)))?;
        // A crash can leave a file beside the copy of its suffix.
        let replaced = firsts.partition_point(|first| *first <= start).saturating_sub(1);
        if replaced > 0 {
            log.disk.sync_dir(dir)?;
        }
        for first in firsts.drain(..replaced) {
            log.disk.remove(&log.path(first))?;
        }
        let mut end = start;
        let mut files = VecDeque::new();
        for first in firsts {
            if first.max(start) != end {
                return Err(damaged(dir));
            }
            let handle = log.disk.open(&log.path(first))?;
            let len = handle.len()?;
            let ends = scan(&*handle, len, first, &mut visit)?;
            let file = LogFile { first, handle, ends, len };
            end = end.max(file.end());
            files.push_back(file);
        }
        if end < synced_end {
            return Err(damaged(dir));
        }
        if let Some(last) = files.back_mut() {
            // Write the unsynced entries again: after a failed fsync, the page cache can have
            // entries that it will never write back.
            let from = last.offset(synced_end);
            last.len = last.offset(end);
            for at in (from..last.len).step_by(SCAN_BYTES as usize) {
                let bytes = record::read_part(&*last.handle, at, SCAN_BYTES.min(last.len - at))?;
                last.handle.write_at(at, &mut [IoSlice::new(&bytes)])?;
            }
            last.handle.set_len(last.len)?;
            last.handle.sync_data()?;
        }
        log.disk.sync_dir(dir)?;
        *log.files.lock() = files;
        log.mark_synced(end)?;
        log.purge(start)?;
        Ok(log)
    }

    fn path(&self, first: u64) -> PathBuf {
        self.dir.join(format!("{first:020}.log"))
    }

    fn mark_synced(&self, end: u64) -> io::Result<()> {
        let mut committed = self.committed.lock();
        // An entry can be committed by the other replicas before this one has stored it.
        committed.marked = committed.known.filter(|known| known.index < end).or(committed.marked);
        let marker = Marker { end, committed: committed.marked };
        drop(committed);
        self.marker.write(marker)
    }

    pub(super) fn committed(&self) -> Option<LogId> {
        self.committed.lock().known
    }

    /// Records in memory that a Raft entry is committed. The next append, or `mark_committed`,
    /// writes its id to disk.
    pub(super) fn set_committed(&self, entry: Option<LogId>) {
        let mut committed = self.committed.lock();
        committed.known = committed.known.max(entry);
    }

    pub(super) fn is_commit_marked(&self) -> bool {
        let committed = self.committed.lock();
        committed.known == committed.marked
    }

    pub(super) fn mark_committed(&self) -> io::Result<()> {
        let end = self.files.lock().back().map(LogFile::end);
        end.map_or(Ok(()), |end| self.mark_synced(end))
    }

    /// Returns the range of entry indexes in each file.
    pub(super) fn ranges(&self) -> Vec<Range<u64>> {
        self.files.lock().iter().map(|file| file.first..file.end()).collect()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.files.lock().iter().map(|file| file.len).sum()
    }

    pub(super) fn set_file_bytes(&self, bytes: u64) {
        self.file_bytes.store(bytes, Relaxed);
    }

    /// Appends `entries` to the Raft log and fsyncs them. They must directly follow the log's last
    /// entry.
    pub(super) fn append(&self, entries: &[Entry]) -> io::Result<()> {
        let Some(first) = entries.first().map(|entry| entry.log_id.index) else { return Ok(()) };
        let last = self
            .files
            .lock()
            .back()
            .map(|file| (Arc::clone(&file.handle), file.offset(first), file.len));
        let file_bytes = self.file_bytes.load(Relaxed);
        let (handle, at, len) = match last.filter(|(_, at, _)| *at < file_bytes) {
            Some(last) => last,
            None => (self.start_file(first)?, 0, 0),
        };
        let mut bytes = Vec::new();
        let mut ends = Vec::new();
        for entry in entries {
            record::append(&encode_entry(entry), &mut bytes);
            ends.push(at + bytes.len() as u64);
        }
        let end = at + bytes.len() as u64;
        if end > len && bytes.len() < PADDING_BYTES / 8 {
            let padding = PADDING_BYTES.min(file_bytes.saturating_sub(end) as usize);
            bytes.resize(bytes.len() + padding, 0);
        }
        handle.write_at(at, &mut [IoSlice::new(&bytes)])?;
        handle.sync_data()?;
        if let Some(last) = self.files.lock().back_mut() {
            last.ends.append(&mut ends);
            last.len = len.max(at + bytes.len() as u64);
        }
        self.mark_synced(first + entries.len() as u64)
    }

    fn start_file(&self, first: u64) -> io::Result<Arc<dyn DiskFile>> {
        let handle = self.disk.create(&self.path(first))?;
        self.disk.sync_dir(&self.dir)?;
        self.files.lock().push_back(LogFile {
            first,
            handle: Arc::clone(&handle),
            ends: Vec::new(),
            len: 0,
        });
        Ok(handle)
    }

    /// Reads entries from the start of `range`, up to about `bytes_max` bytes and from one file
    /// only. Returns none if the log lacks the first entry. It reopens the file by name, so that it
    /// notices if the file was deleted.
    pub(super) fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let files = self.files.lock();
        let Some(file) = files.iter().find(|file| (file.first..file.end()).contains(&range.start))
        else {
            return Ok(Vec::new());
        };
        let path = self.path(file.first);
        let from = file.offset(range.start);
        let within = file.ends.partition_point(|end| *end <= from.saturating_add(bytes_max as u64));
        let end = (file.first + within as u64).min(range.end).max(range.start + 1);
        let len = (file.offset(end) - from) as usize;
        drop(files);
        let handle = unless_missing(self.disk.open(&path))?.ok_or_else(|| damaged(&path))?;
        let entries: Vec<_> =
            parse(&handle.read_new(from, len)?, range.start).map(|(entry, _)| entry).collect();
        if range.start + entries.len() as u64 == end { Ok(entries) } else { Err(damaged(&path)) }
    }

    /// Durably removes the entries from index `from` on.
    pub(super) fn truncate(&self, from: u64) -> io::Result<()> {
        self.mark_synced(from)?;
        self.marker.sync()?;
        // Delete the log files one at a time, newest first, so that a power loss leaves no gap in
        // the log.
        let pop = || self.files.lock().pop_back_if(|file| file.first >= from);
        while let Some(file) = pop() {
            self.disk.remove(&self.path(file.first))?;
            self.disk.sync_dir(&self.dir)?;
        }
        let last = self.files.lock().back_mut().map(|file| {
            file.ends.truncate((from - file.first) as usize);
            file.len = file.offset(from);
            (Arc::clone(&file.handle), file.len)
        });
        last.map_or(Ok(()), |(handle, len)| handle.set_len(len).and_then(|()| handle.sync_data()))
    }

    /// Deletes the files that have only entries below index `end`.
    pub(super) fn purge(&self, end: u64) -> io::Result<()> {
        let pop = || self.files.lock().pop_front_if(|file| file.end() <= end);
        while let Some(file) = pop() {
            unless_missing(self.disk.remove(&self.path(file.first)))?;
        }
        Ok(())
    }

    /// Copies the entries of the first file from index `first` on, unless that is none or all of
    /// them. A failure leaves the log as it was.
    pub(super) fn copy_suffix(&self, first: u64) -> io::Result<Option<CopiedSuffix>> {
        let files = self.files.lock();
        let Some(file) = files.front().filter(|file| file.first < first && first < file.end())
        else {
            return Ok(None);
        };
        let source = Arc::clone(&file.handle);
        let from = file.offset(first);
        let len = file.offset(file.end()) - from;
        let kept = &file.ends[(first - file.first) as usize..];
        let ends = kept.iter().map(|end| end - from).collect();
        drop(files);
        let path = self.dir.join(SUFFIX_FILE);
        let copy = || {
            let handle = self.disk.create(&path)?;
            for at in (0..len).step_by(SCAN_BYTES as usize) {
                let bytes = record::read_part(&*source, from + at, SCAN_BYTES.min(len - at))?;
                handle.write_at(at, &mut [IoSlice::new(&bytes)])?;
            }
            handle.sync_data().map(|()| handle)
        };
        let handle = copy().inspect_err(|_| _ = self.disk.remove(&path))?;
        Ok(Some(CopiedSuffix(LogFile { first, handle, ends, len })))
    }

    /// Durably replaces the first file with its `suffix`. The log must not have changed since that
    /// was copied, and the stored snapshot must cover the entries before it.
    pub(super) fn replace_first(&self, CopiedSuffix(suffix): CopiedSuffix) -> io::Result<()> {
        self.disk.rename(&self.dir.join(SUFFIX_FILE), &self.path(suffix.first))?;
        self.disk.sync_dir(&self.dir)?;
        let replaced = self.files.lock().front_mut().map(|file| std::mem::replace(file, suffix));
        replaced.map_or(Ok(()), |file| self.disk.remove(&self.path(file.first)))?;
        self.disk.sync_dir(&self.dir)
    }

    pub(super) fn verify_marker(&self) -> io::Result<()> {
        MarkerFile::read(&*self.disk, &self.dir).map(drop)
    }
}
