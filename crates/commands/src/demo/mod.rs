//! `danube demo`: a narrated task queue with unreliable workers, on a temporary in-process broker.
//!
//! It uses only the public APIs, and exits with 0 only if every step went as narrated.

mod narrator;
mod story;
mod temporary;
mod worker;

use crate::failure::Failure;
use crate::signals::Signals;
use narrator::Narrator;
use temporary::TemporaryBroker;

/// Demonstrate redelivery, dead letters and replay on a temporary broker
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Skip the reading pauses; implied when stdout is not a terminal
    #[arg(long)]
    fast: bool,
}

/// Runs the demo. Fails if the broker cannot start or a step has an unexpected result.
pub(crate) async fn run(arguments: Arguments) -> Result<(), Failure> {
    let mut signals = Signals::listen()?;
    let broker = TemporaryBroker::start().await?;
    let narrator = Narrator::new(arguments.fast, &broker);
    let played = tokio::select! {
        played = story::play(&narrator, &broker) => played,
        name = signals.next() => Err(Failure::refused(format!("the demo was stopped by {name}"))),
    };
    let stopped = broker.stop().await;
    played.and(stopped)
}
