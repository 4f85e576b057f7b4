//! The blob files of a replica: immutable parts of large objects.
//!
//! Each block of a file has its own checksum, so that a range can be verified without the rest. A
//! file that fails a check counts as missing, and the `maintenance` module fetches it again.
//!
//! In the replica of a broker's own log, blob files are replaced with hard links to that log's
//! segments.

mod linking;
mod segment;

use crate::storage::record::{self, damaged, is_damage, is_unreadable, unless_missing};
use crate::storage::{ReplicaDir, blocking};
use bytes::Bytes;
use danube_wire::peer::Blob;
use parking_lot::{Mutex, RwLock};
use segment::LinkedSegment;
use std::collections::{HashMap, HashSet};
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::sync::Semaphore;

/// Maximum size, in bytes, of one blob: an immutable part of a large object, stored as one file.
pub(crate) const BLOB_BYTES_MAX: usize = 8 << 20;
const BLOCK_BYTES: usize = 64 << 10;
const CHECKSUM_BYTES: usize = 4;
/// Maximum number of threads that one replica's blob I/O may block.
const THREADS_MAX: usize = 8;

/// A counter that gives each concurrent blob write a unique temporary file name.
static WRITES: AtomicU64 = AtomicU64::new(0);

pub(crate) struct Blobs {
    dir: ReplicaDir,
    files: Mutex<HashMap<Blob, BlobFile>>,
    /// Read-locked while a blob is stored or deleted, and write-locked while a link replaces blobs.
    changing: RwLock<()>,
    /// Whether blob files may still be replaced with hard links to log segments. Locked for as long
    /// as a segment is being linked.
    may_link: Arc<tokio::sync::Mutex<bool>>,
    threads: Arc<Semaphore>,
}

/// The file that has a blob's content.
struct BlobFile {
    /// Whether the blob has passed every checksum check so far.
    is_intact: bool,
    /// The hard-linked log segment that holds the blob, or `None` if the blob has a file of its
    /// own.
    segment: Option<Arc<LinkedSegment>>,
}

impl BlobFile {
    fn own() -> BlobFile {
        BlobFile { is_intact: true, segment: None }
    }

    fn linked(segment: &Arc<LinkedSegment>) -> BlobFile {
        BlobFile { is_intact: true, segment: Some(Arc::clone(segment)) }
    }
}

fn parse_name(path: &Path) -> Option<Blob> {
    let mut parts = path.file_name()?.to_str()?.splitn(4, '-');
    Some(Blob {
        epoch: parts.next()?.parse().ok()?,
        index: parts.next()?.parse().ok()?,
        len: parts.next()?.parse().ok()?,
        checksum: u32::from_str_radix(parts.next()?, 16).ok()?,
    })
}

/// Returns the checksum of one block of a blob file. It is seeded with the blob's checksum and the
/// block's number, so that it also detects a block from another blob or position.
fn block_checksum(blob: &Blob, number: usize, block: &[u8]) -> [u8; CHECKSUM_BYTES] {
    crc32c::crc32c_append(blob.checksum.wrapping_add(number as u32), block).to_le_bytes()
}

