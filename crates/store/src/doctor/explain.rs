//! Describes each file in a log directory for the `danube doctor` report.

use super::{FileSummary, LogProblem};
use crate::compact::checkpoint::{self, COPIES};
use crate::disk::{Disk, DiskFile, read_available};
use crate::error::OpenError;
use crate::format::header::{
    FILE_HEADER_LEN, FileHeader, file_number, is_journal, is_progress_file, is_spare,
    journal_new_path, reserve_path,
};
use crate::migrate::{SEGMENT_DIR, STAGING_DIR};
use crate::recover::lock::LOCK_FILE;
use crate::segment::read_directory;
use crate::segment::scan::{FrameScanner, ScanResult};
use std::io;
use std::path::{Path, PathBuf};

/// Subdirectory in which a repair keeps the originals of the files that it changes or removes.
pub(crate) const QUARANTINE_DIR: &str = "quarantine";

/// Returns a description of every file in `dir`.
pub(crate) fn files(disk: &dyn Disk, dir: &Path) -> Result<Vec<FileSummary>, OpenError> {
    let mut paths = disk.list(dir).map_err(|error| OpenError::io("list", dir, &error))?;
    let folders = [QUARANTINE_DIR, SEGMENT_DIR, STAGING_DIR, "outdated", "set-aside"]
        .map(|name| dir.join(name));
    paths.retain(|path| !folders.contains(path));
    paths.sort();
    let explain = |path: PathBuf| {
        let file = disk.open(&path);
        let bytes = file.as_ref().ok().and_then(|file| file.len().ok()).unwrap_or(0);
        let what = match &file {
            Ok(file) => {
                describe_file(&**file, &path, dir).unwrap_or_else(|error| unreadable(&error))
            }
            Err(error) => unreadable(error),
        };
        // The scan takes ownership of the file handle.
        let what = match (file_number(&path), file) {
            (Some(sequence), Ok(file)) if !is_progress_file(sequence) => {
                let frames = FrameScanner::new(file, sequence).and_then(frames);
                format!("{what}{}", frames.unwrap_or_else(|error| unreadable(&error)))
            }
            _ => what,
        };
        FileSummary { path, bytes, what }
    };
    Ok(paths.into_iter().map(explain).collect())
}

fn unreadable(error: &io::Error) -> String {
    format!("cannot be read: {error}")
}

fn describe_file(file: &dyn DiskFile, path: &Path, dir: &Path) -> io::Result<String> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    if name == LOCK_FILE {
        return Ok("lock file; its presence does not mean that the log is in use".into());
    }
    if let Some(number) = file_number(path) {
        let sealed = match read_directory(file, number)? {
            Some((_, topics)) => format!(", sealed, with {} topics", topics.len()),
            None => String::new(),
        };
        return Ok(match header(file)? {
            Some(header) if is_journal(number) => format!(
                "journal file, written by incarnation {}, starting at frame {}{sealed}",
                header.incarnation, header.start_lsn
            ),
            Some(header) if is_progress_file(number) => {
                format!("progress file, written by incarnation {}{sealed}", header.incarnation)
            }
            Some(header) => {
                format!("compacted file, written by incarnation {}{sealed}", header.incarnation)
            }
            None => format!("log file with a damaged header{sealed}"),
        });
    }
    if path == reserve_path(dir) || path == crate::compact::checkpoint::reserve_path(dir) {
        return Ok("disk space reserved for use when the disk is full; holds no data".into());
    }
    if name == "shipped-to" {
        return Ok("record of the logs that this broker has started in object storage".into());
    }
    if name == "uploaded" {
        return Ok("record of how far this log has been uploaded".into());
    }
    if name == "broker-id" {
        return Ok("record of the cluster member that this log belongs to".into());
    }
    if name == "damaged" {
        return Ok("marker: the next start rebuilds this log from its other copy".into());
    }
    if path == crate::started::path(dir) {
        return Ok("start marker: the broker incarnation that last opened the log".into());
    }
    if is_spare(path) {
        return Ok("spare file for reuse as a journal file; holds no data".into());
    }
    if path == journal_new_path(dir) {
        return Ok(
            "journal file under its temporary name; replayed only if the machine has not rebooted"
                .into(),
        );
    }
    if name.ends_with(".new") || name.ends_with(".copy") {
        return Ok("incomplete temporary file; its data is in other files".into());
    }
    if (0..COPIES).any(|copy| checkpoint::path(dir, copy) == path) {
        return Ok(match checkpoint::decode(&bytes(file)?) {
            Some((_, Some(checkpoint))) => format!(
                "checkpoint {}: {} topics, replay starts at journal file {}",
                checkpoint.id,
                checkpoint.topics.len(),
                checkpoint.journal_from
            ),
            Some((version, None)) => format!("checkpoint of format {version}"),
            None => "damaged checkpoint".into(),
        });
    }
    Ok("not a file of the log".into())
}

fn header(file: &dyn DiskFile) -> io::Result<Option<FileHeader>> {
    let mut bytes = [0; FILE_HEADER_LEN];
    let filled = read_available(file, 0, &mut bytes)?;
    Ok(FileHeader::decode(&bytes).filter(|_| filled == FILE_HEADER_LEN))
}

fn bytes(file: &dyn DiskFile) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
    let filled = read_available(file, 0, &mut bytes)?;
    bytes.truncate(filled);
    Ok(bytes)
}

/// Scans a log file and returns report text that gives its number of intact frames and the log
/// sequence number of the last one.
fn frames(mut scan: FrameScanner) -> io::Result<String> {
    let mut position = FILE_HEADER_LEN as u64;
    let mut count = 0_u64;
    let mut last = None;
    loop {
        let next = match scan.read_frame(position)? {
            ScanResult::Frame(header, _) => {
                count += 1;
                last = Some(header.lsn);
                position + header.frame_len()
            }
            ScanResult::BadPayload(header) => position + header.frame_len(),
            ScanResult::Unreadable => match scan.next_frame(position)? {
                Some(next) => next,
                None => break,
            },
            ScanResult::End => break,
        };
        position = next;
    }
    Ok(match last {
        Some(lsn) => format!("; {count} intact frames, the last with log sequence number {lsn}"),
        None => "; no frames".into(),
    })
}

/// Reports corrupt checkpoint copies. Recovery only logs a warning for these if the other copy is
/// valid.
pub(crate) fn damaged_checkpoints(
    disk: &dyn Disk,
    dir: &Path,
) -> Result<Vec<LogProblem>, OpenError> {
    let mut problems = Vec::new();
    for copy in 0..COPIES {
        let path = checkpoint::path(dir, copy);
        let read = disk.open(&path).and_then(|file| bytes(&*file));
        let what = match read {
            Ok(bytes) if checkpoint::decode(&bytes).is_none() => "the checkpoint is damaged",
            Ok(_) => continue,
            // Neither copy exists before the first checkpoint.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(OpenError::io("read", &path, &error)),
        };
        problems.push(LogProblem {
            path,
            position: Some(0),
            what: what.into(),
            impact: "no data is affected while the other copy is valid; a repair rewrites this one"
                .into(),
            lost: Vec::new(),
            is_damage: true,
        });
    }
    Ok(problems)
}
