//! The doctor: looks at the data directory of a stopped store, explains every file, finds damage,
//! and, asked to, repairs what can be repaired.
//!
//! Looking changes nothing: it runs the same recovery as a start does, on a disk that refuses
//! changes, so it cannot come to another opinion than the store. What it leaves to others: names
//! of topics (the catalog), and how all this is printed (the command).
//!
//! Law: looking never changes a byte; a repair never deletes one (what it changes or takes away
//! is in `quarantine/` as it was), and says whose messages are lost.

mod explain;
mod look;
mod repair;
mod unmigrated;

use crate::disk::Disk;
use crate::error::{Damage, OpenError};
use crate::format::extent::Extent;
use crate::format::header::file_path;
use crate::format::lineage::Whose;
use crate::migrate::{LogFormat, detect};
use crate::recover::lock::DirLock;
use crate::recover::{Recovered, recover};
use crate::segment::{Flaw, OpenExtent};
use crate::topic::TopicState;
use danube_core::TopicId;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use look::LookOnly;
pub use repair::{Repaired, repair};

/// What is in a data directory.
#[derive(Debug, Clone, Default)]
pub struct Report {
    /// Every file, in order of path.
    pub files: Vec<FileNote>,
    /// Every topic that the log has anything of, in order of id.
    pub topics: Vec<TopicNote>,
    /// What is wrong. Empty in health.
    pub problems: Vec<Problem>,
}

/// One file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileNote {
    /// Where it is.
    pub path: PathBuf,
    /// Its size in bytes.
    pub bytes: u64,
    /// What it is, in a few words.
    pub what: String,
}

/// One topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicNote {
    /// Its id in the catalog.
    pub id: TopicId,
    /// First readable offset.
    pub start: u64,
    /// One past the last readable offset.
    pub next: u64,
    /// Sealed files that have some of it.
    pub segments: usize,
    /// Subscriptions that have recorded progress.
    pub subscriptions: usize,
    /// What stopped it, if damage did.
    pub stopped: Option<String>,
}

/// Something that is wrong.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// In which file.
    pub path: PathBuf,
    /// At which byte of it, if at one.
    pub position: Option<u64>,
    /// What is wrong there.
    pub what: String,
    /// What this means, and for whom.
    pub means: String,
    /// Messages that are lost by it, as far as can be told.
    pub lost: Vec<Lost>,
    /// Whether anything that was promised is hit. A torn end is not.
    pub is_damage: bool,
}

/// Messages that cannot be read any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lost {
    /// Whose.
    pub topic: TopicId,
    /// First lost offset.
    pub first: u64,
    /// One past the last lost offset.
    pub end: u64,
}

impl Report {
    /// Whether nothing that was promised is hit.
    pub fn is_healthy(&self) -> bool {
        !self.problems.iter().any(|problem| problem.is_damage)
    }
}

/// Looks at `dir`, which must not be in use.
///
/// # Errors
/// [`OpenError::Locked`] when a process has it, [`OpenError::Io`] when it cannot be read. What the
/// store would not open for is a [`Problem`], not an error.
pub fn examine(disk: &Arc<dyn Disk>, dir: &Path) -> Result<Report, OpenError> {
    // A directory that is not there must not be made by looking at it.
    disk.list(dir).map_err(|error| OpenError::io("list", dir, &error))?;
    let _lock = DirLock::take(&**disk, dir)?;
    look_at(disk, dir).map(|findings| findings.report)
}

/// A report, and what a repair goes on from.
struct Findings {
    report: Report,
    /// What a start would go on with; `None` if it would not.
    recovered: Option<Recovered>,
    /// What holds of the extents in sealed files.
    whole: BTreeMap<TopicId, Vec<Extent>>,
}

impl Findings {
    /// Findings that a repair cannot continue from.
    fn unrecovered(report: Report) -> Findings {
        Findings { report, recovered: None, whole: BTreeMap::new() }
    }
}

fn look_at(disk: &Arc<dyn Disk>, dir: &Path) -> Result<Findings, OpenError> {
    let look = LookOnly(Arc::clone(disk));
    let mut report = Report { files: explain::files(&look, dir)?, ..Report::default() };
    report.problems.extend(explain::odd_files(&look, dir)?);
    let findings = match detect(&look, dir)? {
        LogFormat::Format3 => unmigrated::examine_format3(&look, dir, report.clone()),
        LogFormat::Committed => return Ok(unmigrated::examine_committed(dir, report)),
        LogFormat::Current => recover(&look, dir, &mut |_| {})
            .and_then(|recovered| recovery_findings(&look, dir, recovered, report.clone())),
    };
    match findings {
        Ok(_) | Err(OpenError::Io { .. } | OpenError::Locked { .. }) => findings,
        Err(error) => {
            let means = "the store does not open; no topic can be used".to_owned();
            let (path, what) = (path_of(&error, dir), error.to_string());
            report.problems.push(damage(path, None, what, means, Vec::new()));
            Ok(Findings::unrecovered(report))
        }
    }
}

