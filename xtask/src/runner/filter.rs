//! Passes the option `--test` to the steps' processes, and learns whether a test has matched it.

use anyhow::{Context, Result};
use std::path::PathBuf;
use std::process::Command;

const TEXT_VARIABLE: &str = "XTASK_TEST_FILTER";
const MARKER_VARIABLE: &str = "XTASK_TEST_MATCHED";

/// Selects the tests whose names contain a text.
pub struct TestFilter {
    pub text: String,
    /// A file that exists once any step has found a test that matches the filter.
    marker: PathBuf,
}

impl TestFilter {
    /// Creates the filter of a run, and deletes the `marker` of an earlier one.
    pub fn new(text: String, marker: PathBuf) -> Result<TestFilter> {
        xshell::Shell::new()?.remove_path(&marker)?;
        Ok(TestFilter { text, marker })
    }

    /// Returns the filter of the current run, if it has one. Only a step can call this.
    pub fn current() -> Option<TestFilter> {
        let text = std::env::var(TEXT_VARIABLE).ok()?;
        let marker = std::env::var_os(MARKER_VARIABLE)?.into();
        Some(TestFilter { text, marker })
    }

    pub fn pass_to(&self, step: &mut Command) {
        step.env(TEXT_VARIABLE, &self.text).env(MARKER_VARIABLE, &self.marker);
    }

    pub fn record_match(&self) -> Result<()> {
        std::fs::write(&self.marker, "").context("failed to record that a test has matched")
    }

    pub fn has_matched(&self) -> bool {
        self.marker.exists()
    }
}
