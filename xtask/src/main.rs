//! Development tasks: `cargo xtask verify`, `soak`, `bench`, `compare`, `fix`, `dist` and `wheel`.
//! See `docs/testing.md`.
//!
//! This crate depends on no other crate of the workspace, so it builds even when they do not.

mod bench;
mod checks;
mod fix;
mod node;
mod ports;
mod report;
mod runner;
mod step;
mod terminal;
mod tour;
mod workspace;

use anyhow::Result;
use clap::{Parser, Subcommand};
use std::process::ExitCode;
#[cfg(test)]
use test_limit as _;
use workspace::Workspace;

/// Development tasks for Danube.
#[derive(Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask")]
struct Arguments {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Run the checks and tests that CI adds to `cargo test --workspace`. Changes nothing in the
    /// checkout.
    Verify {
        #[command(flatten)]
        options: runner::Options,
        /// Run only the steps' tests whose names contain this text. Fails if there are none.
        #[arg(long, value_name = "TEXT", requires = "steps")]
        test: Option<String>,
    },
    /// Run the long randomised tests and the fuzzers with a new seed.
    Soak(runner::Options),
    /// Count the broker's instructions, allocations and heap, and compare them with the baseline.
    Bench(bench::Options),
    /// Install other brokers and task libraries, and measure Danube against them by turns.
    Compare(step::compare::Options),
    /// Update package versions, apply clippy's safe suggestions, format and update test snapshots.
    Fix,
    /// Build the files that a release publishes in `target/packages`.
    Dist(step::dist::Options),
    /// Build the Python wheels of the client and the broker in `target/wheels`.
    Wheel(step::dist::wheel::Options),
    /// Run one job of `verify` or `soak` in a child process.
    #[command(hide = true)]
    Job(runner::JobOptions),
}

fn run(task: Task) -> Result<()> {
    match task {
        Task::Verify { options, test } => {
            runner::run(&Workspace::find()?, &step::VERIFY, &options, test)
        }
        Task::Soak(options) => runner::run(&Workspace::find()?, &step::SOAK, &options, None),
        Task::Bench(options) => bench::run(&Workspace::find()?, &options),
        Task::Compare(options) => step::compare::run(&Workspace::find()?, &options),
        Task::Fix => fix::run(&Workspace::find()?),
        Task::Dist(options) => step::dist::run(&Workspace::find()?, &options),
        Task::Wheel(options) => step::dist::wheel::run(&Workspace::find()?, &options),
        Task::Job(options) => runner::run_job(&[&step::VERIFY, &step::SOAK], &options),
    }
}

fn main() -> ExitCode {
    match run(Arguments::parse().task) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}
