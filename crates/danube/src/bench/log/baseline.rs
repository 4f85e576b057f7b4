//! Raw disk baselines that the log is compared with.

use super::{CHILD_TIMEOUT, io};
use danube_commands::child;
use danube_commands::failure::Failure;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// Bytes appended before each baseline fsync.
const BLOCK: usize = 4096;
/// Size of a baseline file in bytes, at which it rolls over like a journal file.
const FILE_BYTES: u64 = 64 << 20;

/// A preallocated file that is appended to and synced.
pub struct BareSync {
    file: File,
    at: u64,
}

impl BareSync {
    /// Creates the baseline file, preallocated like a journal file.
    pub fn make(path: &Path) -> Result<BareSync, Failure> {
        let fail = io("baseline file");
        let options = File::options().read(true).write(true).create_new(true).open(path);
        let file = options.map_err(&fail)?;
        let flags = rustix::fs::FallocateFlags::empty();
        if rustix::fs::fallocate(&file, flags, 0, FILE_BYTES).is_err() {
            file.set_len(FILE_BYTES).map_err(&fail)?;
        }
        file.sync_all().map_err(&fail)?;
        Ok(BareSync { file, at: 0 })
    }

    /// Times one 4 KiB append followed by `fdatasync`.
    pub fn time_append(&mut self) -> Result<Duration, Failure> {
        let block = [b'd'; BLOCK];
        let started = Instant::now();
        self.file.write_all_at(&block, self.at).map_err(io("baseline file"))?;
        self.file.sync_data().map_err(io("baseline file"))?;
        let took = started.elapsed();
        self.at = (self.at + BLOCK as u64) % FILE_BYTES;
        Ok(took)
    }
}

/// Times writing `total` bytes as repeated `chunk`s, computing a checksum for each.
pub fn write_with_checksum(dir: &Path, chunk: &[u8], total: usize) -> Result<Duration, Failure> {
    let fail = io("baseline file");
    std::fs::create_dir_all(dir).map_err(&fail)?;
    let mut written = 0;
    let mut checksum = 0_u32;
    let started = Instant::now();
    let mut files = Vec::new();
    while written < total {
        let path = dir.join(format!("bare-{}", files.len()));
        let file = File::options().write(true).create_new(true).open(path).map_err(&fail)?;
        let mut at = 0;
        while at < FILE_BYTES && written < total {
            checksum ^= crc32c::crc32c(chunk);
            file.write_all_at(chunk, at).map_err(&fail)?;
            at += chunk.len() as u64;
            written += chunk.len();
        }
        files.push(file);
    }
    let took = started.elapsed();
    std::hint::black_box(checksum);
    for file in files {
        file.sync_all().map_err(&fail)?;
    }
    Ok(took)
}

/// Returns the paths of the files under `dir`. On Linux, also evicts them from the page cache.
pub fn evict_from_page_cache(dir: &Path) -> Result<Vec<PathBuf>, Failure> {
    let fail = io("journal files");
    let mut files = Vec::new();
    let mut dirs = vec![dir.to_path_buf()];
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(&dir).map_err(&fail)? {
            let path = entry.map_err(&fail)?.path();
            if path.is_dir() {
                dirs.push(path);
                continue;
            }
            let file = File::open(&path).map_err(&fail)?;
            file.sync_all().map_err(&fail)?;
            #[cfg(target_os = "linux")]
            rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)
                .map_err(|error| fail(error.into()))?;
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

/// Times reading `files` with `cat`, discarding the output.
pub fn cat(files: &[PathBuf]) -> Result<Duration, Failure> {
    let started = Instant::now();
    let ended = child::run(Command::new("cat").args(files).stdout(Stdio::null()), CHILD_TIMEOUT);
    let took = started.elapsed();
    match ended.map(|output| output.status) {
        Ok(status) if status.success() => Ok(took),
        Ok(status) => {
            Err(Failure::refused(format!("`cat` of the journal files failed with {status}")))
        }
        Err(error) => Err(Failure::refused(format!("cannot run `cat`: {error}"))),
    }
}
