//! Repairs a log: rewrites or rebuilds the checkpoint, and restarts damaged topics with their
//! intact messages.
//!
//! No log file is modified. A new checkpoint lists the intact ranges of each topic, and the journal
//! restarts after it. Every damaged file is copied to `quarantine/`. Whatever cannot be repaired
//! safely is left alone and reported.

use super::{DoctorReport, Inspection, inspect_log};
use crate::compact::checkpoint::{self, Checkpoint};
use crate::disk::Disk;
use crate::error::OpenError;
use crate::format::directory::TopicDirectory;
use crate::format::extent::{BatchLocation, ExtentBuilder};
use crate::format::header::file_path;
use crate::migrate::{LogFormat, OnDamage, detect, migrate_locked};
use crate::recover::RecoveredLog;
use crate::recover::lock::DirLock;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

mod quarantine;
mod rebuild;

/// The result of repairing a log directory.
#[derive(Debug, Clone, Default)]
pub struct RepairOutcome {
    /// The inspection report from before the repair.
    pub before: DoctorReport,
    /// Descriptions of the repair steps that were performed.
    pub done: Vec<String>,
    /// Descriptions of the problems that could not be repaired.
    pub unrepaired: Vec<String>,
    /// The inspection report from after the repair.
    pub after: DoctorReport,
}

/// Repairs the log in `dir`, which must not be in use.
///
/// # Errors
/// Fails like [`examine`](super::examine), or if a write fails. The completed steps are consistent,
/// and running the repair again continues from them.
pub fn repair(disk: &Arc<dyn Disk>, dir: &Path) -> Result<RepairOutcome, OpenError> {
    disk.list(dir).map_err(|error| OpenError::io("list", dir, &error))?;
    let _lock = DirLock::take(&**disk, dir)?;
    let mut findings = inspect_log(disk, dir)?;
    let mut before = findings.report.clone();
    let mut repairer = Repairer {
        disk: &**disk,
        dir,
        done: Vec::new(),
        left: Vec::new(),
        quarantined: BTreeMap::new(),
        checkpoint: 0,
    };
    let result = (|| {
        match detect(&**disk, dir)? {
            LogFormat::Current => {}
            // The next start migrates it. Until then the release that wrote it can be started
            // again.
            LogFormat::Format3 if before.is_healthy() => return Ok(()),
            LogFormat::Format3 | LogFormat::Committed => {
                repairer.migrate(&before)?;
                findings = inspect_log(disk, dir)?;
            }
        }
        if repairer.repair_checkpoints(&findings.report)? {
            // The files that the new checkpoint lists could not be inspected before.
            findings = inspect_log(disk, dir)?;
            let reported = before.problems.clone();
            let new_problems =
                findings.report.problems.iter().filter(|problem| !reported.contains(problem));
            before.problems.extend(new_problems.cloned());
        }
        repairer.repair_topics(findings)
    })();
    if let Err(error) = result {
        repairer.undo();
        return Err(error);
    }
    let Repairer { done, left, .. } = repairer;
    let after = inspect_log(disk, dir)?.report;
    Ok(RepairOutcome { before, done, unrepaired: left, after })
}

struct Repairer<'a> {
    disk: &'a dyn Disk,
    dir: &'a Path,
    done: Vec<String>,
    left: Vec<String>,
    /// Maps each file that was copied to quarantine to the path of its copy.
    quarantined: BTreeMap<PathBuf, PathBuf>,
    /// Id of the last checkpoint that this repair tried to write; 0 if none.
    checkpoint: u64,
}

impl Repairer<'_> {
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

    /// Copies the damaged files of a log in the old on-disk format 3 to quarantine, then migrates
    /// everything readable to the current format.
    fn migrate(&mut self, report: &DoctorReport) -> Result<(), OpenError> {
        for problem in report.problems.iter().filter(|problem| problem.is_damage) {
            if problem.path != self.dir && self.exists(&problem.path)? {
                self.copy_to_quarantine(&problem.path)?;
            }
        }
        // The migration deletes the originals, so a later failure must not take these copies back.
        self.quarantined.clear();
        migrate_locked(self.disk, self.dir, OnDamage::Salvage, &mut |_| {})?;
        self.done.push("migrated all readable messages from format 3".to_owned());
        Ok(())
    }

    /// Makes damaged topics usable again by writing a checkpoint that lists only the intact
    /// messages of each topic.
    fn repair_topics(&mut self, findings: Inspection) -> Result<(), OpenError> {
        let Inspection { report, recovered, mut intact_extents } = findings;
        if report.problems.is_empty() {
            return Ok(());
        }
        let Some(mut recovered) = recovered else {
            self.left.extend(report.problems.into_iter().map(|problem| problem.what));
            return Ok(());
        };
        let mut damaged: Vec<PathBuf> = Vec::new();
        for problem in report.problems {
            if !damaged.contains(&problem.path) && self.exists(&problem.path)? {
                let copied = self.copy_to_quarantine(&problem.path);
                // Ignore a failure to copy a progress file. It holds its data twice, and a bad
                // sector must not prevent a repair from the intact copy. The file itself is moved
                // to quarantine below, unless it is still in use.
                if !crate::file_number(&problem.path).is_some_and(crate::is_progress_file) {
                    copied?;
                }
                damaged.push(problem.path.clone());
            }
            let path = problem.path.display();
            let what = problem.what;
            self.done.push(format!("skipped the damaged part of {path}: {what}"));
        }
        for unsynced in std::mem::take(&mut recovered.unsynced_files) {
            unsynced.make_durable(self.disk, self.dir)?;
        }
        let RecoveredLog { topics, next_sequence, tip, incarnation, sealed, .. } = recovered;
        let mut directory = TopicDirectory::new();
        let mut files = sealed.files;
        for (id, mut state) in topics {
            let mut extents = intact_extents.remove(&id).unwrap_or_default();
            // The journal restarts, so turn its batches into extents, split where offsets are
            // missing.
            let batches: Vec<BatchLocation> = state.index.drain(..).collect();
            let follows =
                |a: &BatchLocation, b: &BatchLocation| a.file == b.file && a.end() == b.first;
            for batches in batches.chunk_by(follows) {
                let extent = ExtentBuilder::of(batches).map(|part| part.without_index());
                extents.extend(extent);
                *files.entry(batches[0].file).or_default() +=
                    extent.map_or(0, |extent| extent.bytes);
            }
            state.extents = extents.into();
            state.sealed = state.committed_end;
            state.damage = None;
            directory.extend(state.snapshot().map(|snapshot| (id, snapshot)));
        }
        let mut checkpoint = Checkpoint {
            id: sealed.checkpoint + 1,
            incarnation,
            journal_from: next_sequence,
            journal_lsn: tip.lsn,
            files,
            topics: directory,
        };
        let needed = checkpoint.referenced_files();
        checkpoint.files.retain(|file, _| needed.contains(file));
        self.store(&checkpoint)?;
        // The next start would delete damaged files that the checkpoint does not list.
        let needed: Vec<PathBuf> = needed.iter().map(|file| file_path(self.dir, *file)).collect();
        for path in damaged.iter().filter(|path| !needed.contains(path)) {
            let target = self.move_to_quarantine(path)?;
            self.done.push(format!("moved {} to {}", path.display(), target.display()));
        }
        Ok(())
    }

    fn exists(&self, path: &Path) -> Result<bool, OpenError> {
        match self.disk.open(path) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(self.fail("open", path, &error)),
        }
    }
}
