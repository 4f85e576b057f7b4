//! What can be repaired: a checkpoint is written again, or built from what files say of themselves;
//! and topics that damage has stopped go on with all that holds.
//!
//! Frames tell whose they are, so no file has to be changed for that: a new checkpoint names what holds
//! of each topic, around what does not, and the journal begins anew behind it.
//!
//! Law: of a file that is damaged there is a copy in `quarantine/`; what a repair cannot do safely it
//! leaves alone and says so.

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

/// What a repair did.
#[derive(Debug, Clone, Default)]
pub struct Repaired {
    /// What there was.
    pub before: Report,
    /// What was done, in words.
    pub done: Vec<String>,
    /// What could not be done, and why.
    pub left: Vec<String>,
    /// What there is now.
    pub after: Report,
}

/// Repairs what is wrong in `dir`, which must not be in use.
///
/// # Errors
/// As [`examine`](super::examine), and when the disk refuses a change. What was changed before
/// that is whole, and another repair goes on from there.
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
            // What a new checkpoint names could not be looked at before.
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
    /// Files that are in quarantine as they were, and where.
    kept: BTreeMap<PathBuf, PathBuf>,
    /// Number of the checkpoint that was written last, or was to be.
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

    /// Lets topics go on with all that holds of them.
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
            self.done.push(format!("left out of {path} what does not hold: {what}"));
        }
        for unsecured in std::mem::take(&mut recovered.unsecured) {
            unsecured.secure(self.disk, self.dir)?;
        }
        let Recovered { topics, next_sequence, tip, incarnation, sealed, .. } = recovered;
        let (mut directory, mut files) = (Directory::new(), sealed.files);
        for (id, mut state) in topics {
            let mut extents = whole.remove(&id).unwrap_or_default();
            // The journal begins anew, so what is in it is sealed as it is, without what is missing.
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
        // A start would remove what nothing needs any more.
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
