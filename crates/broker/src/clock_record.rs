//! Carries the broker's time from one run to the next, so that a start with a wrong clock deletes
//! nothing early.
//!
//! The record is the modification time of the log's start marker. Setting it needs no free space,
//! and a copy of the directory that lacks it only loses the protection.

use danube_broker_telemetry::Clock;
use danube_core::WallMs;
use danube_core::clock::HOLD_MS;
use danube_store::started;
use std::fs::File;
use std::path::Path;
use std::pin::Pin;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::{Duration, UNIX_EPOCH};

/// Interval between two records. A restart within twice this time does not count as a downtime.
const RECORD_INTERVAL: Duration = Duration::from_secs(30);

/// Compares the clock with the last record of the previous run, if there is one.
pub(crate) fn resume(log_dir: &Path) {
    let modified = started::path(log_dir).metadata().and_then(|file| file.modified());
    let Some(since_epoch) = modified.ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok()) else {
        return;
    };
    let previous = WallMs(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX));
    let Some(ahead_ms) = Clock::resume(previous) else { return };
    let seconds = ahead_ms.unsigned_abs() / 1_000;
    if ahead_ms > 0 {
        tracing::info!(
            "by the system clock, this broker was down for {seconds} s; in case the clock is \
             wrong, nothing is deleted or discarded because of that time for an hour"
        );
    } else {
        tracing::warn!(
            "the system clock is {seconds} s behind the time of this broker's previous run; the \
             broker continues from that time until the clock is corrected, for at most {} minutes; \
             if the clock is right, restart the broker again",
            HOLD_MS / 60_000
        );
    }
}

/// Records the time once, as is needed after the start marker was written.
pub(crate) fn record(log_dir: &Path) {
    let time = UNIX_EPOCH + Duration::from_millis(Clock::time_to_record().0);
    if let Err(error) = File::open(started::path(log_dir)).and_then(|file| file.set_modified(time))
    {
        tracing::debug!(%error, "cannot record the time; will retry");
    }
}

/// Records the time now and periodically, until the returned future is dropped. A thread of its own
/// does that, so that a disk that hangs delays nothing else.
pub(crate) fn start(log_dir: &Path) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    let log_dir = log_dir.to_owned();
    let (running, stopped) = sync_channel::<()>(0);
    let repeat = move || {
        loop {
            record(&log_dir);
            if stopped.recv_timeout(RECORD_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
    };
    if let Err(error) = std::thread::Builder::new().name("clock-record".to_owned()).spawn(repeat) {
        tracing::warn!(%error, "cannot record the time; the next start will see a long downtime");
    }
    Box::pin(async move {
        let _running = running;
        std::future::pending().await
    })
}
