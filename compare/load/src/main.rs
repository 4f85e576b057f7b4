//! Runs one workload on a server that is already running, and prints its figures as JSON.
//!
//! `cargo xtask compare` starts the servers and this program. The workloads see only the traits in
//! [`systems`], so every broker runs the same loops.

mod consumers;
mod message;
mod producers;
mod systems;
mod workloads;

use anyhow::Result;
use clap::{Parser, ValueEnum};
use systems::{Target, danube::Danube, nats::Nats, redis::Redis};
use workloads::{Shape, Workload};

#[derive(Clone, Copy, ValueEnum)]
enum System {
    Danube,
    Redis,
    Nats,
}

#[derive(Parser)]
struct Arguments {
    system: System,
    workload: Workload,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    shape: Shape,
}

#[tokio::main]
async fn main() -> Result<()> {
    let Arguments { system, workload, target, shape } = Arguments::parse();
    let figures = match system {
        System::Danube => workloads::run::<Danube>(workload, &target, &shape).await?,
        System::Redis => workloads::run::<Redis>(workload, &target, &shape).await?,
        System::Nats => workloads::run::<Nats>(workload, &target, &shape).await?,
    };
    println!("{figures}");
    Ok(())
}
