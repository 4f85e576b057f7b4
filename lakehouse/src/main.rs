//! `danube-lakehouse`: exports topics to Apache Iceberg tables, each message exactly once.
//!
//! One task per table (`export`) reads from the `broker`, turns messages into `rows`, and commits
//! them with their offsets (`table`). `docs/design/lakehouse.md` gives the reasons.

mod broker;
mod catalog;
mod config;
mod error;
mod export;
mod metrics;
mod rows;
mod storage;
mod table;

use clap::Parser;
use config::Config;
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
#[cfg(test)]
use test_limit as _;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use tracing_subscriber::EnvFilter;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How long the last commits may take after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
const BAD_CONFIGURATION: u8 = 2;

/// Exports Danube topics to Apache Iceberg tables, each message exactly once.
#[derive(Parser)]
#[command(
    version,
    after_help = "Exit codes: 0 on success, 1 if an export failed, 2 for a bad configuration."
)]
struct Arguments {
    /// The YAML configuration file.
    #[arg(long, value_name = "FILE", env = "DANUBE_LAKEHOUSE_CONFIG")]
    #[arg(default_value = "danube-iceberg-config.yaml")]
    config: PathBuf,
    /// Export the messages that exist now, commit and exit.
    #[arg(long)]
    once: bool,
    /// Validate the configuration file and exit, without connecting.
    #[arg(long, conflicts_with = "once")]
    check: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let filter = EnvFilter::try_from_env("DANUBE_LAKEHOUSE_LOG")
        .unwrap_or_else(|_| EnvFilter::new("warn,danube_lakehouse=info"));
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(io::stderr)
        .with_ansi(io::stderr().is_terminal())
        .log_internal_errors(false)
        .init();
    // Fails only if a provider is installed already.
    #[expect(deprecated, reason = "the same provider as the broker; aws-lc-rs needs a C build")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    start(&arguments).unwrap_or_else(|why| {
        eprintln!("error: {}: {}", arguments.config.display(), error::printable(&why, &[]));
        ExitCode::from(BAD_CONFIGURATION)
    })
}

/// Fails if the configuration is bad.
fn start(arguments: &Arguments) -> Result<ExitCode, String> {
    let config = Config::read(&arguments.config)?;
    if !config.ignored.is_empty() {
        tracing::warn!("these keys have no effect: {}", config.ignored.join(", "));
    }
    if arguments.check {
        for table in &config.tables {
            println!("{} <- {}", table.ident, table.topics.join(", "));
        }
        return Ok(ExitCode::SUCCESS);
    }
    let broker = broker::Broker::new(&config.broker)?;
    let outcome = tokio::runtime::Runtime::new().and_then(|runtime| {
        let outcome = runtime.block_on(run(config, broker, arguments.once));
        runtime.shutdown_background();
        outcome
    });
    Ok(outcome.map_or_else(
        |error| {
            tracing::error!("{error}");
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    ))
}

async fn run(config: Config, broker: broker::Broker, once: bool) -> io::Result<()> {
    let stop = stop_requests()?;
    let metrics = Arc::new(metrics::Metrics::new());
    if let Some(address) = config.metrics_addr {
        Arc::clone(&metrics).serve(address).await?;
    }
    let overdue = async {
        stop.cancelled().await;
        tokio::time::sleep(STOP_TIMEOUT).await;
    };
    tokio::select! {
        failed = export::run(config, broker, &metrics, once, &stop) => if failed.is_empty() {
            Ok(())
        } else {
            Err(io::Error::other(format!("not fully exported: {}", failed.join(", "))))
        },
        () = overdue => Err(io::Error::other(
            "stopping before the last commit has finished; the next start continues the export",
        )),
    }
}

/// Returns a token that SIGTERM, SIGINT or the end of a supervising broker cancels.
fn stop_requests() -> io::Result<CancellationToken> {
    let stop = CancellationToken::new();
    for kind in [SignalKind::terminate(), SignalKind::interrupt()] {
        let mut signal = signal(kind)?;
        let stop = stop.clone();
        tokio::spawn(async move {
            signal.recv().await;
            stop.cancel();
        });
    }
    if std::env::var_os("DANUBE_LAKEHOUSE_STOP_ON_EOF").is_some_and(|value| value == "1") {
        let stop = stop.clone();
        std::thread::spawn(move || {
            // A read error also means that the parent is gone.
            let _ = io::copy(&mut io::stdin(), &mut io::sink());
            stop.cancel();
        });
    }
    Ok(stop)
}
