//! `danube bench echo`: measures the cost of bare gRPC on this machine, with unary calls or a
//! stream.
//!
//! The echo server runs in a separate process, like a broker. It acknowledges the same messages but
//! stores nothing.

use super::drive::{STALL_TIMEOUT, drive};
use super::load::{Load, RunLength, RunLimit};
use super::process::UsageMeter;
use super::producer::BenchProducer;
use super::report::{Progress, Report};
use super::stream_echo;
use super::unary_producer::UnaryProducer;
use crate::produce::plural;
use danube_commands::channel::Target;
use danube_commands::child;
use danube_commands::failure::Failure;
use danube_commands::output;
use danube_commands::wire::Wire;
use danube_wire::proto::danube as proto;
use proto::producer_service_server::{ProducerService, ProducerServiceServer};
use std::io::Read;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use tokio::net::TcpListener;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};

/// Measure a bare gRPC echo with the same messages, for comparison
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    extent: RunLength,
    #[command(flatten)]
    load: Load,
    /// Use a bidirectional stream with one ack per batch (100 messages, or --batch) instead of one
    /// RPC per message
    #[arg(long)]
    stream: bool,
}

/// Runs the benchmark and prints the report.
pub async fn run(arguments: Arguments) -> Result<(), Failure> {
    let Arguments { extent, load, stream } = arguments;
    let wire = if stream { Wire::Native } else { Wire::Compatible };
    baseline(wire, extent, &load).await?.print(load.output)
}

/// Measures the bare gRPC baseline for the protocol `wire`.
pub async fn baseline(wire: Wire, extent: RunLength, load: &Load) -> Result<Report, Failure> {
    match wire {
        Wire::Native => stream_echo::measure(extent, load).await,
        Wire::Compatible => measure(extent, load).await,
    }
}

/// Starts the echo server, measures unary calls against it, and stops it.
async fn measure(extent: RunLength, load: &Load) -> Result<Report, Failure> {
    let server = ServerProcess::start()?;
    let mut producers = Vec::new();
    for index in 0..load.connections {
        let channel = Target::plain(&server.url).connect().await?;
        producers.push(Arc::new(BenchProducer::Compatible(Box::new(UnaryProducer::bare(
            channel, load, index,
        )))));
    }
    let progress = Progress::new("warming up");
    drive(&producers, load, RunLimit::of_count(load.warm_up), &progress).await?;
    progress.finish();

    let progress = Progress::new("echoing");
    let meter = UsageMeter::start(server.process())?;
    let measured = drive(&producers, load, RunLimit::starting_now(extent), &progress).await?;
    let usage = meter.and_then(UsageMeter::end);
    progress.finish();
    Ok(Report {
        setting: setting(load),
        size: load.size,
        messages: measured.latencies.count(),
        latencies: measured.latencies,
        latency_of: "request to response",
        elapsed: measured.elapsed,
        usage,
        ..Report::new("echo")
    })
}

/// Describes the load, for example `128 in flight on 1 connection`.
pub fn setting(load: &Load) -> String {
    format!("{} in flight on {}", load.in_flight, plural(load.connections.into(), "connection"))
}

/// The echo server's child process, killed on drop.
pub(super) struct ServerProcess {
    child: Child,
    pub(super) url: String,
}

impl ServerProcess {
    /// Returns the process id on Linux, where `/proc` reports its resource usage.
    pub(super) fn process(&self) -> Option<u32> {
        cfg!(target_os = "linux").then(|| self.child.id())
    }

    /// Spawns the echo server and waits until it prints its URL.
    pub(super) fn start() -> Result<ServerProcess, Failure> {
        let to_failure = |error: std::io::Error| {
            Failure::refused(format!("cannot start the echo server: {error}"))
        };
        let binary = std::env::current_exe().map_err(to_failure)?;
        let mut child = Command::new(binary)
            .args(["bench", "echo-server"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(to_failure)?;
        let stdout = child.stdout.take().expect("piped");
        let read = child::first_line(stdout, STALL_TIMEOUT);
        let url = read.as_deref().unwrap_or_default().trim_end().to_owned();
        // Construct the guard first, so that the child is killed on every error path.
        let server = ServerProcess { child, url };
        match read {
            Ok(_) if server.url.starts_with("http://") => Ok(server),
            Ok(_) => Err(Failure::refused("the echo server exited before it was ready")),
            Err(error) => Err(to_failure(error)),
        }
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        // Both fail only if the child has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Runs the echo server: prints its URL and serves until stdin closes, at the latest when the
/// parent exits.
pub async fn serve() -> Result<(), Failure> {
    let to_failure =
        |error: std::io::Error| Failure::refused(format!("the echo server cannot listen: {error}"));
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.map_err(to_failure)?;
    output::line(format!("http://{}", listener.local_addr().map_err(to_failure)?))?;
    let parent_gone = tokio::task::spawn_blocking(|| {
        let mut rest = Vec::new();
        let _ = std::io::stdin().read_to_end(&mut rest);
    });
    let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
    let serving = Server::builder()
        .initial_stream_window_size(stream_echo::STREAM_WINDOW_LEN)
        .initial_connection_window_size(stream_echo::CONNECTION_WINDOW_LEN)
        .max_frame_size(stream_echo::FRAME_LEN_MAX)
        .add_service(ProducerServiceServer::new(Echo))
        .add_service(stream_echo::service())
        .serve_with_incoming(incoming);
    tokio::select! {
        served = serving => served.map_err(|error| {
            Failure::refused(format!("the echo server failed: {error}"))
        }),
        _ = parent_gone => Ok(()),
    }
}

struct Echo;

#[tonic::async_trait]
impl ProducerService for Echo {
    async fn create_producer(
        &self,
        _: Request<proto::ProducerRequest>,
    ) -> Result<Response<proto::ProducerResponse>, Status> {
        Err(Status::unimplemented("the echo server does not register producers"))
    }

    async fn send_message(
        &self,
        request: Request<proto::StreamMessage>,
    ) -> Result<Response<proto::MessageResponse>, Status> {
        let request_id = request.into_inner().request_id;
        Ok(Response::new(proto::MessageResponse { request_id }))
    }
}
