//! Checks a new schema for compatibility with the existing versions of its subject. The check is
//! deterministic, so a dry run and a registration agree.

use crate::limits::CHECK_WORK_MAX;
use crate::schema::Schema;
use crate::verdict::{Direction, Findings, Verdict};
use danube_core::schema::{Compatibility, CompatibilityLevels};

fn directions(mode: Compatibility) -> &'static [Direction] {
    match mode {
        Compatibility::None => &[],
        Compatibility::Backward => &[Direction::NewReadsOld],
        Compatibility::Forward => &[Direction::OldReadsNew],
        Compatibility::Full => &[Direction::NewReadsOld, Direction::OldReadsNew],
    }
}

/// Checks whether `new` is compatible under `mode` with the `existing` versions of its subject. The
/// verdict lists the incompatibilities in the order of `existing`.
pub fn check(
    mode: Compatibility,
    levels: CompatibilityLevels,
    existing: &[(u32, &Schema)],
    new: &Schema,
) -> Verdict {
    let mut verdict = Verdict::default();
    let mut work_left = CHECK_WORK_MAX;
    for (version, old) in existing {
        if old.fingerprint() == new.fingerprint() {
            continue;
        }
        for direction in directions(mode) {
            let mut findings = Findings::new(*version, *direction, &mut verdict, &mut work_left);
            old.compare(new, levels, &mut findings);
        }
    }
    // Report an incompatibility once if it is identical in both directions, as most Protobuf ones
    // are.
    let mut unique_breaks: Vec<crate::verdict::Break> = Vec::with_capacity(verdict.breaks.len());
    let same = |a: &crate::verdict::Break, b: &crate::verdict::Break| {
        (a.version, &a.path, &a.rule, &a.old, &a.new)
            == (b.version, &b.path, &b.rule, &b.old, &b.new)
            && a.why == b.why
    };
    for found in std::mem::take(&mut verdict.breaks) {
        if !unique_breaks.iter().any(|earlier| same(earlier, &found)) {
            unique_breaks.push(found);
        }
    }
    verdict.breaks = unique_breaks;
    let mut unique_warnings = Vec::with_capacity(verdict.warnings.len());
    for warning in std::mem::take(&mut verdict.warnings) {
        if !unique_warnings.contains(&warning) {
            unique_warnings.push(warning);
        }
    }
    verdict.warnings = unique_warnings;
    verdict
}
