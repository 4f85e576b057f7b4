//! Counts a scenario's instructions with valgrind's callgrind, which needs no hardware counters.
//!
//! The benchmark pauses before and after each round, and `vgdb` then resets or dumps the counters
//! of all threads. Set-up and the preparation of rounds are therefore not counted.

use super::pinned;
use anyhow::{Context, Result, ensure};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};

const ROUNDS: usize = 3;
/// Callgrind numbers threads but does not name them. The journal writer is the thread, other than
/// the serving one, that runs this module.
const WRITER_MODULE: &str = "danube_store::journal::writer";
const SERVING_THREAD: u64 = 1;

/// The instructions of one round, in user space, on the serving and journal writer threads. The
/// other threads run on timers, so their work grows with the time that valgrind takes.
#[derive(Debug, Default, PartialEq)]
pub struct Counts {
    pub all: u64,
    /// The instructions of the journal writer thread, which `all` includes.
    pub writer: u64,
}

impl Counts {
    /// Adds the profile of one thread.
    fn add(&mut self, profile: &str) -> Result<()> {
        let number = |key: &str| {
            let value =
                profile.lines().find_map(|line| line.strip_prefix(key)?.trim().parse::<u64>().ok());
            value.with_context(|| format!("the profile has no `{key}` line"))
        };
        let thread = number("thread:")?;
        let total = number("totals:")?;
        if thread == SERVING_THREAD {
            ensure!(profile.contains("danube_broker::"), "the benchmark has no symbols");
            self.all += total;
        } else if profile.contains(WRITER_MODULE) {
            self.all += total;
            self.writer += total;
        }
        Ok(())
    }
}

pub fn check_tools() -> Result<()> {
    for (tool, package) in [
        ("valgrind", "valgrind"),
        ("vgdb", "valgrind"),
        ("taskset", "util-linux"),
        ("chrt", "util-linux"),
    ] {
        let is_found = Command::new(tool).arg("--help").output().is_ok();
        ensure!(is_found, "{tool} is missing; install the Linux package `{package}`");
    }
    Ok(())
}

/// Counts a scenario's rounds, and leaves the profiles in `dir` as `callgrind.ROUND-THREAD`.
pub fn run(binary: &Path, scenario: &str, dir: &Path) -> Result<Counts> {
    let mut child = pinned::command()?
        .args(["valgrind", "--quiet", "--tool=callgrind", "--instr-atstart=no"])
        .args(["--separate-threads=yes", "--callgrind-out-file=callgrind"])
        .arg(binary)
        .args([scenario, "--pause", "--rounds", &ROUNDS.to_string()])
        // With more frames in flight, the size of a group commit depends on timing.
        .args(["--frames", "1"])
        .current_dir(dir)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let controlled = control_counters(&mut child);
    if controlled.is_err() {
        child.kill()?;
    }
    let exit = child.wait()?;
    controlled?;
    ensure!(exit.success(), "the benchmark ended with {exit}");
    read_lowest(dir)
}

/// Resets or dumps callgrind's counters at each pause of the benchmark, until it exits.
fn control_counters(child: &mut Child) -> Result<()> {
    let (mut input, lines) = child.stdin.take().zip(child.stdout.take()).context("no pipes")?;
    let mut is_counting = false;
    for line in BufReader::new(lines).lines() {
        let command = match line?.as_str() {
            "begin" if is_counting => "zero",
            "begin" => "instrumentation on",
            "end" => "dump",
            _ => continue,
        };
        is_counting = true;
        let pid = format!("--pid={}", child.id());
        let sent = Command::new("vgdb")
            .args([&pid, "--max-invoke-ms=10", "--cmd-time-out=60", command])
            .output()?;
        ensure!(sent.status.success(), "vgdb failed: {}", String::from_utf8_lossy(&sent.stderr));
        writeln!(input)?;
    }
    Ok(())
}

/// Returns the lowest counts of any round, because periodic tasks only add to them.
fn read_lowest(dir: &Path) -> Result<Counts> {
    let mut lowest = Counts { all: u64::MAX, writer: u64::MAX };
    for round in 1..=ROUNDS {
        let mut counts = Counts::default();
        for file in std::fs::read_dir(dir)? {
            let file = file?;
            if file.file_name().to_string_lossy().starts_with(&format!("callgrind.{round}-")) {
                counts.add(&std::fs::read_to_string(file.path())?)?;
            }
        }
        ensure!(counts.all > 0, "callgrind counted nothing in round {round}");
        lowest.all = lowest.all.min(counts.all);
        lowest.writer = lowest.writer.min(counts.writer);
    }
    Ok(lowest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn profile(thread: u64, function: &str, total: u64) -> String {
        format!("thread: {thread}\nevents: Ir\nfn=(1) {function}\n0 {total}\n\ntotals: {total}\n")
    }

    #[test]
    fn the_serving_and_writer_threads_of_the_cheapest_round_count() {
        let dir = tempfile::tempdir().unwrap();
        // A write on the serving thread is not the writer thread's work.
        let serving = format!("danube_broker::run\nfn=(2) {WRITER_MODULE}");
        for (round, scale) in (1..).zip([9, 3, 4]) {
            assert!(read_lowest(dir.path()).is_err(), "round {round} is missing");
            for (thread, function, total) in
                [(1, &*serving, 100), (2, "raft", 1), (3, WRITER_MODULE, 10)]
            {
                let path = dir.path().join(format!("callgrind.{round}-0{thread}"));
                std::fs::write(path, profile(thread, function, total * scale)).unwrap();
            }
        }
        assert_eq!(read_lowest(dir.path()).unwrap(), Counts { all: 330, writer: 30 });
    }

    #[test]
    fn a_truncated_profile_and_a_stripped_binary_are_refused() {
        let error = |profile: &str| Counts::default().add(profile).unwrap_err().to_string();
        assert_eq!(error("thread: 2\n"), "the profile has no `totals:` line");
        assert_eq!(error(&profile(1, "0x0000c0de", 5)), "the benchmark has no symbols");
    }
}
