//! Which files there are, before any frame is read.
//!
//! Law: nothing is removed here but a file that never had a name among the others.

use crate::compact::checkpoint::{self, COPIES, Copies};
use crate::disk::Disk;
use crate::error::OpenError;
use crate::format::header::{
    FILE_HEADER_LEN, FileHeader, file_number, is_journal, is_spare, journal_copy_path,
    journal_new_path,
};
use crate::segment::scan::Scan;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

/// A journal file before its frames are read.
#[derive(Debug)]
pub(crate) struct Found {
    /// Sequence in its name.
    pub sequence: u64,
    /// Where it is.
    pub path: PathBuf,
    /// Its header, if that holds.
    pub header: Option<FileHeader>,
    /// Bytes of the file.
    pub len: u64,
}

/// What a data directory has.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    /// Journal files that are not known to be sealed, in order.
    pub journal: Vec<Found>,
    /// Numbers of the other files of the log.
    pub others: BTreeSet<u64>,
    /// Files that wait to be journal files again.
    pub spares: Vec<PathBuf>,
}

/// Lists the files, and reads the headers of journal files from `from` on, which must have the
/// format `expected`.
pub(crate) fn find(
    disk: &dyn Disk,
    dir: &Path,
    from: u64,
    expected: u16,
) -> Result<Listing, OpenError> {
    let paths = disk.list(dir).map_err(|error| OpenError::io("list", dir, &error))?;
    let copies = (0..COPIES).map(|copy| checkpoint::new_path(dir, copy));
    let mut temporary: Vec<PathBuf> = copies.chain([journal_copy_path(dir)]).collect();
    temporary.retain(|path| paths.contains(path));
    // Compacted files that were never whole.
    let is_half = |path: &&PathBuf| {
        path.extension().is_some_and(|end| end == "new")
            && file_number(&path.with_extension("")).is_some()
    };
    temporary.extend(paths.iter().filter(is_half).cloned());
    temporary.iter().for_each(|temporary| remove(disk, temporary));
    let numbers = paths.iter().filter_map(|path| Some((file_number(path)?, path.clone())));
    let mut names: BTreeMap<u64, PathBuf> = numbers.collect();
    let is_read = |number: &u64, _: &mut PathBuf| is_journal(*number) && *number >= from;
    let mut journal = Vec::new();
    for (sequence, path) in names.extract_if(.., is_read) {
        let fail = |error| OpenError::io("read", &path, &error);
        let mut scan = disk.open(&path).and_then(|file| Scan::new(file, sequence)).map_err(fail)?;
        let first = scan.bytes(0, FILE_HEADER_LEN).map_err(fail)?;
        let header = first.first_chunk().and_then(FileHeader::decode);
        if let Some(FileHeader { version, sequence: said, .. }) = header {
            if version != expected {
                let (version, supported) = (version.into(), expected.into());
                return Err(OpenError::Version { path, version, supported });
            }
            if said != sequence {
                return Err(OpenError::Misnamed { path, sequence: said });
            }
        }
        journal.push(Found { sequence, path, header, len: scan.len() });
    }
    let temporary = journal_new_path(dir);
    if paths.contains(&temporary) {
        let fail = |error| OpenError::io("read", &temporary, &error);
        match unnamed(disk, &temporary, journal.last(), expected).map_err(fail)? {
            Some(found) => journal.push(found),
            None => remove(disk, &temporary),
        }
    }
    let spares = paths.into_iter().filter(|path| is_spare(path)).collect();
    Ok(Listing { journal, others: names.into_keys().collect(), spares })
}

impl Listing {
    /// Refuses where these files need a checkpoint that is not among `copies`.
    pub(crate) fn check(&self, dir: &Path, copies: &Copies) -> Result<(), OpenError> {
        let needed = self.journal.iter().filter_map(|file| file.header).map(|h| h.checkpoint);
        let needed = needed.max().unwrap_or(0);
        let whole = match &copies.newest {
            Some(newest) => newest.id >= needed,
            // Everything is in the journal, from its first file on.
            None => {
                let first = self.journal.first();
                needed == 0 && self.others.is_empty() && first.is_none_or(|it| it.sequence == 0)
            }
        };
        if whole {
            return Ok(());
        }
        let path = copies.damaged.clone().unwrap_or_else(|| checkpoint::path(dir, 0));
        let found = copies.newest.as_ref().map_or(0, |newest| newest.id);
        Err(OpenError::Checkpoint { path, needed, found })
    }
}

/// The process died in making it; what it was to hold is still elsewhere.
fn remove(disk: &dyn Disk, temporary: &Path) {
    if let Err(error) = disk.remove(temporary) {
        tracing::warn!(path = %temporary.display(), %error, "cannot remove a file that was never whole");
    }
}

/// The file that was written to when the process died, and had no name because the one before it
/// was not durable. It counts only if it follows on `last` and the machine has kept running: then
/// the kernel has all of both.
fn unnamed(
    disk: &dyn Disk,
    path: &Path,
    last: Option<&Found>,
    version: u16,
) -> io::Result<Option<Found>> {
    let mut scan = Scan::new(disk.open(path)?, 0)?;
    let header = scan.bytes(0, FILE_HEADER_LEN)?.first_chunk().and_then(FileHeader::decode);
    let (Some(header), Some(last)) = (header, last) else { return Ok(None) };
    let follows = header.version == version
        && header.sequence == last.sequence.saturating_add(1)
        && disk.boot_id() == Some(header.boot);
    let (sequence, len) = (header.sequence, scan.len());
    Ok(follows.then(|| Found { sequence, path: path.to_path_buf(), header: Some(header), len }))
}
