//! Tests that read-ahead returns the same bytes as ordinary reads, and when it is used.

use super::*;
use crate::disk::OsDisk;
use proptest::prelude::*;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

const MIB: usize = 1 << 20;
const FILE_BYTES: usize = 12 * MIB + 777;

/// Counts the direct reads of a test disk and controls their outcome.
#[derive(Default)]
struct Counting {
    windows: AtomicU64,
    fails_direct_reads: AtomicBool,
    all_cached: AtomicBool,
}

struct CountingDisk(Arc<Counting>);

struct CountingFile(Arc<Counting>, Arc<dyn DiskFile>);

impl UncachedFile for CountingFile {
    fn read_at(&self, at: u64, buffer: &mut [u8]) -> io::Result<usize> {
        assert!(at.is_multiple_of(DIRECT_ALIGN as u64), "offset {at} is not aligned");
        assert!(buffer.len().is_multiple_of(DIRECT_ALIGN), "{} bytes", buffer.len());
        assert!(buffer.as_ptr().addr().is_multiple_of(DIRECT_ALIGN), "the buffer is not aligned");
        if self.0.fails_direct_reads.load(Relaxed) {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        self.0.windows.fetch_add(1, Relaxed);
        self.1.read_at(at, buffer)
    }

    fn is_in_cache(&self, _at: u64) -> bool {
        self.0.all_cached.load(Relaxed)
    }
}

impl Disk for CountingDisk {
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        OsDisk.open(path)
    }

    fn open_uncached(&self, path: &Path) -> io::Result<Arc<dyn UncachedFile>> {
        Ok(Arc::new(CountingFile(Arc::clone(&self.0), OsDisk.open(path)?)))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        OsDisk.create(path)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        OsDisk.remove(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        OsDisk.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        OsDisk.rename(from, to)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        OsDisk.sync_dir(dir)
    }

    fn make_dir(&self, dir: &Path) -> io::Result<()> {
        OsDisk.make_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        OsDisk.lock(path)
    }
}

/// Test files of [`FILE_BYTES`] on a disk with read-ahead.
struct Fixture {
    counting: Arc<Counting>,
    disk: ReadAheadDisk,
    dir: tempfile::TempDir,
    bytes: Vec<u8>,
}

impl Fixture {
    fn new(files: usize, background: bool) -> Fixture {
        let dir = tempfile::tempdir().expect("directory");
        let number = |at: usize| (at as u32).wrapping_mul(0x9E37_79B1).to_le_bytes();
        let bytes: Vec<u8> =
            (0..FILE_BYTES.div_ceil(4)).flat_map(number).take(FILE_BYTES).collect();
        for file in 0..files {
            std::fs::write(dir.path().join(file.to_string()), &bytes).expect("writes");
        }
        let counting = Arc::new(Counting::default());
        let disk = ReadAheadDisk::new(Arc::new(CountingDisk(Arc::clone(&counting))), background);
        Fixture { counting, disk, dir, bytes }
    }

    fn open(&self, file: usize) -> Arc<dyn DiskFile> {
        self.disk.open(&self.dir.path().join(file.to_string())).expect("opens")
    }

    /// Reads with `read_new` or `read_at`, depending on `len`, and checks the bytes.
    fn check(&self, file: &dyn DiskFile, at: usize, len: usize) {
        let expected = &self.bytes[at.min(FILE_BYTES)..(at + len).min(FILE_BYTES)];
        let read = if len.is_multiple_of(2) {
            file.read_new(at as u64, len).expect("reads")
        } else {
            let mut bytes = vec![0; len];
            let filled = file.read_at(at as u64, &mut bytes).expect("reads");
            bytes.truncate(filled);
            bytes
        };
        assert!(read == expected, "wrong data for {len} bytes at offset {at}");
    }

    /// Reads a whole file sequentially, `len` bytes at a time.
    fn check_all(&self, file: usize, len: usize) {
        let file = self.open(file);
        (0..FILE_BYTES).step_by(len).for_each(|at| self.check(&*file, at, len));
    }

    fn windows(&self) -> u64 {
        self.counting.windows.load(Relaxed)
    }
}

#[test]
fn consecutive_files_are_read_ahead_and_return_the_same_bytes() {
    for background in [false, true] {
        for len in [100_000, 128 << 10, MIB - 1, MIB + 12_345] {
            let fixture = Fixture::new(3, background);
            (0..3).for_each(|file| fixture.check_all(file, len));
            // Only the start of the first file is read without read-ahead.
            let windows = fixture.windows();
            assert!(
                (12..=21).contains(&windows),
                "{windows} direct reads for reads of {len} bytes"
            );
        }
    }
}

#[test]
fn data_in_the_page_cache_is_not_read_ahead() {
    let fixture = Fixture::new(1, true);
    fixture.counting.all_cached.store(true, Relaxed);
    fixture.check_all(0, MIB);
    assert_eq!(fixture.windows(), 0);
    assert!(fixture.disk.ahead.lock().worker.is_none(), "no read-ahead buffers are allocated");
}

#[test]
fn failed_direct_reads_fall_back_to_ordinary_reads() {
    for background in [false, true] {
        let fixture = Fixture::new(2, background);
        fixture.counting.fails_direct_reads.store(true, Relaxed);
        fixture.check_all(0, MIB / 2);
        assert_eq!(fixture.windows(), 0);
        fixture.counting.fails_direct_reads.store(false, Relaxed);
        fixture.check_all(1, MIB / 4);
        assert!(fixture.windows() > 0, "read-ahead is retried after the backoff");
    }
}

#[test]
fn only_one_of_two_concurrent_readers_gets_read_ahead() {
    let fixture = Fixture::new(2, true);
    let one = fixture.open(0);
    let two = fixture.open(1);
    for at in (0..FILE_BYTES).step_by(MIB) {
        fixture.check(&*one, at, MIB);
        fixture.check(&*two, at, MIB);
    }
    assert!(fixture.windows() <= 7, "{} windows", fixture.windows());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]
    #[test]
    fn arbitrary_reads_return_the_file_contents(
        reads in prop::collection::vec(
            (0..2_usize, 0..FILE_BYTES + MIB, 1..6_usize, 1..2 * MIB, 0..MIB / 4),
            1..12,
        ),
        background in any::<bool>(),
    ) {
        let fixture = Fixture::new(2, background);
        let files = [fixture.open(0), fixture.open(1)];
        for (file, mut at, count, len, back) in reads {
            for _ in 0..count {
                fixture.check(&*files[file], at, len);
                at += len - back.min(len);
            }
        }
    }
}
