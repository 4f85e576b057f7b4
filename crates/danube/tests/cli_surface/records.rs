//! Compares the public interface of the current binary with that of each release, as recorded in
//! `compat/surface`.

use crate::recorder::Surface;
use crate::recorder::facts::{Claim, Facts};
use std::path::{Path, PathBuf};

pub fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn read(path: &Path) -> String {
    let text = std::fs::read_to_string(path);
    text.unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()))
}

/// Asserts that the current binary is backward compatible with every recorded release. The failure
/// message lists each recorded property that no longer holds.
pub fn assert_compatible(surface: &Surface) {
    let root = repository().join("compat/surface");
    let superseded = read(&root.join("superseded.txt"));
    let entries = std::fs::read_dir(&root).expect("the records are checked in");
    let paths = entries.map(|entry| entry.expect("the directory can be read").path());
    let releases: Vec<PathBuf> = paths.filter(|path| path.is_dir()).collect();
    assert!(!releases.is_empty(), "no release is recorded in {}", root.display());
    let mut problems = Vec::new();
    for directory in releases {
        let release = directory.file_name().unwrap_or_default().to_string_lossy();
        for (kind, now) in surface {
            let prefix = format!("{release} {kind}: ");
            let excused: Vec<&str> =
                superseded.lines().filter_map(|line| line.strip_prefix(&prefix)).collect();
            let record = read(&directory.join(format!("{kind}.txt")));
            let found = breaks(&record, &excused, now);
            problems.extend(found.into_iter().map(|problem| format!("{prefix}{problem}")));
        }
    }
    assert!(
        problems.is_empty(),
        "programs written against a release would break; keep the old form when adding a new one:\n\
         {}",
        problems.join("\n")
    );
}

/// Returns the incompatibilities with a release: the lines of `record` that no longer hold and are
/// not listed in `excused`. Also reports entries of `excused` that are unnecessary.
fn breaks(record: &str, excused: &[&str], now: &Facts) -> Vec<String> {
    let broken = record.lines().filter_map(|line| Some((line, now.check(line).err()?)));
    let (accepted, new): (Vec<_>, Vec<_>) = broken.partition(|(line, _)| excused.contains(line));
    let stale = excused.iter().filter(|excuse| !accepted.iter().any(|(line, _)| line == *excuse));
    new.into_iter()
        .map(|(line, current)| format!("{line}\n    {current}"))
        .chain(stale.map(|line| format!("{line}\n    is in superseded.txt, but is not broken")))
        .collect()
}

fn sample() -> Facts {
    let mut facts = Facts::default();
    facts.add("run", Claim::Exists);
    facts.add("run requires", Claim::at_most(["--to|--at"]));
    facts.add("run --count type", Claim::Range { min: 1, max: 10 });
    facts.add("run --format default", Claim::equals("text"));
    facts.add("run --format values", Claim::at_least(["json", "text"]));
    facts.add("run: $.key", Claim::at_most(["string", "null"]));
    facts.add("stop requires", Claim::at_most([""; 0]));
    facts
}

#[test]
fn an_unchanged_or_extended_interface_is_compatible() {
    let now = sample();
    assert_eq!(breaks(&now.to_string(), &[], &now), [""; 0]);
    let smaller = "run requires <= --to <1>\nrun --count type in 2..=9\n\
        run --format values >= text\nrun: $.key\nstop requires <= --force";
    assert_eq!(breaks(smaller, &[], &now), [""; 0]);
}

#[test]
fn a_removal_or_a_changed_meaning_is_a_break() {
    for (recorded, instead) in [
        ("walk", "removed"),
        ("run --quiet arity >= 0", "removed"),
        ("run requires <= (none)", "now: run requires <= --to|--at"),
        ("run requires <= --to|--by", "now: run requires <= --to|--at"),
        ("run --count type in 0..=10", "now: run --count type in 1..=10"),
        ("run --count type in 1..=11", "now: run --count type in 1..=10"),
        ("run --count type = text", "now: run --count type in 1..=10"),
        ("run --format default = json", "now: run --format default = text"),
        ("run --format values >= table text", "now: run --format values >= json text"),
        ("run: $.key <= string", "now: run: $.key <= null string"),
    ] {
        assert_eq!(breaks(recorded, &[], &sample()), [format!("{recorded}\n    {instead}")]);
    }
}

#[test]
fn only_a_broken_fact_can_be_superseded() {
    assert_eq!(breaks("run\nwalk", &["walk"], &sample()), [""; 0]);
    assert_eq!(breaks("run", &["run"], &sample()).len(), 1);
}
