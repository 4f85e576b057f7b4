//! Tests disks by writing to them on another thread.

use crate::Availability;
use danube_protocol::watchdog::CHECK_INTERVAL;
use danube_store::Store;
use danube_store::disk::{self, OsDisk};
use futures::FutureExt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::task::{JoinHandle, spawn_blocking};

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

/// Waits until a disk error has stopped this cluster member's catalog in `dir`, and its disks work
/// again. Only opening the catalog again then clears the failure. A standalone broker waits for
/// ever, because a failed start would end the topics that it still serves.
pub async fn until_catalog_disk_recovers(availability: &Availability, dir: &Path) {
    let mut passed = 0;
    while passed < RECOVERY_PROBES {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let works = availability.catalog.in_cluster()
            && availability.catalog.meta().has_disk_failed()
            && !availability.is_log_failing()
            && is_writable(dir).await;
        passed = if works { passed + 1 } else { 0 };
    }
}

/// Waits until all `dirs` can be written. Returns whether one of them could not at first.
pub async fn until_disks_work(dirs: &[PathBuf]) -> bool {
    let mut has_failed = false;
    for dir in dirs {
        while !is_writable(dir).await {
            has_failed = true;
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
    has_failed
}

async fn is_writable(dir: &Path) -> bool {
    let dir = dir.to_owned();
    matches!(spawn_blocking(move || disk::probe(&OsDisk, &dir)).await, Ok(Ok(())))
}
