//! The repository checks (`cargo xtask verify repository`), one per file.
//!
//! A check inspects a [`Repository`] and returns a [`Finding`] for each violation. To add one,
//! write a module with a test that shows it failing, and list it in [`CHECKS`].

mod architecture;
mod cycles;
mod dependencies;
mod docs;
mod interop;
mod licences;
mod line_width;
mod manifests;
mod module_docs;
mod readme;
mod repository;
mod semaphores;
mod time_limits;
mod unfinished;
pub mod versions;

use crate::workspace::Workspace;
use anyhow::{Result, bail};
use repository::Repository;

/// One violation of a repository check.
#[derive(Debug, PartialEq, Eq)]
struct Finding {
    /// A path with an optional line number, or a package name.
    location: String,
    problem: String,
    remedy: &'static str,
}

impl Finding {
    fn new(location: impl Into<String>, problem: impl Into<String>, remedy: &'static str) -> Self {
        Finding { location: location.into(), problem: problem.into(), remedy }
    }
}

impl std::fmt::Display for Finding {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}: {}; {}", self.location, self.problem, self.remedy)
    }
}

type Check = fn(&Repository) -> Vec<Finding>;

const CHECKS: &[(&str, Check)] = &[
    ("dependencies between crates", dependencies::check),
    ("no import cycles between modules", cycles::check),
    ("interop tests use only published crates", interop::check),
    ("manifests inherit the workspace lints", manifests::check),
    ("all packages have the same version", versions::check),
    ("every Rust file has a module comment", module_docs::check),
    ("Rust lines fit in 100 columns", line_width::check),
    ("no to-do markers, stubs or disabled tests", unfinished::check),
    ("every test binary has a time limit", time_limits::check),
    ("limits that callers share have shares", semaphores::check),
    ("every page is in the docs index", docs::check),
    ("ARCHITECTURE.md matches the source tree", architecture::check),
    ("README has the commands and the measured figures", readme::check),
    ("licences and banned crates", licences::check),
];

/// Runs every repository check and prints each violation with its remedy.
pub fn run(workspace: &Workspace) -> Result<()> {
    let repo = Repository::read(workspace)?;
    let mut violations = 0;
    for (name, check) in CHECKS {
        let findings = check(&repo);
        eprintln!("   {} {name}", if findings.is_empty() { "ok    " } else { "FAILED" });
        for finding in &findings {
            eprintln!("     {finding}");
        }
        violations += findings.len();
    }
    if violations > 0 {
        bail!("the repository checks found {violations} violation(s), listed above");
    }
    Ok(())
}