impl Blobs {
    /// Indexes the blob files in `dir`, and deletes the files of interrupted writes and of links
    /// whose layout is damaged. Blocks on the disk.
    pub(crate) fn open(dir: ReplicaDir) -> io::Result<Arc<Blobs>> {
        dir.disk.make_dir(&dir.blobs())?;
        let mut others = HashSet::new();
        let mut files = HashMap::new();
        for path in dir.disk.list(&dir.blobs())? {
            match parse_name(&path) {
                Some(blob) => _ = files.insert(blob, BlobFile::own()),
                None => _ = others.insert(path),
            }
        }
        let layouts = others.iter().filter(|path| segment::is_layout(path));
        for path in Vec::from_iter(layouts.cloned()) {
            let segment = match LinkedSegment::load(&*dir.disk, &path) {
                Err(error) if is_damage(&error) || is_unreadable(&error) => continue,
                loaded => Arc::new(loaded?),
            };
            // A blob's own file takes precedence over a linked segment, since it may have replaced
            // a damaged range of that segment.
            let blobs = Vec::from_iter(segment.blobs().filter(|blob| !files.contains_key(blob)));
            if !blobs.is_empty() && others.remove(&segment.link_path()) {
                others.remove(&path);
                files.extend(blobs.into_iter().map(|blob| (blob, BlobFile::linked(&segment))));
            }
        }
        for path in others {
            let _ = dir.disk.remove(&path);
        }
        dir.disk.sync_dir(&dir.blobs())?;
        Ok(Arc::new(Blobs {
            dir,
            files: Mutex::new(files),
            changing: RwLock::default(),
            may_link: Arc::new(tokio::sync::Mutex::new(true)),
            threads: Arc::new(Semaphore::new(THREADS_MAX)),
        }))
    }

    fn temporary_path(&self) -> PathBuf {
        self.dir.blobs().join(format!("{}.new", WRITES.fetch_add(1, Relaxed)))
    }

    fn path(&self, Blob { epoch, index, len, checksum }: &Blob) -> PathBuf {
        self.dir.blobs().join(format!("{epoch}-{index}-{len}-{checksum:08x}"))
    }

    pub(crate) fn has(&self, blob: &Blob) -> bool {
        self.files.lock().get(blob).is_some_and(|file| file.is_intact)
    }

    /// Returns whether the blob has a file, even a damaged one.
    pub(crate) fn has_file(&self, blob: &Blob) -> bool {
        self.files.lock().contains_key(blob)
    }

    pub(crate) fn is_damaged(&self, blob: &Blob) -> bool {
        self.files.lock().get(blob).is_some_and(|file| !file.is_intact)
    }

    /// Returns the blobs that have a file, oldest first.
    pub(crate) fn list(&self) -> Vec<Blob> {
        let mut blobs: Vec<_> = self.files.lock().keys().copied().collect();
        blobs.sort_unstable_by_key(|blob| (blob.epoch, blob.index));
        blobs
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.files.lock().keys().map(|blob| u64::from(blob.len)).sum()
    }

