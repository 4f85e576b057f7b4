//! `cargo xtask bench`: counts the instructions, allocations and heap of the broker's main paths,
//! and compares them with a recorded baseline. Unlike times, counts hardly depend on other load.

mod baseline;
mod callgrind;
mod comparison;
mod pinned;

use crate::workspace::{Workspace, cargo_run_variables};
use anyhow::{Context, Result, ensure};
use baseline::{Baseline, Measurements};
use cargo_metadata::Message;
use std::path::{Path, PathBuf};
use xshell::{Shell, cmd};

const BASELINE: &str = "crates/broker/benches/baseline.txt";
/// The scenarios of `crates/broker/benches/path.rs` that are counted per message.
const PATHS: &[&str] = &[
    "publish/1x1024",
    "deliver/100x1024/1",
    "fan-out/100x1024/10",
    "topics/1",
    "topics/1000",
    "queues/1",
    "queues/1000",
];
const HEAP: &str = "heap/without-cache";

#[derive(clap::Args)]
pub struct Options {
    /// Write the measurements to the baseline file, instead of comparing them with it.
    #[arg(long)]
    record: bool,
    /// Run this build of the broker's `path` benchmark, instead of building one. It needs symbols.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

pub fn run(workspace: &Workspace, options: &Options) -> Result<()> {
    let shell = workspace.shell()?;
    callgrind::check_tools()?;
    let architecture = std::env::consts::ARCH.to_owned();
    let compiler = cmd!(shell, "rustc --version").read()?;
    let recorded = (!options.record).then(|| read_baseline(&shell, &architecture)).transpose()?;
    let binary = match &options.binary {
        Some(path) => {
            path.canonicalize().with_context(|| format!("cannot find {}", path.display()))?
        }
        None => build(&shell, workspace)?,
    };
    let measurements = measure(&shell, &binary, &workspace.target.join("bench/profiles"))?;
    let Some(recorded) = recorded else {
        let text = Baseline { architecture, compiler, measurements }.to_string();
        print!("{text}");
        return Ok(shell.write_file(BASELINE, text)?);
    };
    let rows = comparison::compare(&recorded.measurements, &measurements);
    print!("{}", comparison::table(&rows));
    if recorded.compiler != compiler {
        eprintln!("warning: the baseline is from {}, not {compiler}", recorded.compiler);
    }
    comparison::check(&rows)
}

fn read_baseline(shell: &Shell, architecture: &str) -> Result<Baseline> {
    let read = || {
        let baseline = Baseline::parse(&shell.read_file(BASELINE)?)?;
        ensure!(baseline.architecture == architecture, "it is for {}", baseline.architecture);
        Ok(baseline)
    };
    read().with_context(|| format!("cannot use {BASELINE} (`--record` writes a new one)"))
}

/// Builds the benchmark without link-time optimisation, which is slow and lets a change in one
/// crate alter the code of others. A separate directory keeps the normal release build valid.
fn build(shell: &Shell, workspace: &Workspace) -> Result<PathBuf> {
    // Naming the binary's package too gives the dependencies the features that they ship with.
    let mut build =
        cmd!(shell, "cargo build --locked --release -p danube -p danube-broker --bench path")
            // Otherwise rustix asks the kernel for the vDSO, which valgrind 3.19 has unmapped.
            .arg("--features=rustix/use-libc-auxv")
            .arg("--message-format=json-render-diagnostics")
            .env("CARGO_PROFILE_RELEASE_LTO", "off")
            .env("CARGO_TARGET_DIR", workspace.target.join("bench"));
    for name in cargo_run_variables() {
        build = build.env_remove(name);
    }
    let messages = build.read()?;
    Message::parse_stream(messages.as_bytes())
        .find_map(|message| match message {
            Ok(Message::CompilerArtifact(built)) if built.target.is_bench() => built.executable,
            _ => None,
        })
        .map(PathBuf::from)
        .context("cargo built no benchmark")
}

fn measure(shell: &Shell, binary: &Path, profiles: &Path) -> Result<Measurements> {
    shell.remove_path(profiles)?;
    let mut measurements = Measurements::new();
    let mut add = |scenario: &str, unit: &str, value: f64| {
        measurements.insert((scenario.to_owned(), unit.to_owned()), value);
    };
    for scenario in PATHS {
        eprintln!("counting {scenario}");
        let dir = shell.create_dir(profiles.join(scenario))?;
        let output = pinned::output(binary, scenario)?;
        let counts = callgrind::run(binary, scenario, &dir)
            .with_context(|| format!("failed to count {scenario}"))?;
        let messages = reported_value(&output, "messages/round")?;
        add(scenario, "instructions/message", (counts.all as f64 / messages).round());
        add(scenario, "writer-instructions/message", (counts.writer as f64 / messages).round());
        add(scenario, "allocations/message", reported_value(&output, "allocations/message")?);
    }
    eprintln!("counting {HEAP}");
    add(HEAP, "bytes/queue", reported_value(&pinned::output(binary, HEAP)?, "bytes/queue")?);
    Ok(measurements)
}

/// Returns the measurement that the benchmark printed as `unit=value`.
fn reported_value(output: &str, unit: &str) -> Result<f64> {
    let value =
        output.split_whitespace().find_map(|word| word.strip_prefix(unit)?.strip_prefix('='));
    baseline::number(value.with_context(|| format!("the benchmark printed no {unit}"))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_measurement_is_found_by_its_whole_unit() {
        let output = "queues/1   ns/message=NaN  allocations/message=1.250   messages/round=8000";
        assert_eq!(reported_value(output, "allocations/message").unwrap(), 1.25);
        assert_eq!(reported_value(output, "messages/round").unwrap(), 8000.0);
        assert!(reported_value(output, "messages").is_err());
        assert!(reported_value(output, "ns/message").is_err());
    }

    #[test]
    fn a_baseline_of_another_architecture_is_refused() {
        let shell = Shell::new().unwrap();
        let dir = tempfile::tempdir().unwrap();
        shell.change_dir(dir.path());
        shell.write_file(BASELINE, "architecture: x86_64\ncompiler: rustc\n").unwrap();
        assert!(read_baseline(&shell, "x86_64").is_ok());
        let error = read_baseline(&shell, "aarch64").unwrap_err();
        assert_eq!(error.root_cause().to_string(), "it is for x86_64");
    }
}
