//! Handles SIGTERM and SIGINT (shut down) and SIGHUP (reload files). A signal that arrives between
//! two waits is not lost.

use crate::failure::Failure;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Returns a stream of SIGHUP signals, which then no longer terminate the process.
pub fn hangups() -> Result<Signal, Failure> {
    listen(SignalKind::hangup())
}

/// Returns a stream of SIGCHLD signals, which report that a child process may have exited.
pub fn child_exits() -> Result<Signal, Failure> {
    listen(SignalKind::child())
}

fn listen(kind: SignalKind) -> Result<Signal, Failure> {
    signal(kind)
        .map_err(|error| Failure::refused(format!("cannot install a signal handler: {error}")))
}

/// Listener for the shutdown signals, SIGTERM and SIGINT.
#[derive(Debug)]
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    /// Installs handlers for SIGTERM and SIGINT, which then no longer terminate the process.
    pub fn listen() -> Result<Signals, Failure> {
        Ok(Signals {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
        })
    }

    /// Waits for a shutdown signal and returns its name.
    pub async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }
}
