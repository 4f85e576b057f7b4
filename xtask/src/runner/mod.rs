//! Schedules the steps of `verify` and `soak`, several at a time, and reports their outcomes.

mod filter;
mod job;
mod prerequisite;
mod suite;

pub use filter::TestFilter;
pub use job::{JobOptions, SEED_VARIABLES, is_current_step, run_job, seed};
pub use prerequisite::Prerequisite;
pub use suite::{Phase, Resource, Step, Suite, skip};

use crate::report::{Outcome, Report, failure_messages, last_lines};
use crate::workspace::Workspace;
use anyhow::{Context, Result, bail};
use job::{Job, Launcher};
use prerequisite::Missing;
use std::hash::{BuildHasher, RandomState};
use std::num::NonZeroUsize;
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};
use xshell::cmd;

/// How often to list the running steps while their output goes to log files.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(60);
/// A step that has printed nothing for this long may hang.
const SILENCE_MAX: Duration = Duration::from_secs(10 * 60);

#[derive(clap::Args)]
pub struct Options {
    /// Steps to run, together with the builds that they need. Default: all.
    #[arg(value_name = "STEP")]
    steps: Vec<String>,
    /// List the steps and exit.
    #[arg(long)]
    list: bool,
    /// Keep starting steps after one has failed.
    #[arg(long)]
    keep_going: bool,
    /// Number of steps to run at the same time. With 1, output is shown as it is produced.
    #[arg(long, short)]
    jobs: Option<NonZeroUsize>,
    /// Seed for the randomised tests. Default: fixed in `verify`, random in `soak`.
    #[arg(long, env = "DANUBE_TEST_SEED")]
    seed: Option<u32>,
}

/// Runs the selected steps and prints a summary. Fails if a step fails or changes the checkout,
/// and in CI also if a step is skipped.
///
/// With `test`, the steps run only the tests whose names contain it, and at least one must match.
pub fn run(
    workspace: &Workspace,
    suite: &Suite,
    options: &Options,
    test: Option<String>,
) -> Result<()> {
    if options.list {
        for step in suite.steps {
            println!("{:<17} {}", step.name, step.about);
        }
        return Ok(());
    }
    let steps = suite.select(&options.steps)?;
    let missing = Missing::find(&steps, |prerequisite| (prerequisite.is_met)(workspace));
    eprint!("{}", missing.message());
    let steps = without_unused_builds(steps, &options.steps, &missing);
    let default_limit = if options.steps.len() == 1 { 1 } else { suite.jobs };
    let limit = options.jobs.map_or(default_limit, NonZeroUsize::get);
    let seed = options.seed.or(suite.seed).unwrap_or_else(random_seed);
    let logs = workspace.shell()?.create_dir(workspace.target.join("logs").join(suite.name))?;
    let filter = test.map(|text| TestFilter::new(text, logs.join("matched"))).transpose()?;
    let launcher = Launcher {
        workspace,
        suite,
        program: std::env::current_exe().context("failed to locate the xtask executable")?,
        logs,
        seed,
        filter,
        captures_output: limit > 1,
    };
    eprintln!("== {} with seed {seed}", suite.name);
    if launcher.captures_output {
        eprintln!("== output is shown when a step ends; live logs: {}", launcher.logs.display());
    }

    let before = git_status(workspace);
    let started = Instant::now();
    let report = run_jobs(&launcher, plan(&steps), limit, options, &missing);
    let mut command = format!("cargo xtask {}", suite.name);
    if suite.seed != Some(seed) {
        command.push_str(&format!(" --seed {seed}"));
    }
    eprint!("{}", report.summary(&command, started.elapsed()));
    if let (Some(before), Some(after)) = (before, git_status(workspace))
        && before != after
    {
        bail!(
            "the checkout changed during the run; `git status` before:\n{before}\nafter:\n{after}"
        );
    }
    eprintln!("== {}", report.verdict(suite.name, is_ci())?);
    if let Some(filter) = launcher.filter.filter(|filter| !filter.has_matched()) {
        bail!(
            "no test of {} that ran has `{}` in its name",
            options.steps.join(" or "),
            filter.text
        );
    }
    Ok(())
}

