//! A redb backend whose writes can wait for disk space.
//!
//! One failed write closes a redb database and stops Raft until the broker restarts. So a write to
//! a full disk is retried: the broker soon frees space from its reserve file.

use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};
use std::io::ErrorKind;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

const RETRY_DELAY: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub(crate) struct BackendFlags {
    /// While this is false, a full disk is an error.
    pub waits_for_space: AtomicBool,
    /// Whether the disk has returned an error, which closes the database.
    pub has_failed: AtomicBool,
}

#[derive(Debug)]
pub(super) struct WaitingBackend {
    pub file: FileBackend,
    pub flags: Arc<BackendFlags>,
    /// Whether this is the catalog's file, to which `flags` apply, and not an unfinished copy or a
    /// file that was replaced.
    pub is_current: Arc<AtomicBool>,
}

impl WaitingBackend {
    fn record<T>(&self, result: Result<T, BackendError>) -> Result<T, BackendError> {
        if result.is_err() && self.is_current.load(Relaxed) {
            self.flags.has_failed.store(true, Relaxed);
        }
        result
    }

    #[expect(clippy::disallowed_methods, reason = "redb's calls block, as on a slow disk")]
    fn wait_for_space(
        &self,
        operation: impl Fn() -> Result<(), BackendError>,
    ) -> Result<(), BackendError> {
        let is_full = |error: &BackendError| {
            let BackendError::Io(error) = error else { return false };
            matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
        };
        let must_wait = |result: &Result<(), BackendError>| {
            result.as_ref().is_err_and(is_full)
                && self.is_current.load(Relaxed)
                && self.flags.waits_for_space.load(Relaxed)
        };
        let mut result = operation();
        if must_wait(&result) {
            tracing::warn!("the catalog's disk is full; waiting for space");
        }
        while must_wait(&result) {
            std::thread::sleep(RETRY_DELAY);
            result = operation();
        }
        self.record(result)
    }
}

impl StorageBackend for WaitingBackend {
    fn len(&self) -> Result<u64, BackendError> {
        self.record(self.file.len())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.record(self.file.read(offset, out))
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.wait_for_space(|| self.file.set_len(len))
    }

    /// Syncs the file, and never retries: after a failed fsync, another one can succeed without
    /// storing the data.
    fn sync_data(&self) -> Result<(), BackendError> {
        self.record(self.file.sync_data())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.wait_for_space(|| self.file.write(offset, data))
    }

    fn close(&self) -> Result<(), BackendError> {
        self.file.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_range(start, end)
    }

    fn try_lock_shared_range(
        &self,
        start: Bound<u64>,
        end: Bound<u64>,
    ) -> Result<bool, BackendError> {
        self.file.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.query_lock_range(start, end)
    }
}
