//! Runs a program pinned to one processor, so that its threads are scheduled repeatably.
//!
//! How much work the broker batches depends on when its threads switch. On one processor under the
//! batch scheduling policy, a woken thread does not preempt the running one.

use anyhow::{Context, Result, ensure};
use std::path::Path;
use std::process::{Command, Stdio};

/// Returns a command to which the caller adds the program and its arguments.
pub fn command() -> Result<Command> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let processor = first_processor(&status).context("cannot tell which processors are usable")?;
    let mut command = Command::new("taskset");
    command.args(["--cpu-list", processor, "chrt", "--batch", "0"]);
    Ok(command)
}

/// Runs one scenario of the benchmark and returns what it printed.
pub fn output(binary: &Path, scenario: &str) -> Result<String> {
    let output = command()?.arg(binary).arg(scenario).stderr(Stdio::inherit()).output()?;
    ensure!(output.status.success(), "{scenario} ended with {}", output.status);
    Ok(String::from_utf8(output.stdout)?)
}

fn first_processor(status: &str) -> Option<&str> {
    let list = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:"))?;
    list.trim().split(['-', ',']).next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_allowed_processor_is_used() {
        for list in ["12", "12-15", "12,14-15"] {
            let status = format!("Cpus_allowed:\tf000\nCpus_allowed_list:\t{list}\n");
            assert_eq!(first_processor(&status), Some("12"));
        }
    }
}
