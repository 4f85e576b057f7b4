//! Describes the steps of `verify` and `soak`, and selects the ones to run.

use super::Prerequisite;
use crate::workspace::Workspace;
use anyhow::{Context, Result};

pub type StepFn = fn(&Workspace) -> Result<()>;

/// The steps of one xtask subcommand.
pub struct Suite {
    pub name: &'static str,
    /// The default seed for randomised tests. `None` draws a new seed for each run.
    pub seed: Option<u32>,
    /// The default number of steps that run at the same time.
    pub jobs: usize,
    /// Whether a test fails after the usual time limit. Long randomised tests run for hours.
    pub limits_tests: bool,
    /// The steps in the order in which they start within a phase.
    pub steps: &'static [Step],
}

/// A stage of a run. Each phase finishes before the next one starts, because tests with timeouts
/// become flaky while they compete with a compiler of the same priority for the CPU.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    Check,
    Build,
    /// For a test that fails if other tests take most of the CPU. Only background steps run beside
    /// it.
    Solo,
    Test,
}

/// A shared resource. Steps that use the same one run one at a time, in list order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource {
    /// Cargo's lock on `target/debug`.
    DebugBuild,
    /// The CPU time that the solo tests leave. One build is enough to use all of it.
    IdleCpu,
    /// The system's package manager and the Python virtual environments.
    Installer,
}

/// A named check, build or test run.
pub struct Step {
    pub name: &'static str,
    /// Another name that selects the step on the command line.
    pub alias: Option<&'static str>,
    pub about: &'static str,
    pub phase: Phase,
    pub run: StepFn,
    /// Installs or compiles the step's tools during the build phase.
    pub setup: Option<StepFn>,
    /// Steps that must pass first. Each is listed earlier, and not in a later phase.
    pub needs: &'static [&'static str],
    /// What the machine must have. Without it, the step is skipped.
    pub requires: &'static [Prerequisite],
    pub resource: Option<Resource>,
    /// Whether the step runs only when it is named.
    pub is_opt_in: bool,
    /// Whether the step runs at the lowest priority, on the CPU time that other steps leave idle.
    pub is_background: bool,
}

impl Step {
    pub const fn new(phase: Phase, name: &'static str, about: &'static str, run: StepFn) -> Step {
        Step {
            name,
            alias: None,
            about,
            phase,
            run,
            setup: None,
            needs: &[],
            requires: &[],
            resource: None,
            is_opt_in: false,
            is_background: false,
        }
    }

    pub fn is_called(&self, name: &str) -> bool {
        self.name == name || self.alias == Some(name)
    }

    pub const fn alias(self, alias: &'static str) -> Step {
        Step { alias: Some(alias), ..self }
    }

    pub const fn setup(self, setup: StepFn) -> Step {
        Step { setup: Some(setup), ..self }
    }

    pub const fn needs(self, needs: &'static [&'static str]) -> Step {
        Step { needs, ..self }
    }

    pub const fn uses(self, resource: Resource) -> Step {
        Step { resource: Some(resource), ..self }
    }

    pub const fn requires(self, requires: &'static [Prerequisite]) -> Step {
        Step { requires, ..self }
    }

    pub const fn opt_in(self) -> Step {
        Step { is_opt_in: true, ..self }
    }

    pub const fn in_background(self) -> Step {
        Step { is_background: true, ..self }
    }
}

impl Suite {
    /// Returns the named steps and the steps that they need, in list order. No names selects all
    /// but the opt-in steps.
    pub fn select(&self, names: &[String]) -> Result<Vec<&'static Step>> {
        let mut selected = Vec::new();
        for name in names {
            selected.push(self.find(name)?.name);
        }
        // A step is listed after the steps that it needs, so one backward pass is enough.
        for step in self.steps.iter().rev() {
            if (names.is_empty() && !step.is_opt_in) || selected.contains(&step.name) {
                selected.push(step.name);
                selected.extend(step.needs);
            }
        }
        Ok(self.steps.iter().filter(|step| selected.contains(&step.name)).collect())
    }

    /// Returns the step with this name or alias.
    fn find(&self, name: &str) -> Result<&'static Step> {
        let found = self.steps.iter().find(|step| step.is_called(name));
        found.with_context(|| {
            let all: Vec<&str> = self.steps.iter().map(|step| step.name).collect();
            format!("there is no step `{name}`; the steps are {}", all.join(", "))
        })
    }
}

/// The error with which a step reports that it could not run on this machine.
#[derive(Debug)]
pub struct Skipped(pub &'static str);

impl std::fmt::Display for Skipped {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(self.0)
    }
}

impl std::error::Error for Skipped {}

/// Ends a step as skipped. The summary shows the reason, and the run fails only in CI.
pub fn skip(reason: &'static str) -> Result<()> {
    Err(Skipped(reason).into())
}
