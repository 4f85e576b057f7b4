//! Repairs a log: rewrites or rebuilds the checkpoint, and restarts damaged topics with their
//! intact messages.
//!
//! No log file is modified. A new checkpoint lists the intact ranges of each topic, and the journal
//! restarts after it. Every damaged file is copied to `quarantine/`. Whatever cannot be repaired
//! safely is left alone and reported.

use super::{Findings, Report, look_at};
use crate::compact::checkpoint::{self, Checkpoint};
use crate::disk::Disk;
use crate::error::OpenError;
use crate::format::directory::Directory;
use crate::format::extent::{Batch, Part};
use crate::format::header::file_path;
use crate::migrate::{LogFormat, OnDamage, detect, migrate_locked};
use crate::recover::Recovered;
use crate::recover::lock::DirLock;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

mod quarantine;
mod rebuild;

/// The result of repairing a log directory.
#[derive(Debug, Clone, Default)]
pub struct Repaired {
    /// The inspection report from before the repair.
    pub before: Report,
    /// Descriptions of the repair steps that were performed.
    pub done: Vec<String>,
    /// Descriptions of the problems that could not be repaired.
    pub left: Vec<String>,
    /// The inspection report from after the repair.
    pub after: Report,
}

/// Repairs the log in `dir`, which must not be in use.
///
/// # Errors
/// Fails like [`examine`](super::examine), or if a write fails. The completed steps are consistent,
/// and running the repair again continues from them.
pub fn repair(disk: &Arc<dyn Disk>, dir: &Path) -> Result<Repaired, OpenError> {
    disk.list(dir).map_err(|error| OpenError::io("list", dir, &error))?;
    let _lock = DirLock::take(&**disk, dir)?;
    let mut findings = look_at(disk, dir)?;
    let mut before = findings.report.clone();
    let (done, left, kept) = (Vec::new(), Vec::new(), BTreeMap::new());
    let mut surgery = Surgery { disk: &**disk, dir, done, left, kept, checkpoint: 0 };
    let operated = (|| {
        match detect(&**disk, dir)? {
            LogFormat::Current => {}
            // The next start migrates it. Until then the release that wrote it can be started again.
            LogFormat::Format3 if before.is_healthy() => return Ok(()),
            LogFormat::Format3 | LogFormat::Committed => {
                surgery.migrate(&before)?;
                findings = look_at(disk, dir)?;
            }
        }
        if surgery.checkpoints(&findings.report)? {
            // The files that the new checkpoint lists could not be inspected before.
            findings = look_at(disk, dir)?;
            let known = before.problems.clone();
            let news = findings.report.problems.iter().filter(|problem| !known.contains(problem));
            before.problems.extend(news.cloned());
        }
        surgery.topics(findings)
    })();
    if let Err(error) = operated {
        surgery.undo();
        return Err(error);
    }
    let Surgery { done, left, .. } = surgery;
    let after = look_at(disk, dir)?.report;
    Ok(Repaired { before, done, left, after })
}

struct Surgery<'a> {
    disk: &'a dyn Disk,
    dir: &'a Path,
    done: Vec<String>,
    left: Vec<String>,
    /// Maps each file that was copied to quarantine to the path of its copy.
    kept: BTreeMap<PathBuf, PathBuf>,
    /// Id of the last checkpoint that this repair tried to write; 0 if none.
    checkpoint: u64,
}

impl Surgery<'_> {
    fn fail(&self, action: &'static str, path: &Path, error: &io::Error) -> OpenError {
        OpenError::io(action, path, error)
    }

    fn store(&mut self, checkpoint: &Checkpoint) -> Result<(), OpenError> {
        self.checkpoint = checkpoint.id;
        checkpoint::store(self.disk, self.dir, checkpoint)
            .map_err(|error| self.fail("write the checkpoint into", self.dir, &error))?;
        self.done.push(format!("wrote checkpoint {}", checkpoint.id));
        Ok(())
    }

    /// Quarantines the damaged files of a format 3 log, and migrates everything that is readable.
    fn migrate(&mut self, report: &Report) -> Result<(), OpenError> {
        for problem in report.problems.iter().filter(|problem| problem.is_damage) {
            if problem.path != self.dir && self.is_there(&problem.path)? {
                self.keep(&problem.path)?;
            }
        }
        // The migration deletes the originals, so a later failure must not take these copies back.
        self.kept.clear();
        migrate_locked(self.disk, self.dir, OnDamage::Salvage, &mut |_| {})?;
        self.done.push("migrated all readable messages from format 3".to_owned());
        Ok(())
    }

    /// Writes a checkpoint that lists only the intact messages of each topic, which makes stopped
    /// topics usable again.
    fn topics(&mut self, findings: Findings) -> Result<(), OpenError> {
        let Findings { report, recovered, mut whole } = findings;
        if report.problems.is_empty() {
            return Ok(());
        }
        let Some(mut recovered) = recovered else {
            self.left.extend(report.problems.into_iter().map(|problem| problem.what));
            return Ok(());
        };
        let mut damaged: Vec<PathBuf> = Vec::new();
        for problem in report.problems {
            if !damaged.contains(&problem.path) && self.is_there(&problem.path)? {
                self.keep(&problem.path)?;
                damaged.push(problem.path.clone());
            }
            let (path, what) = (problem.path.display(), problem.what);
            self.done.push(format!("skipped the damaged part of {path}: {what}"));
        }
        for unsecured in std::mem::take(&mut recovered.unsecured) {
            unsecured.secure(self.disk, self.dir)?;
        }
        let Recovered { topics, next_sequence, tip, incarnation, sealed, .. } = recovered;
        let (mut directory, mut files) = (Directory::new(), sealed.files);
        for (id, mut state) in topics {
            let mut extents = whole.remove(&id).unwrap_or_default();
            // The journal restarts, so turn its batches into extents, split where offsets are
            // missing.
            let batches: Vec<Batch> = state.index.drain(..).collect();
            let follows = |a: &Batch, b: &Batch| a.file == b.file && a.end() == b.first;
            for batches in batches.chunk_by(follows) {
                let extent = Part::of(batches).map(|part| part.bare());
                extents.extend(extent);
                *files.entry(batches[0].file).or_default() += extent.map_or(0, |it| it.bytes);
            }
            (state.extents, state.sealed, state.damage) =
                (extents.into(), state.committed_end, None);
            directory.extend(state.point().map(|point| (id, point)));
        }
        let mut checkpoint = Checkpoint {
            id: sealed.checkpoint + 1,
            incarnation,
            journal_from: next_sequence,
            journal_lsn: tip.lsn,
            files,
            topics: directory,
        };
        let needed = checkpoint.needed();
        checkpoint.files.retain(|file, _| needed.contains(file));
        self.store(&checkpoint)?;
        // The next start would delete damaged files that the checkpoint does not list.
        let needed: Vec<PathBuf> = needed.iter().map(|file| file_path(self.dir, *file)).collect();
        for path in damaged.iter().filter(|path| !needed.contains(path)) {
            let place = self.take_out(path)?;
            self.done.push(format!("moved {} to {}", path.display(), place.display()));
        }
        Ok(())
    }

    fn is_there(&self, path: &Path) -> Result<bool, OpenError> {
        match self.disk.open(path) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(self.fail("open", path, &error)),
        }
    }
}
