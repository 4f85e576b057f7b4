//! Entry points for fuzzing. Each accepts any input, must not panic, and checks that decoded data
//! round-trips.
//!
//! The fuzz targets in `fuzz/` call them, and the ordinary tests run them over its corpus.

use crate::compact::checkpoint;
use crate::disk::{Disk, DiskFile};
use crate::doctor;
use crate::format::batch::RecordBatch;
use crate::format::block::{self, ProgressBlock};
use crate::format::extent::{Extent, decode_index, encode_index};
use crate::format::extras::{self, FrameExtras};
use crate::format::frame::{FRAME_HEADER_LEN, FrameHeader, records_are_well_formed};
use crate::format::header::{FILE_HEADER_LEN, FileHeader, compacted_number, file_path};
use crate::format::step;
use crate::format::time_search::TimeSearch;
use crate::segment::{ExtentReader, read_directory};
use crate::{ReadLimit, Store, StoreOptions};
use bytes::Bytes;
use danube_core::delivery::Progress;
use danube_core::{Epoch, Incarnation, Offset, SubscriptionId, TopicId, WalSyncMode, WallMs};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc;

const DIR: &str = "/fuzz";
/// Number of topics that are read and written after the fuzzed log is opened.
const TOPICS: u32 = 4;

/// Fuzzes the decoders of the file header, the frame header and the message payload.
pub fn frame(bytes: &[u8]) {
    if let Some(header) = bytes.first_chunk::<FILE_HEADER_LEN>().and_then(FileHeader::decode) {
        let reencoded = header.encode();
        assert_eq!(FileHeader::decode(&reencoded), Some(header));
    }
    let Some((sequence, rest)) = bytes.split_first() else { return };
    let sequence = u64::from(*sequence);
    if let Some(first) = rest.first_chunk::<FRAME_HEADER_LEN>()
        && let Some(header) = FrameHeader::decode(first, sequence)
    {
        assert_eq!(header.encode(sequence), *first);
        let _ = header.matches_payload(&rest[FRAME_HEADER_LEN..]);
    }
    let count = u32::from(rest.first().copied().unwrap_or(0));
    let is_well_formed = records_are_well_formed(rest, count);
    let parsed = RecordBatch::parse(Bytes::copy_from_slice(rest), 0, count, 0);
    assert_eq!(is_well_formed, parsed.is_some());
    if let Some((extras, _)) = extras::split(rest)
        && let Some(found) = FrameExtras::decode(extras)
    {
        let mut reencoded = bytes::BytesMut::new();
        found.encode(&mut reencoded);
        assert_eq!(
            extras::split(&reencoded).map(|(encoded, _)| FrameExtras::decode(encoded)),
            Some(Some(found))
        );
    }
}

/// Fuzzes the decoders of subscription progress records and of their compressed blocks.
pub fn step(bytes: &[u8]) {
    let packed = ProgressBlock::pack(SubscriptionId(1), bytes);
    assert_eq!(block::decode_all(&packed.encoded), Some(vec![packed.clone()]));
    for block in block::decode_all(bytes).unwrap_or_default().iter().chain([&packed]) {
        let _ = block.apply_to(&mut Progress::default());
    }
    let Some((count, rest)) = bytes.split_first() else { return };
    if let Some(records) = step::decode(rest, u32::from(*count)) {
        assert_eq!(step::encode(&records), rest);
    }
}

/// Fuzzes reading a sealed segment: its indexes, topic directory, footer and frames.
pub fn segment(bytes: &[u8]) {
    let number = compacted_number(1, 1);
    if let Some(index) = decode_index(number, bytes) {
        assert_eq!(encode_index(number, &index), bytes);
    }
    let file: Arc<dyn DiskFile> = Arc::new(MemoryFile(Mutex::new(bytes.to_vec())));
    let mut extents = Vec::new();
    if let Ok(Some((_, topics))) = read_directory(&*file, number) {
        let found = topics.into_iter();
        extents.extend(found.flat_map(|(id, snapshot)| {
            snapshot.extents.into_iter().map(move |extent| (id, extent))
        }));
    }
    // Also read the whole file as one extent without an index.
    let from = FILE_HEADER_LEN as u64;
    let to = bytes.len() as u64;
    extents.push((
        TopicId(1),
        Extent {
            file: number,
            base: 0,
            end: u64::MAX,
            bytes: to,
            records: 1,
            last_time: 0,
            from,
            to: to.max(from + 1),
            index: 0,
            entries: 0,
            frames: 1,
        },
    ));
    for (topic, extent) in extents {
        let Ok((mut reader, _)) = ExtentReader::open(Arc::clone(&file), topic.into(), extent, None)
        else {
            continue;
        };
        let _ = reader.read(extent.base.midpoint(extent.end), &mut |_| false);
        let _ = (reader.salvage(), reader.offset_at(TimeSearch::new(1, WallMs(0))));
    }
}

/// Fuzzes the checkpoint decoder.
pub fn checkpoint(bytes: &[u8]) {
    if let Some((_, Some(found))) = checkpoint::decode(bytes) {
        let reencoded = checkpoint::encode(&found);
        assert!(checkpoint::decode(&reencoded).is_some_and(|(_, decoded)| decoded == Some(found)));
    }
}

