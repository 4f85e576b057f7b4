//! Lists the files of a log directory before replay. It deletes only incomplete temporary files.

use crate::compact::checkpoint::{self, COPIES, CheckpointCopies};
use crate::disk::Disk;
use crate::error::OpenError;
use crate::format::header::{
    FILE_HEADER_LEN, FileHeader, file_number, is_journal, is_progress_file, is_spare,
    journal_copy_path, journal_new_path,
};
use crate::segment::scan::FrameScanner;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

/// A journal file that is to be replayed.
#[derive(Debug)]
pub(crate) struct ListedJournalFile {
    pub sequence: u64,
    pub path: PathBuf,
    /// The file's header, or `None` if it is corrupt.
    pub header: Option<FileHeader>,
    pub len: u64,
}

/// The files in a log directory, by role.
#[derive(Debug, Default)]
pub(crate) struct LogListing {
    /// The journal files to replay, in order.
    pub journal: Vec<ListedJournalFile>,
    /// Numbers of the other log files: sealed journal files, compacted files and progress files.
    pub others: BTreeSet<u64>,
    /// Spare files that can be reused as journal files.
    pub spares: Vec<PathBuf>,
}

/// Lists the log files in `dir` and reads the headers of journal files from sequence number `from`
/// on. Fails if a header's format version is not `expected`.
pub(crate) fn list_log_files(
    disk: &dyn Disk,
    dir: &Path,
    from: u64,
    expected: u16,
) -> Result<LogListing, OpenError> {
    let paths = disk.list(dir).map_err(|error| OpenError::io("list", dir, &error))?;
    let copies = (0..COPIES).map(|copy| checkpoint::new_path(dir, copy));
    let mut temporary: Vec<PathBuf> = copies.chain([journal_copy_path(dir)]).collect();
    temporary.retain(|path| paths.contains(path));
    // Compacted files whose writing was interrupted.
    let is_incomplete = |path: &&PathBuf| {
        path.extension().is_some_and(|end| end == "new")
            && file_number(&path.with_extension("")).is_some()
    };
    temporary.extend(paths.iter().filter(is_incomplete).cloned());
    temporary.iter().for_each(|temporary| remove(disk, temporary));
    let numbers = paths.iter().filter_map(|path| Some((file_number(path)?, path.clone())));
    let mut names: BTreeMap<u64, PathBuf> = numbers.collect();
    let is_read = |number: &u64, _: &mut PathBuf| is_journal(*number) && *number >= from;
    let mut journal = Vec::new();
    for (sequence, path) in names.extract_if(.., is_read) {
        let fail = |error| OpenError::io("read", &path, &error);
        let mut scan =
            disk.open(&path).and_then(|file| FrameScanner::new(file, sequence)).map_err(fail)?;
        let first = scan.bytes(0, FILE_HEADER_LEN).map_err(fail)?;
        let header = first.first_chunk().and_then(FileHeader::decode);
        if let Some(FileHeader { version, sequence: in_header, .. }) = header {
            if version != expected {
                let version = version.into();
                let supported = expected.into();
                return Err(OpenError::Version { path, version, supported });
            }
            if in_header != sequence {
                return Err(OpenError::Misnamed { path, sequence: in_header });
            }
        }
        journal.push(ListedJournalFile { sequence, path, header, len: scan.len() });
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
    Ok(LogListing { journal, others: names.into_keys().collect(), spares })
}

impl LogListing {
    /// Checks that the newest checkpoint in `copies` is at least as recent as the listed log files
    /// require.
    pub(crate) fn check(&self, dir: &Path, copies: &CheckpointCopies) -> Result<(), OpenError> {
        let needed = self.journal.iter().filter_map(|file| file.header).map(|h| h.checkpoint);
        let needed = needed.max().unwrap_or(0);
        let is_sufficient = match &copies.newest {
            Some(newest) => newest.id >= needed,
            // Without a checkpoint, the journal must be complete from its first file.
            None => {
                let first = self.journal.first();
                // A progress file does not prove that a checkpoint is missing, because it is
                // written before the first checkpoint that lists it.
                let has_segments = !self.others.iter().all(|number| is_progress_file(*number));
                needed == 0 && !has_segments && first.is_none_or(|file| file.sequence == 0)
            }
        };
        if is_sufficient {
            return Ok(());
        }
        let path = copies.damaged.clone().unwrap_or_else(|| checkpoint::path(dir, 0));
        let found = copies.newest.as_ref().map_or(0, |newest| newest.id);
        Err(OpenError::Checkpoint { path, needed, found })
    }
}

/// Deletes a temporary file left by a crash. Its data is still in other files.
fn remove(disk: &dyn Disk, temporary: &Path) {
    if let Err(error) = disk.remove(temporary) {
        tracing::warn!(
            path = %temporary.display(),
            %error,
            "failed to delete an incomplete temporary file"
        );
    }
}

/// Returns the journal file that a crash left under its temporary name, if it can be replayed. It
/// can if it directly follows the journal file `last` and the machine has not rebooted, so that no
/// write to either file was lost.
fn unnamed(
    disk: &dyn Disk,
    path: &Path,
    last: Option<&ListedJournalFile>,
    version: u16,
) -> io::Result<Option<ListedJournalFile>> {
    let mut scan = FrameScanner::new(disk.open(path)?, 0)?;
    let header = scan.bytes(0, FILE_HEADER_LEN)?.first_chunk().and_then(FileHeader::decode);
    let (Some(header), Some(last)) = (header, last) else { return Ok(None) };
    let follows = header.version == version
        && header.sequence == last.sequence.saturating_add(1)
        && disk.boot_id() == Some(header.boot);
    let sequence = header.sequence;
    let len = scan.len();
    Ok(follows.then(|| ListedJournalFile {
        sequence,
        path: path.to_path_buf(),
        header: Some(header),
        len,
    }))
}
