//! `danube bench`: throughput and latency benchmarks over either client protocol.
//!
//! Publishes are pipelined, using the SDK for the native protocol and the generated gRPC client for
//! the compatible API. Connecting, warm-up and pre-filling are not timed. A rejected request fails
//! the run, and created topics are deleted afterwards.

mod cleanup;
mod consume;
mod consumer;
mod drive;
mod e2e;
mod echo;
mod fanout;
mod load;
mod log;
mod process;
mod producer;
mod publish;
mod queue;
mod report;
mod request;
mod schema;
mod source;
mod stream_echo;
mod subscriber;
mod suite;
mod topics;
mod unary_producer;

use danube_commands::failure::Failure;
use danube_commands::signals::Signals;
use load::Subject;

/// Run benchmarks
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(subcommand)]
    workload: Workload,
}

#[derive(Debug, clap::Subcommand)]
enum Workload {
    /// Measure publish throughput and acknowledgement latency
    Publish(publish::Arguments),
    /// Fill a subscription, then measure how fast it is received and acknowledged
    Consume(consume::Arguments),
    /// Publish and consume at the same time, and measure end-to-end latency
    E2e(e2e::Arguments),
    /// Publish to many subscriptions, and measure deliveries
    Fanout(fanout::Arguments),
    /// Measure a work queue in which each message goes to one of several workers
    Queue(queue::Arguments),
    /// Measure request-reply latency through a worker
    Request(request::Arguments),
    /// Run all workloads and print a table of them
    Suite(suite::Arguments),
    /// Measure a bare gRPC echo with the same messages, for comparison
    Echo(echo::Arguments),
    /// Measure the log engine without a network, against the disk's own limits
    Log(log::Arguments),
    /// Child process that serves `bench echo`
    #[command(hide = true)]
    EchoServer,
    /// Child process of `bench log` that opens a log of idle topics
    #[command(hide = true)]
    LogIdle(log::IdleArguments),
}

/// Runs one workload, prints its report, and deletes the topics that it created.
pub async fn run(arguments: Arguments) -> Result<(), Failure> {
    let Some(subject) = arguments.workload.subject().cloned() else {
        return measure(arguments.workload).await;
    };
    let mut signals = Signals::listen()?;
    let measured = tokio::select! {
        measured = measure(arguments.workload) => measured,
        signal = signals.next() => Err(Failure::refused(format!("stopped by {signal}"))),
    };
    subject.created.remove(&subject.admin_client()?).await;
    measured
}

impl Workload {
    /// Returns the broker flags, or `None` if the workload needs no broker.
    fn subject(&self) -> Option<&Subject> {
        match self {
            Workload::Publish(arguments) => Some(&arguments.subject),
            Workload::Consume(arguments) => Some(&arguments.subject),
            Workload::E2e(arguments) => Some(&arguments.subject),
            Workload::Fanout(arguments) => Some(&arguments.subject),
            Workload::Queue(arguments) => Some(&arguments.subject),
            Workload::Request(arguments) => Some(&arguments.subject),
            Workload::Suite(arguments) => Some(&arguments.subject),
            Workload::Echo(_) | Workload::Log(_) | Workload::EchoServer | Workload::LogIdle(_) => {
                None
            }
        }
    }
}

async fn measure(workload: Workload) -> Result<(), Failure> {
    match workload {
        Workload::Publish(arguments) => publish::run(arguments).await,
        Workload::Consume(arguments) => consume::run(arguments).await,
        Workload::E2e(arguments) => e2e::run(arguments).await,
        Workload::Fanout(arguments) => fanout::run(arguments).await,
        Workload::Queue(arguments) => queue::run(arguments).await,
        Workload::Request(arguments) => request::run(arguments).await,
        Workload::Suite(arguments) => suite::run(arguments).await,
        Workload::Echo(arguments) => echo::run(arguments).await,
        Workload::Log(arguments) => log::run(arguments).await,
        Workload::EchoServer => echo::serve().await,
        Workload::LogIdle(arguments) => log::idle(&arguments),
    }
}
