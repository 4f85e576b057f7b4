//! Records the outcome and duration of each step and formats the final summary.

use anyhow::{Result, bail};
use std::time::Duration;

/// The length at which a line is cut when it is repeated from a step's log.
const LINE_CHARS_MAX: usize = 300;

#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    Passed,
    /// The step failed with this error message.
    Failed(String),
    /// The step did not run, or ran only in part, for this reason.
    Skipped(String),
}

#[derive(Debug)]
struct Row {
    step: &'static str,
    /// The step's name, with a suffix if the row is for the step's setup.
    label: String,
    outcome: Outcome,
    elapsed: Duration,
}

/// The outcomes of one run of `verify` or `soak`, in order of completion.
#[derive(Debug, Default)]
pub struct Report {
    rows: Vec<Row>,
}

impl Report {
    /// Prints an outcome and records it for the summary.
    pub fn add(&mut self, step: &'static str, label: String, outcome: Outcome, elapsed: Duration) {
        match &outcome {
            Outcome::Passed => eprintln!("== {label}: ok, {}", seconds(elapsed)),
            Outcome::Failed(error) => {
                eprintln!("== {label}: FAILED after {}: {error}", seconds(elapsed));
            }
            Outcome::Skipped(reason) => eprintln!("== {label}: skipped: {reason}"),
        }
        self.rows.push(Row { step, label, outcome, elapsed });
    }

    pub fn has_failure(&self) -> bool {
        self.rows.iter().any(|row| matches!(row.outcome, Outcome::Failed(_)))
    }

    /// Like [`has_failure`](Self::has_failure), without the setups.
    pub fn has_failed_step(&self) -> bool {
        let mut steps = self.rows.iter().filter(|row| row.label == row.step);
        steps.any(|row| matches!(row.outcome, Outcome::Failed(_)))
    }

    /// Returns the last line of a run of `suite`. Fails if a step has failed, or was skipped in CI.
    pub fn verdict(&self, suite: &str, is_ci: bool) -> Result<String> {
        if self.has_failure() {
            bail!("{suite} failed");
        }
        let skipped = self.rows.iter().filter(|row| matches!(row.outcome, Outcome::Skipped(_)));
        let skipped = skipped.map(|row| row.step).collect::<Vec<_>>().join(", ");
        if skipped.is_empty() {
            return Ok(format!("{suite} passed"));
        }
        if is_ci {
            bail!("{suite} failed, because CI must run every step; skipped: {skipped}");
        }
        Ok(format!("no step failed, but {suite} is incomplete; skipped: {skipped}"))
    }

    /// Checks whether the named step or its setup failed or was skipped.
    pub fn did_not_pass(&self, step: &str) -> bool {
        self.rows.iter().any(|row| row.step == step && row.outcome != Outcome::Passed)
    }

    /// Formats one line per step, followed by each error and how to repeat the failed step.
    /// `command` is the command line to which a step's name is appended.
    pub fn summary(&self, command: &str, total: Duration) -> String {
        let mut text = format!("\n== summary: {} in total\n", seconds(total));
        for Row { label, outcome, elapsed, .. } in &self.rows {
            let (status, detail) = match outcome {
                Outcome::Passed => ("ok", seconds(*elapsed)),
                Outcome::Failed(_) => ("FAILED", seconds(*elapsed)),
                Outcome::Skipped(reason) => ("skipped", reason.clone()),
            };
            text.push_str(&format!("   {status:<8} {label:<22} {detail}\n"));
        }
        for Row { step, label, outcome, .. } in &self.rows {
            if let Outcome::Failed(error) = outcome {
                text.push_str(&format!("\n{label}: {error}\nrepeat it with: {command} {step}\n"));
            }
        }
        text
    }
}

