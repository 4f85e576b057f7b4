//! Runs a step, or its setup, in a child xtask process.
//!
//! A separate process lets the output of concurrent steps go to separate log files. The child
//! reports its outcome in a result file next to the log.

use super::filter::TestFilter;
use super::suite::{Phase, Resource, Skipped, Step, Suite};
use crate::report::Outcome;
use crate::workspace::{Workspace, cargo_run_variables};
use anyhow::{Context, Result};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The environment variables that seed the process tests, proptest and shuttle.
pub const SEED_VARIABLES: [&str; 3] =
    ["DANUBE_TEST_SEED", "PROPTEST_RNG_SEED", "SHUTTLE_RANDOM_SEED"];

/// The environment variable with the seconds after which a hanging test fails. 0 is no limit.
const LIMIT_VARIABLE: &str = "DANUBE_TEST_LIMIT_S";

/// The environment variable that tells a child process which suite and step it runs.
const STEP_VARIABLE: &str = "DANUBE_XTASK_STEP";

/// Returns whether this process runs `step` of `suite`.
pub fn is_current_step(suite: &str, step: &str) -> bool {
    std::env::var(STEP_VARIABLE).is_ok_and(|current| current == format!("{suite} {step}"))
}

/// Returns the seed of the current `verify` or `soak` run. Only a step can call this.
pub fn seed() -> Result<u64> {
    let seed = std::env::var(SEED_VARIABLES[0]).context("DANUBE_TEST_SEED is not set")?;
    seed.parse().context("DANUBE_TEST_SEED is not a number")
}

/// The unit of scheduling: a step, or the setup of a step.
#[derive(Clone, Copy)]
pub struct Job {
    pub step: &'static Step,
    pub is_setup: bool,
}

impl Job {
    pub fn label(self) -> String {
        format!("{}{}", self.step.name, if self.is_setup { "-setup" } else { "" })
    }

    /// Returns whether `other` must end before this job starts.
    pub fn waits_for(self, other: Job) -> bool {
        let is_own_setup = other.is_setup && other.step.name == self.step.name;
        !self.is_setup && (is_own_setup || self.step.needs.contains(&other.step.name))
    }

    pub fn phase(self) -> Phase {
        if self.is_setup { Phase::Build } else { self.step.phase }
    }

    /// Returns whether this job is a test beside which only background steps may run.
    pub fn is_solo(self) -> bool {
        self.phase() == Phase::Solo && !self.step.is_background
    }

    pub fn resource(self) -> Option<Resource> {
        if self.is_setup { Some(Resource::Installer) } else { self.step.resource }
    }
}

/// Starts the child processes of one `verify` or `soak` run.
pub struct Launcher<'a> {
    pub workspace: &'a Workspace,
    pub suite: &'a Suite,
    /// The path of the xtask executable.
    pub program: PathBuf,
    /// The directory for log files and result files.
    pub logs: PathBuf,
    pub seed: u32,
    pub filter: Option<TestFilter>,
    /// Whether output goes to log files instead of the terminal.
    pub captures_output: bool,
}

impl Launcher<'_> {
    pub fn log_path(&self, job: Job) -> PathBuf {
        self.logs.join(job.label()).with_extension("log")
    }

    /// Runs a job in a child process and waits for its outcome.
    pub fn run(&self, job: Job) -> Result<Outcome> {
        let result_file = self.log_path(job).with_extension("result");
        std::fs::write(&result_file, "").context("failed to create the step's result file")?;
        let mut command = if job.step.is_background {
            let mut nice = Command::new("nice");
            nice.args(["-n", "19"]).arg(&self.program);
            nice
        } else {
            Command::new(&self.program)
        };
        command
            .args(["job", self.suite.name, job.step.name])
            .args([&result_file, &self.workspace.root, &self.workspace.target])
            .args(job.is_setup.then_some("--setup"))
            .envs(SEED_VARIABLES.map(|name| (name, self.seed.to_string())))
            .env(STEP_VARIABLE, format!("{} {}", self.suite.name, job.step.name))
            .stdin(Stdio::null());
        for name in cargo_run_variables() {
            command.env_remove(name);
        }
        if !self.suite.limits_tests && std::env::var_os(LIMIT_VARIABLE).is_none() {
            command.env(LIMIT_VARIABLE, "0");
        }
        if let Some(filter) = &self.filter {
            filter.pass_to(&mut command);
        }
        if cfg!(target_os = "linux") && (job.phase() == Phase::Build || job.step.is_background) {
            // With huge pages in its allocator, jemalloc, rustc needs about 5 % less time.
            command.env("MALLOC_CONF", "thp:always,metadata_thp:always");
        }
        if self.captures_output {
            let log = File::create(self.log_path(job)).context("failed to create the log file")?;
            command.stdout(log.try_clone()?).stderr(log);
        }
        let status = command.status().context("failed to start the step's process")?;
        Ok(read_outcome(&result_file).unwrap_or_else(|| {
            Outcome::Failed(format!("the step's process ended without a result ({status})"))
        }))
    }
}

/// The command line of a child xtask process.
#[derive(clap::Args)]
pub struct JobOptions {
    suite: String,
    step: String,
    result_file: PathBuf,
    #[command(flatten)]
    workspace: Workspace,
    #[arg(long)]
    setup: bool,
}

/// Runs one job in this process and writes its outcome to the result file.
pub fn run_job(suites: &[&Suite], options: &JobOptions) -> Result<()> {
    let suite = suites.iter().find(|suite| suite.name == options.suite).context("unknown suite")?;
    let step = suite.steps.iter().find(|step| step.name == options.step).context("unknown step")?;
    let run = if options.setup { step.setup.context("the step has no setup")? } else { step.run };
    write_outcome(&options.result_file, run(&options.workspace))
}

fn write_outcome(path: &Path, result: Result<()>) -> Result<()> {
    let text = match result {
        Ok(()) => "ok:".to_owned(),
        Err(error) if error.is::<Skipped>() => format!("skipped:{error}"),
        Err(error) => format!("failed:{error:#}"),
    };
    std::fs::write(path, text).context("failed to write the step's result file")
}

fn read_outcome(path: &Path) -> Option<Outcome> {
    Some(match std::fs::read_to_string(path).ok()?.split_once(':')? {
        ("ok", _) => Outcome::Passed,
        ("skipped", reason) => Outcome::Skipped(reason.to_owned()),
        (_, error) => Outcome::Failed(error.to_owned()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runner::skip;

    #[test]
    fn only_a_step_that_ran_and_succeeded_counts_as_passed() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        assert_eq!(read_outcome(file.path()), None);
        for (result, expected) in [
            (Ok(()), Outcome::Passed),
            (skip("needs root"), Outcome::Skipped("needs root".into())),
            (Err(anyhow::anyhow!("a: b")), Outcome::Failed("a: b".into())),
        ] {
            write_outcome(file.path(), result).expect("the file is writable");
            assert_eq!(read_outcome(file.path()), Some(expected));
        }
    }
}