/// Adds to `report` the topics and the damage that recovery found, and reads their sealed files.
fn recovery_findings(
    disk: &dyn Disk,
    dir: &Path,
    recovered: Recovered,
    mut report: Report,
) -> Result<Findings, OpenError> {
    let mut whole = BTreeMap::new();
    for (id, state) in &recovered.topics {
        let known = report.problems.len();
        let mut extents = Vec::new();
        for extent in &state.extents {
            let whose = Whose { topic: *id, lineage: state.lineage.clone() };
            let (flaws, holds) = salvage(disk, dir, whose, extent)?;
            let path = file_path(dir, extent.file);
            report.problems.extend(flaws.into_iter().map(|flaw| problem(&path, *id, flaw)));
            extents.extend(holds);
        }
        whole.insert(*id, extents);
        // A topic that nothing above stops was stopped in the journal, or earlier.
        if let Some(stopped) = state.damage.as_ref().filter(|_| report.problems.len() == known) {
            let lost = recovered.lost.iter().filter(|(topic, _)| topic == id);
            let lost =
                lost.map(|(_, Range { start, end })| Lost { topic: *id, first: *start, end: *end });
            let means = format!("topic {id} is stopped; others are not hit");
            let Damage { file, position, what, .. } = stopped.clone();
            report.problems.push(damage(file, Some(position), what, means, lost.collect()));
        }
    }
    if let Some(Damage { file, position, what, .. }) =
        recovered.lost_progress.clone().or_else(|| recovered.unknown.clone())
    {
        let means = "what subscriptions of any topic had finished may come again".to_owned();
        report.problems.push(damage(file, Some(position), what, means, Vec::new()));
    }
    if let Some((path, position, bytes)) = recovered.torn.clone() {
        let what = format!("a torn write: {bytes} bytes at the end of the journal");
        let means = "it was never promised to survive; the next start leaves it out".to_owned();
        let torn = damage(path, Some(position), what, means, Vec::new());
        report.problems.push(Problem { is_damage: false, ..torn });
    }
    report.topics = recovered.topics.iter().map(|(id, state)| note(*id, state)).collect();
    report.topics.sort_by_key(|topic| topic.id);
    report.problems.sort_by(|a, b| (&a.path, a.position).cmp(&(&b.path, b.position)));
    Ok(Findings { report, recovered: Some(recovered), whole })
}

fn damage(
    path: PathBuf,
    position: Option<u64>,
    what: String,
    means: String,
    lost: Vec<Lost>,
) -> Problem {
    Problem { path, position, what, means, lost, is_damage: true }
}

fn note(id: TopicId, state: &TopicState) -> TopicNote {
    TopicNote {
        id,
        start: state.start(),
        next: state.committed_end,
        segments: state.extents.len(),
        subscriptions: state.progress.len(),
        stopped: state.damage.as_ref().map(|damage| damage.what.clone()),
    }
}

fn path_of(error: &OpenError, dir: &Path) -> PathBuf {
    match error {
        OpenError::Locked { dir } | OpenError::Migration { dir, .. } => dir.clone(),
        OpenError::Io { path, .. }
        | OpenError::Version { path, .. }
        | OpenError::Checkpoint { path, .. }
        | OpenError::Misnamed { path, .. } => path.clone(),
        #[allow(unreachable_patterns, reason = "a new way not to open concerns the directory")]
        _ => dir.to_path_buf(),
    }
}

/// Reads all that a topic has in `extent`: what does not hold, and what does.
fn salvage(
    disk: &dyn Disk,
    dir: &Path,
    whose: Whose,
    extent: &Extent,
) -> Result<(Vec<Flaw>, Vec<Extent>), OpenError> {
    let path = file_path(dir, extent.file);
    let fail = |error: io::Error| OpenError::io("read", &path, &error);
    let file = match disk.open(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let lost = extent.base..extent.end;
            let flaw = Flaw { position: 0, what: "the file is missing", lost };
            return Ok((vec![flaw], Vec::new()));
        }
        Err(error) => return Err(fail(error)),
    };
    let (mut open, flaw) = OpenExtent::open(file, whose, *extent, None).map_err(fail)?;
    let (mut flaws, whole) = open.salvage().map_err(fail)?;
    if flaws.is_empty() && flaw.is_none() {
        return Ok((flaws, vec![*extent]));
    }
    flaws.extend(flaw);
    Ok((flaws, whole))
}

fn problem(path: &Path, topic: TopicId, flaw: Flaw) -> Problem {
    let Flaw { position, what, lost } = flaw;
    let (means, lost) = if lost.is_empty() {
        (format!("topic {topic} has no message there that is lost by it"), Vec::new())
    } else {
        let Range { start: first, end } = lost;
        let means = format!("topic {topic} cannot be read there; a repair keeps what is around it");
        (means, vec![Lost { topic, first, end }])
    };
    damage(path.to_path_buf(), Some(position), what.to_owned(), means, lost)
}

#[cfg(test)]
mod tests;
