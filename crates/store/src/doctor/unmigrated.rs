//! Inspects a log that is still in the old on-disk format 3, or whose migration to the current
//! format was interrupted.

use super::{DoctorReport, Inspection, LogProblem, problem, recovery_findings};
use crate::disk::Disk;
use crate::error::OpenError;
use crate::migrate::{Format3Log, SegmentFlaw};
use std::path::Path;

/// Examines the journal and every segment of a format 3 log. `disk` must be read-only.
pub(super) fn examine_format3(
    disk: &dyn Disk,
    dir: &Path,
    mut report: DoctorReport,
) -> Result<Inspection, OpenError> {
    let old = Format3Log::open(disk, dir)?;
    let needed = old.bytes().div_ceil(1 << 20);
    let impact =
        format!("the next start migrates it, which needs about {needed} MiB of free space");
    report.problems.push(note(dir, "the log has format 3", impact));
    for segment in &old.segments {
        for SegmentFlaw { topic, path, flaw } in old.read_segment(disk, segment, &mut |_| Ok(()))? {
            report.problems.push(problem(&path, topic, flaw));
        }
    }
    let mut report = recovery_findings(disk, dir, old.recovered, report)?.report;
    for segments in old.segments.chunk_by(|a, b| a.topic == b.topic) {
        let found = report.topics.binary_search_by_key(&segments[0].topic, |topic| topic.id);
        if let Ok(at) = found {
            report.topics[at].start = segments[0].offsets.start;
            report.topics[at].segments = segments.len();
        }
    }
    Ok(Inspection::unrecovered(report))
}

/// Reports a format migration that was interrupted after its commit point, while the new files were
/// being moved into place.
pub(super) fn examine_committed(dir: &Path, mut report: DoctorReport) -> Inspection {
    let impact =
        "the next start completes it; until then the messages cannot be examined".to_owned();
    report.problems.push(note(dir, "a migration from format 3 was interrupted", impact));
    Inspection::unrecovered(report)
}

fn note(dir: &Path, what: &str, impact: String) -> LogProblem {
    let path = dir.to_path_buf();
    let what = what.to_owned();
    LogProblem { path, position: None, what, impact, lost: Vec::new(), is_damage: false }
}