    async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Blobs) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let blobs = Arc::clone(self);
        let permit = Arc::clone(&self.threads).acquire_owned().await;
        blocking(move || {
            let _permit = permit;
            work(&blobs)
        })
        .await
    }

    /// Stores a blob durably.
    pub(crate) async fn write(self: &Arc<Self>, blob: Blob, data: Bytes) -> io::Result<()> {
        self.run(move |blobs| {
            if data.len() != blob.len as usize || crc32c::crc32c(&data) != blob.checksum {
                return Err(io::Error::other("a blob was corrupted in transit"));
            }
            let blocks = || data.chunks(BLOCK_BYTES);
            let checksums: Vec<_> = blocks()
                .enumerate()
                .map(|(number, block)| block_checksum(&blob, number, block))
                .collect();
            let slices = blocks().zip(&checksums).flat_map(|(block, checksum)| [block, checksum]);
            let mut slices: Vec<_> = slices.map(IoSlice::new).collect();
            let temporary = blobs.temporary_path();
            let _changing = blobs.changing.read();
            record::write_through(&*blobs.dir.disk, &temporary, &blobs.path(&blob), &mut slices)?;
            blobs.record_own_file(blob)
        })
        .await
    }

    /// Stores a blob as a hard link to the file of `source`, a blob with the same content in
    /// another replica on this broker. Fails if `source` has no file of its own.
    pub(crate) async fn link(
        self: &Arc<Self>,
        blob: Blob,
        other: &Blobs,
        source: &Blob,
    ) -> io::Result<()> {
        let from = other.has(source).then(|| other.path(source)).ok_or(io::ErrorKind::NotFound)?;
        self.run(move |blobs| {
            let _changing = blobs.changing.read();
            blobs.dir.disk.link(&from, &blobs.path(&blob))?;
            blobs.dir.disk.sync_dir(&blobs.dir.blobs())?;
            blobs.record_own_file(blob)
        })
        .await
    }

    fn record_own_file(&self, blob: Blob) -> io::Result<()> {
        let previous = self.files.lock().insert(blob, BlobFile::own());
        let segment = previous.and_then(|file| file.segment);
        segment.map_or(Ok(()), |segment| self.delete_if_unused(&segment))
    }

    fn segment_of(&self, blob: &Blob) -> Option<Arc<LinkedSegment>> {
        self.files.lock().get(blob)?.segment.clone()
    }

    fn delete_if_unused(&self, segment: &LinkedSegment) -> io::Result<()> {
        if segment.blobs().any(|blob| self.segment_of(&blob).is_some()) {
            return Ok(());
        }
        segment.delete(&*self.dir.disk)
    }

    /// Reads and verifies a range of a blob.
    pub(crate) async fn read(
        self: &Arc<Self>,
        blob: Blob,
        range: Range<usize>,
    ) -> io::Result<Bytes> {
        if !self.has_file(&blob) || range.start > range.end || range.end > blob.len as usize {
            return Err(io::Error::other("it does not have that part of the object"));
        }
        self.run(move |blobs| blobs.read_file(&blob, range)).await
    }

    /// Reads from the file that has the blob, and marks the blob as damaged if that fails.
    fn read_file(&self, blob: &Blob, range: Range<usize>) -> io::Result<Bytes> {
        loop {
            let segment = self.segment_of(blob);
            let read = match &segment {
                Some(segment) => segment.read(&*self.dir.disk, blob, range.clone()),
                None => self.read_blocks(blob, range.clone()),
            };
            let Err(error) = read else { return read };
            match self.files.lock().get_mut(blob) {
                // The blob has moved to another file during the read.
                Some(file) if file.segment != segment => continue,
                Some(file) if file.is_intact => {
                    tracing::warn!(
                        %error,
                        is_corrupt = is_damage(&error),
                        "cannot read a replica's file; fetching it from another broker"
                    );
                    file.is_intact = false;
                }
                _ => {}
            }
            return Err(error);
        }
    }

    fn read_blocks(&self, blob: &Blob, range: Range<usize>) -> io::Result<Bytes> {
        const STRIDE: usize = BLOCK_BYTES + CHECKSUM_BYTES;
        let path = self.path(blob);
        let numbers = range.start / BLOCK_BYTES..range.end.div_ceil(BLOCK_BYTES);
        let stored = self
            .dir
            .disk
            .open(&path)?
            .read_new((numbers.start * STRIDE) as u64, numbers.len() * STRIDE)?;
        let mut data = Vec::with_capacity(stored.len());
        for (number, stored) in numbers.zip(stored.chunks(STRIDE)) {
            let checked = stored
                .split_last_chunk()
                .filter(|(block, checksum)| block_checksum(blob, number, block) == **checksum);
            data.extend_from_slice(checked.ok_or_else(|| damaged(&path))?.0);
        }
        let skipped = range.start % BLOCK_BYTES;
        if data.len() < skipped + range.len() {
            return Err(damaged(&path));
        }
        Ok(Bytes::from(data).slice(skipped..skipped + range.len()))
    }

    pub(crate) async fn delete(self: &Arc<Self>, blob: Blob) -> io::Result<()> {
        self.run(move |blobs| {
            let _changing = blobs.changing.read();
            let segment = blobs.files.lock().remove(&blob).and_then(|file| file.segment);
            unless_missing(blobs.dir.disk.remove(&blobs.path(&blob)))?;
            segment.map_or(Ok(()), |segment| blobs.delete_if_unused(&segment))
        })
        .await
    }
}
