//! Copies the exporter's stderr into this process's log, so that its lines have the configured
//! format and appear in `danube ctl brokers logs`.

use std::io::{BufRead, BufReader, Read};
use std::process::ChildStderr;
use tokio::sync::oneshot;
use tracing::Level;

/// A longer line is logged in pieces.
const PIECE_LEN: u64 = 16 << 10;

/// Relays on a thread of its own. The result resolves when `stderr` has ended.
pub fn relay(stderr: ChildStderr) -> oneshot::Receiver<()> {
    let (ended, end) = oneshot::channel();
    let spawned = std::thread::Builder::new().name("lakehouse-log".into()).spawn(move || {
        let mut stderr = BufReader::new(stderr);
        let mut line = Vec::new();
        while let Ok(1..) = stderr.by_ref().take(PIECE_LEN).read_until(b'\n', &mut line) {
            log(String::from_utf8_lossy(&line).trim_end());
            line.clear();
        }
        drop(ended);
    });
    if let Err(error) = spawned {
        tracing::warn!(%error, "cannot read the exporter's log");
    }
    end
}

fn log(line: &str) {
    // A line without a level is a fatal error or a panic.
    match parse(line).unwrap_or((Level::ERROR, line)) {
        (Level::ERROR, text) => tracing::error!(target: "danube_lakehouse", "{text}"),
        (Level::WARN, text) => tracing::warn!(target: "danube_lakehouse", "{text}"),
        // DANUBE_LAKEHOUSE_LOG has already selected the lines below `info`.
        (_, text) => tracing::info!(target: "danube_lakehouse", "{text}"),
    }
}

/// Parses `TIME LEVEL TEXT`.
fn parse(line: &str) -> Option<(Level, &str)> {
    let (_time, rest) = line.split_once(' ')?;
    let (level, text) = rest.trim_start().split_once(' ')?;
    Some((level.parse().ok()?, text))
}
