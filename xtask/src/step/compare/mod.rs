//! `cargo xtask compare`: installs other systems, builds Danube, and runs the comparisons in
//! `compare/`, which save their results and print the tables. See `compare/README.md`.

pub mod check;
mod peers;

use super::dist::programs::cargo_build;
use super::lakehouse;
use crate::workspace::Workspace;
use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use std::path::{Path, PathBuf};
use xshell::cmd;

const LOAD_MANIFEST: &str = "compare/load/Cargo.toml";

/// A group of comparisons. `compare/run.py` knows it by the same name.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Group {
    /// One broker against Redis and NATS, over one queue and 1,000.
    Standalone,
    /// The same with an fsync before each publish is confirmed, as on task queues.
    Synced,
    /// Three brokers against NATS with three replicas, both with fsync.
    Replicated,
    /// The fsyncs in series that a publish, a lease, an ack and a whole task wait for.
    Fsyncs,
    /// The disk space of three brokers, against NATS.
    Disk,
    /// Python tasks against Celery.
    Python,
    /// TypeScript tasks against BullMQ.
    Typescript,
    /// Events in Python and TypeScript against NATS and Redis.
    Events,
    /// Durable steps and live output against DBOS, Restate, Temporal and others.
    Steps,
    /// The outbox against Procrastinate.
    Outbox,
    /// The HTTP API, and the SQS API against Redis.
    Http,
    /// The edge against Mosquitto and NATS.
    Edge,
    /// The Iceberg exporter against PyIceberg.
    Lakehouse,
    /// Moves, failovers and restarts with a large backlog, many queues and many waiting tasks.
    Scale,
}

impl Group {
    fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    fn uses_load_generator(self) -> bool {
        matches!(self, Group::Standalone | Group::Synced | Group::Replicated | Group::Disk)
    }
}

#[derive(clap::Args)]
pub struct Options {
    /// The groups to run.
    #[arg(default_values = [
        "standalone", "synced", "replicated", "fsyncs", "disk", "python", "typescript", "events",
    ])]
    groups: Vec<Group>,
    /// How often each system gets a turn at each workload.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Measure this `danube` binary, instead of building one.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Measure this `danube-lakehouse` binary, instead of building one.
    #[arg(long, value_name = "FILE")]
    exporter_binary: Option<PathBuf>,
    /// Save the results here, and report them with those of other groups that are already there.
    /// The default is a new directory in `target/compare/results`.
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
    /// Only show that the comparisons work, with tiny workloads and debug builds.
    #[arg(long)]
    quick: bool,
}

pub fn run(workspace: &Workspace, options: &Options) -> Result<()> {
    // Everything is built and installed first, so that nothing else runs during a measurement.
    let programs = programs(workspace, options)?;
    let mut environments = Vec::new();
    for &group in &options.groups {
        let environment = peers::install(workspace, group)
            .with_context(|| format!("failed to install the peers of `{}`", group.name()))?;
        environments.push((group.name(), environment));
    }
    let output = create_output_dir(workspace, options)?;
    let rounds = options.rounds.to_string();
    let quick = options.quick.then_some("--quick");
    let mut failed = Vec::new();
    for (name, peers::Environment { shell, python }) in &environments {
        let measure =
            cmd!(shell, "{python} -u compare/run.py {name} {output} --rounds {rounds} {quick...}");
        if measure.envs(programs.clone()).run().is_err() {
            failed.push(name.as_str());
        }
    }
    if let Some((_, peers::Environment { shell, python })) = environments.first() {
        cmd!(shell, "{python} compare/report.py {output}").run()?;
    }
    eprintln!("the results, the tables and the chart are in {}", output.display());
    ensure!(failed.is_empty(), "these groups failed, see above: {}", failed.join(", "));
    Ok(())
}

/// Finds or builds the programs that the groups of comparisons need, and returns the environment
/// variables that name them.
fn programs(workspace: &Workspace, options: &Options) -> Result<Vec<(&'static str, PathBuf)>> {
    let build = |manifest: &str, name: &str| -> Result<PathBuf> {
        let (profile, dir) = if options.quick { ("dev", "debug") } else { ("release", "release") };
        cargo_build(workspace, &["--profile", profile, "--manifest-path", manifest])?;
        Ok(workspace.target.join(dir).join(name))
    };
    let given_broker = options.binary.as_deref().map(existing).transpose()?;
    let given_exporter = options.exporter_binary.as_deref().map(existing).transpose()?;
    let broker = given_broker.map_or_else(|| build("Cargo.toml", "danube"), Ok)?;
    let mut programs = vec![("DANUBE_BIN", broker)];
    if options.groups.iter().any(|group| group.uses_load_generator()) {
        programs.push(("COMPARE_LOAD_BIN", build(LOAD_MANIFEST, "compare-load")?));
    }
    if options.groups.contains(&Group::Lakehouse) {
        let exporter =
            given_exporter.map_or_else(|| build("lakehouse/Cargo.toml", lakehouse::PROGRAM), Ok)?;
        programs.push(("DANUBE_LAKEHOUSE_BIN", exporter));
    }
    Ok(programs)
}

fn existing(path: &Path) -> Result<PathBuf> {
    path.canonicalize().with_context(|| format!("cannot find {}", path.display()))
}

fn create_output_dir(workspace: &Workspace, options: &Options) -> Result<PathBuf> {
    let shell = workspace.shell()?;
    let dir = match &options.output {
        Some(dir) => std::path::absolute(dir)?,
        None => {
            let time = cmd!(shell, "date --utc +%Y-%m-%dT%H-%M-%S").read()?;
            workspace.target.join("compare/results").join(time)
        }
    };
    Ok(shell.create_dir(dir)?)
}
