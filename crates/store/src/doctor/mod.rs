//! Offline inspection and repair of a log directory, for `danube doctor`.
//!
//! Inspection runs the same recovery as a broker start, on a read-only disk, so both reach the same
//! result. A repair never destroys data: the originals of changed or removed files are kept in
//! `quarantine/`, and lost messages are reported by topic.

mod chains;
mod explain;
mod inspected_disk;
mod read_only;
mod repair;
mod unmigrated;

use crate::disk::Disk;
use crate::error::{Damage, OpenError};
use crate::format::extent::Extent;
use crate::format::header::file_path;
use crate::format::lineage::TopicAncestry;
use crate::migrate::{LogFormat, detect};
use crate::recover::lock::DirLock;
use crate::recover::{RecoveredLog, TornWrite, recover};
use crate::segment::{Corruption, ExtentReader};
use crate::topic::TopicState;
use danube_core::TopicId;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use inspected_disk::InspectedDisk;
use read_only::ReadOnlyDisk;
pub use repair::{RepairOutcome, repair};

/// The result of inspecting a log directory.
#[derive(Debug, Clone, Default)]
pub struct DoctorReport {
    /// Every file in the directory, sorted by path.
    pub files: Vec<FileSummary>,
    /// Every topic that has data in the log, sorted by id.
    pub topics: Vec<LogTopicSummary>,
    /// The problems found; empty for an intact log.
    pub problems: Vec<LogProblem>,
}

/// Description of one file in the log directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileSummary {
    pub path: PathBuf,
    pub bytes: u64,
    /// A short description of the file's role.
    pub what: String,
}

/// Summary of one topic in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogTopicSummary {
    pub id: TopicId,
    /// The topic's first readable message offset.
    pub start: u64,
    /// One past the topic's last readable message offset.
    pub next: u64,
    /// Number of offsets from `start` to `next` that are in no gap.
    pub offsets: u64,
    /// Number of the topic's extents (contiguous message ranges) in sealed segment files.
    pub segments: usize,
    /// Number of the topic's subscriptions for which the log holds a cursor or acks.
    pub subscriptions: usize,
    /// Description of the corruption because of which the topic rejects reads and writes, if any.
    pub stopped: Option<String>,
}

/// A problem found in a log directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogProblem {
    pub path: PathBuf,
    /// Byte offset of the problem in the file, if it has one.
    pub position: Option<u64>,
    /// Description of the problem.
    pub what: String,
    /// The consequences of the problem, and which topics it affects.
    pub impact: String,
    /// The messages that are known to be lost because of the problem.
    pub lost: Vec<LostRange>,
    /// Whether the problem affects data that was guaranteed durable. False for harmless findings,
    /// such as a torn write at the end of the journal.
    pub is_damage: bool,
}

/// A range of offsets whose messages are no longer readable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LostRange {
    pub topic: TopicId,
    /// First lost offset.
    pub first: u64,
    /// One past the last lost offset.
    pub end: u64,
}

impl DoctorReport {
    /// Returns whether all data that was guaranteed durable is intact.
    pub fn is_healthy(&self) -> bool {
        !self.problems.iter().any(|problem| problem.is_damage)
    }
}

/// The cause of a failed read of a segment that is not on the local disk, while its remote storage
/// is not open. An inspection skips such a segment, and a repair keeps it.
#[derive(Debug, thiserror::Error)]
#[error("the segment is offloaded and the object store is not open")]
pub struct Offloaded;

/// Inspects the log in `dir` without modifying it. The log must not be in use.
///
/// # Errors
/// Returns [`OpenError::Locked`] if a process has the log open, and [`OpenError::Io`] if it cannot
/// be read. Other reasons why the log would not open are reported as a [`LogProblem`].
pub fn examine(disk: &Arc<dyn Disk>, dir: &Path) -> Result<DoctorReport, OpenError> {
    // Fail on a missing directory before the lock can create anything.
    disk.list(dir).map_err(|error| OpenError::io("list", dir, &error))?;
    let _lock = DirLock::take(&**disk, dir)?;
    inspect_log(disk, dir).map(|findings| findings.report)
}

/// The inspection report, plus the recovered state that a repair starts from.
struct Inspection {
    report: DoctorReport,
    /// The state that a broker start would recover; `None` if the log would not open.
    recovered: Option<RecoveredLog>,
    /// For each topic, the message ranges in sealed segments that are still readable.
    intact_extents: BTreeMap<TopicId, Vec<Extent>>,
}

impl Inspection {
    /// Wraps a report for a log whose state could not be recovered, so that its topics cannot be
    /// repaired.
    fn unrecovered(report: DoctorReport) -> Inspection {
        Inspection { report, recovered: None, intact_extents: BTreeMap::new() }
    }
}

fn inspect_log(disk: &Arc<dyn Disk>, dir: &Path) -> Result<Inspection, OpenError> {
    let read_only = ReadOnlyDisk(Arc::clone(disk));
    let mut report =
        DoctorReport { files: explain::files(&read_only, dir)?, ..DoctorReport::default() };
    report.problems.extend(explain::damaged_checkpoints(&read_only, dir)?);
    let findings = match detect(&read_only, dir)? {
        LogFormat::Format3 => unmigrated::examine_format3(&read_only, dir, report.clone()),
        LogFormat::Committed => return Ok(unmigrated::examine_committed(dir, report)),
        LogFormat::Current => recover(&read_only, dir, &mut |_| {})
            .and_then(|recovered| recovery_findings(&read_only, dir, recovered, report.clone())),
    };
    match findings {
        Ok(_) | Err(OpenError::Io { .. } | OpenError::Locked { .. }) => findings,
        Err(error) => {
            let impact = "the log cannot be opened; all topics are unavailable".to_owned();
            let path = path_of(&error, dir);
            let what = error.to_string();
            report.problems.push(damage(path, None, what, impact, Vec::new()));
            Ok(Inspection::unrecovered(report))
        }
    }
}

