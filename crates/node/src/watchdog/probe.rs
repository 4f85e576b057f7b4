//! Tests disks by writing to them on another thread.

use crate::Availability;
use danube_protocol::watchdog::CHECK_INTERVAL;
use danube_store::Store;
use danube_store::disk::{self, OsDisk};
use futures::FutureExt;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::Instant;

/// The number of consecutive probes that the catalog's disk must pass after a failure.
const RECOVERY_PROBES: u32 = 3;

/// Probes the log's disk, one probe at a time.
pub(super) struct DiskProbe {
    store: Arc<Store>,
    running: Option<JoinHandle<io::Result<()>>>,
    started: u64,
    has_failed: bool,
}

impl DiskProbe {
    pub(super) fn new(store: Arc<Store>) -> DiskProbe {
        DiskProbe { store, running: None, started: 0, has_failed: false }
    }

    /// Starts a probe, unless one is running.
    pub(super) fn start(&mut self) {
        if self.running.is_none() {
            let store = Arc::clone(&self.store);
            self.running = Some(spawn_blocking(move || store.probe()));
            self.started += 1;
        }
    }

    /// Collects the result of a finished probe. Returns the number of one that is still running.
    pub(super) fn pending(&mut self) -> Option<u64> {
        let Some(result) = self.running.as_mut()?.now_or_never() else { return Some(self.started) };
        self.running = None;
        self.has_failed = matches!(result, Ok(Err(error)) if !disk::is_full(&error));
        None
    }

    /// Returns whether the last finished probe has failed, other than for lack of space.
    pub(super) fn has_failed(&self) -> bool {
        self.has_failed
    }
}

/// Waits until a disk error has stopped this cluster member's catalog, and its `dirs` work
/// again. Only opening the catalog again then clears the failure. A standalone broker waits for
/// ever, because a failed start would end the topics that it still serves.
pub async fn until_catalog_disk_recovers(availability: &Availability, dirs: &[PathBuf]) {
    let mut passed = 0;
    while passed < RECOVERY_PROBES {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let works = availability.catalog.in_cluster()
            && availability.catalog.meta().has_disk_failed()
            && !availability.is_log_failing()
            && do_disks_work(dirs).await;
        passed = if works { passed + 1 } else { 0 };
    }
}

/// Waits until no disk of `dirs` fails or hangs. Returns whether one of them did.
pub async fn until_disks_work(dirs: &[PathBuf]) -> bool {
    let begun = Instant::now();
    while !do_disks_work(dirs).await {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    begun.elapsed() >= CHECK_INTERVAL
}

/// A full disk counts as working, because only a running broker can empty it. So does a directory
/// that does not exist.
async fn do_disks_work(dirs: &[PathBuf]) -> bool {
    let is_harmless =
        |error: io::Error| disk::is_full(&error) || error.kind() == ErrorKind::NotFound;
    let dirs = dirs.to_vec();
    let probe_all =
        move || dirs.iter().all(|dir| disk::probe(&OsDisk, dir).err().is_none_or(is_harmless));
    spawn_blocking(probe_all).await.unwrap_or(false)
}