/// Fuzzes a whole log directory: inspects it, opens it, appends, repairs it and opens it again.
///
/// The input is a sequence of files, each encoded as a name selector (1 byte), a length (2 bytes)
/// and the contents.
pub fn open(bytes: &[u8]) {
    let disk = MemoryDisk::default();
    let dir = Path::new(DIR);
    let mut rest = bytes;
    while let Some((head, tail)) = rest.split_first_chunk::<3>() {
        let len = usize::from(u16::from_le_bytes([head[1], head[2]])).min(tail.len());
        let (content, after) = tail.split_at(len);
        rest = after;
        disk.put(name(dir, head[0]), content.to_vec());
    }
    let disk: Arc<dyn Disk> = Arc::new(disk);
    let inspection = doctor::examine(&disk, dir);
    exercise_log(&disk, dir, 1 << 20);
    if inspection.is_ok() {
        let _ = doctor::repair(&disk, dir);
        exercise_log(&disk, dir, 1 << 21);
    }
}

fn name(dir: &Path, number: u8) -> PathBuf {
    match number % 8 {
        0 => crate::compact::checkpoint::path(dir, 0),
        1 => crate::compact::checkpoint::path(dir, 1),
        2 => file_path(dir, compacted_number(1, 1)),
        3 => file_path(dir, compacted_number(1, 2)),
        4 => file_path(dir, compacted_number(2, 3)),
        other => file_path(dir, u64::from(other) - 5),
    }
}

fn exercise_log(disk: &Arc<dyn Disk>, dir: &Path, start: u32) {
    let options = StoreOptions {
        background: false,
        file_bytes_max: 4096,
        journal_files_keep: 0,
        cache_bytes_max: 0,
        ..StoreOptions::new(dir, Incarnation(start))
    };
    let Ok(store) = Store::open_on(Arc::clone(disk), options, &mut |_| {}) else { return };
    for id in 1..=TOPICS {
        let log = store.topic(TopicId(id), Epoch(1));
        let mut from = log.bounds().start;
        loop {
            let (tx, rx) = mpsc::sync_channel(1);
            let limit = ReadLimit { records_max: 64, bytes_max: 1 << 16 };
            log.read(from, limit, move |outcome| drop(tx.send(outcome)));
            match rx.recv() {
                Ok(Ok(batch)) if !batch.records.is_empty() => {
                    assert!(batch.next > from, "each read advances the offset");
                    from = batch.next;
                }
                _ => break,
            }
        }
        let (tx, rx) = mpsc::sync_channel(1);
        let records = vec![Bytes::from_static(b"goes on")];
        log.append(records, WalSyncMode::FsyncBatch, move |outcome| drop(tx.send(outcome)));
        if let Ok(Ok(appended)) = rx.recv() {
            assert!(appended.first >= from && log.bounds().next > appended.first);
            assert!(log.bounds().next > Offset(0));
        }
    }
    let _ = store.run_maintenance();
    let _ = store.close();
}

/// An in-memory [`Disk`].
#[derive(Default)]
struct MemoryDisk(Mutex<BTreeMap<PathBuf, Arc<MemoryFile>>>);

struct MemoryFile(Mutex<Vec<u8>>);

impl MemoryDisk {
    fn put(&self, path: PathBuf, bytes: Vec<u8>) {
        self.0.lock().insert(path, Arc::new(MemoryFile(Mutex::new(bytes))));
    }
}

impl Disk for MemoryDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let mut files = self.0.lock();
        if files.contains_key(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let file = Arc::new(MemoryFile(Mutex::new(Vec::new())));
        files.insert(path.to_path_buf(), Arc::clone(&file));
        Ok(file)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        match self.0.lock().get(path) {
            Some(file) => Ok(Arc::clone(file) as Arc<dyn DiskFile>),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.lock().remove(path).map(drop).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let files = self.0.lock();
        Ok(files.keys().filter(|path| path.parent() == Some(dir)).cloned().collect())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut files = self.0.lock();
        let file = files.remove(from).ok_or(io::ErrorKind::NotFound)?;
        files.insert(to.to_path_buf(), file);
        Ok(())
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn make_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn lock(&self, _: &Path) -> io::Result<Box<dyn Send + Sync>> {
        Ok(Box::new(()))
    }
}

impl DiskFile for MemoryFile {
    fn read_at(&self, at: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.0.lock();
        let rest = usize::try_from(at).ok().and_then(|at| bytes.get(at..)).unwrap_or_default();
        let len = rest.len().min(buffer.len());
        buffer[..len].copy_from_slice(&rest[..len]);
        Ok(len)
    }

    fn write_at(&self, at: u64, slices: &mut [IoSlice<'_>]) -> io::Result<()> {
        let mut bytes = self.0.lock();
        let mut at = usize::try_from(at).map_err(io::Error::other)?;
        for slice in slices {
            let end = at + slice.len();
            if bytes.len() < end {
                bytes.resize(end, 0);
            }
            bytes[at..end].copy_from_slice(slice);
            at = end;
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.lock().resize(usize::try_from(len).map_err(io::Error::other)?, 0);
        Ok(())
    }

    fn preallocate(&self, len: u64) -> io::Result<()> {
        let mut bytes = self.0.lock();
        let len = usize::try_from(len).map_err(io::Error::other)?.max(bytes.len());
        bytes.resize(len, 0);
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.lock().len() as u64)
    }
}