/// Adds the topics and the damage that recovery found to `report`, and verifies the checksums of
/// every topic's messages in sealed segments.
fn recovery_findings(
    disk: &dyn Disk,
    dir: &Path,
    mut recovered: RecoveredLog,
    mut report: DoctorReport,
) -> Result<Inspection, OpenError> {
    let mut intact = BTreeMap::new();
    let mut offloaded = BTreeSet::new();
    for (id, state) in &mut recovered.topics {
        let in_chains = chains::end_damaged_chains(disk, dir, *id, state);
        let problems_before = report.problems.len();
        let mut extents = Vec::new();
        for extent in &state.extents {
            let ancestry = TopicAncestry { topic: *id, lineage: state.lineage.clone() };
            let path = file_path(dir, extent.file);
            let (corruptions, intact) = match salvage(disk, &path, ancestry, extent) {
                Err(error) if error.get_ref().is_some_and(|cause| cause.is::<Offloaded>()) => {
                    offloaded.insert(path.clone());
                    (Vec::new(), vec![*extent])
                }
                found => found.map_err(|error| OpenError::io("read", &path, &error))?,
            };
            report
                .problems
                .extend(corruptions.into_iter().map(|corruption| problem(&path, *id, corruption)));
            extents.extend(intact);
        }
        intact.insert(*id, extents);
        // No problem in its segments, so the topic was stopped by journal damage or in an earlier
        // run.
        if let Some(stopped) =
            state.damage.as_ref().filter(|_| report.problems.len() == problems_before)
            && !in_chains.iter().any(|problem| problem.path == stopped.file)
        {
            let lost = recovered.lost.iter().filter(|(topic, _)| topic == id);
            let lost = lost.map(|(_, Range { start, end })| LostRange {
                topic: *id,
                first: *start,
                end: *end,
            });
            let impact = format!("topic {id} is stopped; other topics are not affected");
            let Damage { file, position, what, .. } = stopped.clone();
            report.problems.push(damage(file, Some(position), what, impact, lost.collect()));
        }
        report.problems.extend(in_chains);
    }
    for path in offloaded {
        let what = "the segment is only in the replicas or in shared storage".to_owned();
        let impact = "its messages were not checked".to_owned();
        let unchecked = damage(path, None, what, impact, Vec::new());
        report.problems.push(LogProblem { is_damage: false, ..unchecked });
    }
    if let Some(Damage { file, position, what, .. }) =
        recovered.lost_progress.clone().or_else(|| recovered.unattributed_damage.clone())
    {
        let impact = "acknowledged messages of any topic may be redelivered".to_owned();
        report.problems.push(damage(file, Some(position), what, impact, Vec::new()));
    }
    if let Some(TornWrite { path, position, bytes }) = recovered.torn.clone() {
        let what = format!("a torn write: {bytes} bytes at the end of the journal");
        let impact =
            "the write was never guaranteed durable; the next start discards it".to_owned();
        let torn = damage(path, Some(position), what, impact, Vec::new());
        report.problems.push(LogProblem { is_damage: false, ..torn });
    }
    let recorded = recovered.topics.iter().filter(|(_, state)| state.recorded);
    report.topics = recorded.map(|(id, state)| summarize_topic(*id, state)).collect();
    report.topics.sort_by_key(|topic| topic.id);
    report.problems.sort_by(|a, b| (&a.path, a.position).cmp(&(&b.path, b.position)));
    Ok(Inspection { report, recovered: Some(recovered), intact_extents: intact })
}

fn damage(
    path: PathBuf,
    position: Option<u64>,
    what: String,
    impact: String,
    lost: Vec<LostRange>,
) -> LogProblem {
    LogProblem { path, position, what, impact, lost, is_damage: true }
}

fn summarize_topic(id: TopicId, state: &TopicState) -> LogTopicSummary {
    LogTopicSummary {
        id,
        start: state.start(),
        next: state.committed_end,
        offsets: state.count_in(state.start(), state.committed_end),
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
        #[allow(
            unreachable_patterns,
            reason = "future error variants are attributed to the directory"
        )]
        _ => dir.to_path_buf(),
    }
}

/// Reads a whole extent and returns its corrupt ranges and its intact parts.
fn salvage(
    disk: &dyn Disk,
    path: &Path,
    ancestry: TopicAncestry,
    extent: &Extent,
) -> io::Result<(Vec<Corruption>, Vec<Extent>)> {
    let file = match disk.open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let lost = extent.base..extent.end;
            let corruption = Corruption { position: 0, what: "the file is missing", lost };
            return Ok((vec![corruption], Vec::new()));
        }
        Err(error) => return Err(error),
    };
    let (mut reader, corruption) = ExtentReader::open(file, ancestry, *extent, None)?;
    let (mut corruptions, intact) = reader.salvage()?;
    if corruptions.is_empty() && corruption.is_none() {
        return Ok((corruptions, vec![*extent]));
    }
    corruptions.extend(corruption);
    Ok((corruptions, intact))
}

fn problem(path: &Path, topic: TopicId, corruption: Corruption) -> LogProblem {
    let Corruption { position, what, lost } = corruption;
    let (impact, lost) = if lost.is_empty() {
        (format!("no messages of topic {topic} are lost because of this"), Vec::new())
    } else {
        let Range { start: first, end } = lost;
        let impact =
            format!("these messages of topic {topic} are unreadable; a repair keeps the others");
        (impact, vec![LostRange { topic, first, end }])
    };
    damage(path.to_path_buf(), Some(position), what.to_owned(), impact, lost)
}

#[cfg(test)]
mod tests;
