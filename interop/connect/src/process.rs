//! Runs a connector as a process that serves no port, and that exits when its client gives up.

use crate::Config;
use danube_connect_core::{
    ConnectorConfigLoader, ConnectorError, ConnectorMetrics, ConnectorResult,
};
use std::error::Error;
use std::io;
use std::process::ExitCode;
use tokio::runtime::{Builder, Runtime};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

/// Runs `connector` with the configuration file that the only argument names.
pub fn main(connector: impl AsyncFnOnce(Config) -> ConnectorResult<()>) -> ExitCode {
    let log = tracing_subscriber::fmt().with_ansi(false).with_writer(io::stderr).finish();
    log.with(ExitWhenClientGivesUp).init();
    let Err(error) = run(connector) else { return ExitCode::SUCCESS };
    tracing::error!(cause = error.source(), "{error}");
    ExitCode::FAILURE
}

fn run(connector: impl AsyncFnOnce(Config) -> ConnectorResult<()>) -> ConnectorResult<()> {
    let [_, path] = &std::env::args_os().collect::<Vec<_>>()[..] else {
        return Err(ConnectorError::config("expected one argument, the configuration file"));
    };
    let mut config: Config = ConnectorConfigLoader::new().from_file(path)?;
    config.framework.processing.metrics_port = 0;
    close_metrics_listener()?;
    // Without the exporter nothing drains the histograms, so record nothing.
    let _recorder = metrics::set_default_local_recorder(&metrics::NoopRecorder);
    runtime()?.block_on(connector(config))
}

fn runtime() -> io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}

/// The framework binds its metrics listener to all interfaces, and has no setting against that. It
/// does so once per process: here, on a free port and in a runtime that is dropped without having
/// run, which closes the socket before it accepts a connection.
fn close_metrics_listener() -> ConnectorResult<()> {
    let runtime = runtime()?;
    let _entered = runtime.enter();
    ConnectorMetrics::initialize_exporter(0)
}

/// When the client gives up on a partition, it only logs an error, and the framework continues
/// without that partition. Exiting lets a supervisor start the connector again.
struct ExitWhenClientGivesUp;

impl<S: Subscriber> Layer<S> for ExitWhenClientGivesUp {
    #[expect(clippy::disallowed_methods, reason = "the connectors are safe to kill at any time")]
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let level = *event.metadata().level();
        let target = event.metadata().target();
        if level == Level::ERROR
            && matches!(target, "danube_client::consumer" | "danube_client::producer")
        {
            std::process::exit(1);
        }
    }
}