/// Leaves out the steps that were not named, and that only skipped steps need.
fn without_unused_builds(
    steps: Vec<&'static Step>,
    names: &[String],
    missing: &Missing,
) -> Vec<&'static Step> {
    let mut needed = Vec::new();
    let mut kept = Vec::new();
    for step in steps.into_iter().rev() {
        if names.is_empty()
            || names.iter().any(|name| step.is_called(name))
            || needed.contains(&step.name)
        {
            if missing.skip_reason(step.name).is_none() {
                needed.extend(step.needs);
            }
            kept.insert(0, step);
        }
    }
    kept
}

/// CI systems set the variable `CI`, usually to `true`.
fn is_ci() -> bool {
    std::env::var("CI").is_ok_and(|value| !["", "0", "false"].contains(&&*value.to_lowercase()))
}

/// Draws a seed. It is never 0, which libFuzzer would replace with a seed of its own.
fn random_seed() -> u32 {
    (RandomState::new().hash_one(()) as u32).max(1)
}

/// Returns the jobs for the given steps and their setups, ordered by phase.
fn plan(steps: &[&'static Step]) -> Vec<Job> {
    let mut jobs = Vec::new();
    for &step in steps {
        jobs.extend(step.setup.map(|_| Job { step, is_setup: true }));
        jobs.push(Job { step, is_setup: false });
    }
    jobs.sort_by_key(|job| job.phase());
    jobs
}

/// Returns the index of the first pending job that may start next to the running jobs.
fn next_job(pending: &[Job], running: &[Job], limit: usize) -> Option<usize> {
    if running.len() >= limit {
        return None;
    }
    let phase = running.first().or(pending.first())?.phase();
    let is_solo_running = running.iter().any(|job| job.is_solo());
    let is_free = |resource| running.iter().all(|job| job.resource() != Some(resource));
    pending.iter().position(|job| {
        job.phase() == phase
            && !(job.is_solo() && is_solo_running)
            && job.resource().is_none_or(is_free)
            && !running.iter().chain(pending).any(|other| job.waits_for(*other))
    })
}

fn skip_reason(job: Job, report: &Report, options: &Options, missing: &Missing) -> Option<String> {
    let step = job.step;
    if let Some(reason) = missing.skip_reason(step.name) {
        return Some(reason);
    }
    // A tool that cannot be installed stops only its own step.
    if report.has_failed_step() && !options.keep_going {
        return Some("an earlier step failed".to_owned());
    }
    if report.did_not_pass(step.name) {
        return Some("its setup did not pass".to_owned());
    }
    let missing = step.needs.iter().find(|name| report.did_not_pass(name))?;
    Some(format!("it needs `{missing}`, which did not pass"))
}

fn run_jobs(
    launcher: &Launcher<'_>,
    mut pending: Vec<Job>,
    limit: usize,
    options: &Options,
    missing: &Missing,
) -> Report {
    let mut report = Report::default();
    let mut running: Vec<Job> = Vec::new();
    let (sender, finished) = sync_channel(pending.len());
    std::thread::scope(|scope| {
        while !pending.is_empty() || !running.is_empty() {
            if let Some(index) = next_job(&pending, &running, limit) {
                let job = pending.remove(index);
                if let Some(reason) = skip_reason(job, &report, options, missing) {
                    // The step itself is skipped for the same reason, and one row is enough.
                    if !job.is_setup {
                        let outcome = Outcome::Skipped(reason);
                        report.add(job.step.name, job.label(), outcome, Duration::ZERO);
                    }
                    continue;
                }
                let about = if job.is_setup { "install the step's tools" } else { job.step.about };
                eprintln!("== {}: started: {about}", job.label());
                running.push(job);
                let sender = sender.clone();
                scope.spawn(move || {
                    let started = Instant::now();
                    let outcome = launcher.run(job);
                    let outcome =
                        outcome.unwrap_or_else(|error| Outcome::Failed(format!("{error:#}")));
                    let _ = sender.send((job, outcome, started.elapsed()));
                });
            } else if let Ok((job, mut outcome, elapsed)) = finished.recv_timeout(PROGRESS_INTERVAL)
            {
                running.retain(|other| other.label() != job.label());
                if launcher.captures_output {
                    let log = std::fs::read(launcher.log_path(job)).unwrap_or_default();
                    let log = String::from_utf8_lossy(&log);
                    eprint!("\n== {}: output\n{log}", job.label());
                    if let Outcome::Failed(error) = &mut outcome {
                        error.push_str(&failure_messages(&log));
                    }
                }
                report.add(job.step.name, job.label(), outcome, elapsed);
            } else if launcher.captures_output {
                print_progress(launcher, &running);
            }
        }
    });
    report
}

/// Lists the running jobs, and shows the end of each log that has stopped growing. If CI ends the
/// run at its time limit, the output then says where a step hung.
fn print_progress(launcher: &Launcher<'_>, running: &[Job]) {
    let labels: Vec<String> = running.iter().map(|job| job.label()).collect();
    eprintln!("== still running: {}", labels.join(", "));
    for &job in running {
        let path = launcher.log_path(job);
        let modified = std::fs::metadata(&path).and_then(|metadata| metadata.modified());
        let silence = modified.ok().and_then(|time| time.elapsed().ok()).unwrap_or_default();
        if silence >= SILENCE_MAX {
            let log = std::fs::read(&path).unwrap_or_default();
            let lines = last_lines(&String::from_utf8_lossy(&log));
            eprintln!("== {}: no output for {} min:{lines}", job.label(), silence.as_secs() / 60);
        }
    }
}

/// Returns `None` without git, or in a source archive.
fn git_status(workspace: &Workspace) -> Option<String> {
    let shell = workspace.shell().ok()?;
    cmd!(shell, "git status --porcelain --untracked-files=all").quiet().ignore_stderr().read().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::step::{SOAK, VERIFY};

    fn jobs(names: &[&str]) -> Vec<Job> {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        plan(&VERIFY.select(&names).expect("the steps exist"))
    }

    fn labels(names: &[&str]) -> Vec<String> {
        jobs(names).into_iter().map(Job::label).collect()
    }

    #[test]
    fn steps_run_in_list_order_after_their_builds_and_setups() {
        assert_eq!(labels(&["clippy", "repository"]), ["repository", "clippy"]);
        assert_eq!(labels(&["system"]), ["test-binaries", "system-setup", "system"]);
        assert_eq!(
            labels(&["browser", "repository"]),
            ["repository", "binary", "browser-setup", "browser"]
        );
    }

    #[test]
    fn the_step_of_a_library_builds_only_the_broker() {
        for step in ["python-tasks", "typescript", "workers", "outbox"] {
            assert_eq!(labels(&[step]), ["binary", &format!("{step}-setup"), step]);
        }
    }

    #[test]
    fn an_alias_selects_the_same_jobs_as_the_name() {
        assert_eq!(labels(&["house", "fence", "book"]), labels(&["repository", "purity", "docs"]));
    }

    #[test]
    fn an_unknown_step_is_rejected_with_the_list() {
        let error = VERIFY.select(&["tset".to_string()]).err().expect("no such step").to_string();
        assert!(error.contains("`tset`") && error.contains("repository, fmt, ruff"), "{error}");
    }

    #[test]
    fn every_step_is_scheduled_after_the_steps_that_it_needs() {
        for steps in [VERIFY.steps, SOAK.steps] {
            for (index, step) in steps.iter().enumerate() {
                for name in step.needs {
                    let needed = steps[..index].iter().find(|other| other.name == *name);
                    let needed = needed.expect("a needed step is listed earlier");
                    let phase = |step| Job { step, is_setup: false }.phase();
                    assert!(phase(needed) <= phase(step), "{}", step.name);
                }
            }
        }
    }

    #[test]
    fn jobs_overlap_only_within_a_phase_and_on_different_resources() {
        let [clippy, binary, setup, browser] = jobs(&["clippy", "browser"])[..] else {
            panic!("expected four jobs")
        };
        assert_eq!(next_job(&[binary, setup, browser], &[clippy], 3), Some(1));
        assert_eq!(next_job(&[binary, setup, browser], &[clippy], 1), None);
        assert_eq!(next_job(&[browser], &[clippy], 3), None);
        assert_eq!(next_job(&[browser], &[], 3), Some(0));
    }

    #[test]
    fn solo_steps_run_one_at_a_time() {
        let [.., workers, twins] = jobs(&["workers", "twins"])[..] else {
            panic!("expected two jobs")
        };
        assert_eq!(next_job(&[workers, twins], &[], 3), Some(0));
        assert_eq!(next_job(&[twins], &[workers], 3), None);
    }

    #[test]
    fn only_a_background_build_runs_beside_a_solo_step() {
        let selected = jobs(&["workers", "twins", "lakehouse-binary", "newcomer"]);
        let [.., build, workers, twins, newcomer] = selected[..] else {
            panic!("expected four jobs")
        };
        assert!(build.step.is_background);
        assert_eq!(next_job(&[workers, twins, newcomer], &[build], 3), Some(0));
        assert_eq!(next_job(&[twins, build, newcomer], &[workers], 3), Some(1));
        assert_eq!(next_job(&[twins, newcomer], &[build, workers], 3), None);
        assert_eq!(next_job(&[newcomer], &[build], 3), None);
    }

    #[test]
    fn an_opt_in_step_runs_only_when_it_is_named() {
        assert!(!labels(&[]).contains(&"fuzz".to_owned()));
        assert_eq!(labels(&["fuzz"]), ["fuzz"]);
    }

    #[test]
    fn nothing_is_built_for_a_step_that_is_skipped() {
        let names = ["system".to_owned(), "newcomer".to_owned()];
        let steps = VERIFY.select(&names).expect("the steps exist");
        let missing = Missing::find(&steps, |required| required.name != "script");
        let kept = without_unused_builds(steps, &names, &missing);
        let kept: Vec<&str> = kept.iter().map(|step| step.name).collect();
        assert_eq!(kept, ["binary", "system", "newcomer"]);
    }

    fn options(keep_going: bool) -> Options {
        Options { steps: Vec::new(), list: false, keep_going, jobs: None, seed: None }
    }

    #[test]
    fn a_failure_skips_its_dependants_or_all_later_steps() {
        let [_binary, fuzz, newcomer] = jobs(&["fuzz", "newcomer"])[..] else {
            panic!("expected three jobs")
        };
        let missing = Missing::default();
        let mut report = Report::default();
        report.add("binary", "binary".into(), Outcome::Failed(String::new()), Duration::ZERO);
        assert!(skip_reason(newcomer, &report, &options(true), &missing).is_some());
        assert_eq!(skip_reason(fuzz, &report, &options(true), &missing), None);
        assert!(skip_reason(fuzz, &report, &options(false), &missing).is_some());
    }

    #[test]
    fn a_missing_tool_or_a_failed_setup_skips_only_its_own_step() {
        let [.., browser, newcomer] = jobs(&["browser", "newcomer"])[..] else {
            panic!("expected two jobs")
        };
        let mut report = Report::default();
        let missing = Missing::find(&[browser.step], |required| required.name != "Chromium");
        assert!(skip_reason(browser, &report, &options(false), &missing).is_some());
        assert_eq!(skip_reason(newcomer, &report, &options(false), &missing), None);

        let missing = Missing::default();
        let failure = Outcome::Failed(String::new());
        report.add("browser", "browser-setup".into(), failure, Duration::ZERO);
        assert!(skip_reason(browser, &report, &options(false), &missing).is_some());
        assert_eq!(skip_reason(newcomer, &report, &options(false), &missing), None);
    }
}