/// Returns the first panic and assertion messages in a step's log, each line after a line break.
/// The summary repeats them, because CI systems often show only the end of the output.
pub fn failure_messages(log: &str) -> String {
    const FAILURES_MAX: usize = 4;
    const LINES_EACH: usize = 4;
    let lines: Vec<&str> = log.lines().collect();
    let is_start = |line: &str| {
        let is_python_error =
            line.starts_with("AssertionError") || line.starts_with("TimeoutError");
        is_python_error || line.contains(" panicked at ") || line.contains("hanging tests: ")
    };
    let is_message = |line: &&str| !line.is_empty() && !line.contains("backtrace");
    let mut text = String::new();
    for start in (0..lines.len()).filter(|at| is_start(lines[*at])).take(FAILURES_MAX) {
        for line in lines[start..].iter().copied().take(LINES_EACH).take_while(is_message) {
            text.push_str(&indented(line));
        }
    }
    text
}

/// Returns the end of a step's log, each line after a line break.
pub fn last_lines(log: &str) -> String {
    const LINES: usize = 8;
    let lines: Vec<&str> = log.lines().filter(|line| !line.is_empty()).collect();
    lines[lines.len().saturating_sub(LINES)..].iter().copied().map(indented).collect()
}

fn indented(line: &str) -> String {
    "\n   ".chars().chain(line.chars().take(LINE_CHARS_MAX)).collect()
}

fn seconds(elapsed: Duration) -> String {
    format!("{:.1} s", elapsed.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_messages_are_taken_from_rust_and_python_logs() {
        let log = "test a ... ok\nthread 'b' panicked at b.rs:1:\ntimed out\nstack backtrace:\n\
                   AssertionError: 1 != 2\n\nRan 2 tests\n";
        let expected =
            "\n   thread 'b' panicked at b.rs:1:\n   timed out\n   AssertionError: 1 != 2";
        assert_eq!(failure_messages(log), expected);
        assert_eq!(failure_messages("test a ... ok\n"), "");
    }

    #[test]
    fn the_end_of_a_log_has_its_last_lines_even_if_one_is_unfinished() {
        let log = format!("{}\ntest b ... ", "test a ... ok\n".repeat(20));
        assert_eq!(last_lines(&log), format!("{}\n   test b ... ", "\n   test a ... ok".repeat(7)));
        assert_eq!(last_lines(""), "");
    }

    #[test]
    fn a_skipped_step_is_named_and_fails_the_run_only_in_ci() {
        let mut report = Report::default();
        report.add("fmt", "fmt".into(), Outcome::Passed, Duration::ZERO);
        assert_eq!(report.verdict("verify", true).unwrap(), "verify passed");
        report.add("edge", "edge".into(), Outcome::Skipped(String::new()), Duration::ZERO);
        assert!(report.verdict("verify", false).unwrap().ends_with("skipped: edge"));
        assert!(report.verdict("verify", true).unwrap_err().to_string().ends_with("skipped: edge"));
        report.add("sqs", "sqs-setup".into(), Outcome::Failed(String::new()), Duration::ZERO);
        assert!(report.verdict("verify", false).is_err());
    }

    #[test]
    fn the_summary_says_what_failed_and_how_to_repeat_it() {
        let mut report = Report::default();
        let elapsed = Duration::from_millis(1200);
        report.add("fmt", "fmt".into(), Outcome::Passed, elapsed);
        assert!(!report.has_failure());
        report.add("clippy", "clippy".into(), Outcome::Failed("exit code 1".into()), elapsed);
        report.add("test", "test".into(), Outcome::Skipped("no binary".into()), elapsed);
        assert!(report.has_failure());
        let text = report.summary("cargo xtask verify", elapsed);
        assert!(text.contains("ok       fmt"), "{text}");
        assert!(text.contains("skipped  test") && text.contains("no binary"), "{text}");
        assert!(text.contains("clippy: exit code 1"), "{text}");
        assert!(text.ends_with("repeat it with: cargo xtask verify clippy\n"), "{text}");
    }
}
