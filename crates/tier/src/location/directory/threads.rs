//! Runs file system calls on dedicated threads, with a timeout.
//!
//! A call on a hard NFS mount blocks until the server returns and cannot be cancelled. On the
//! runtime's blocking pool, such calls would starve local disk I/O and prevent shutdown.

use super::directory_error;
use futures::FutureExt;
use object_store::Result;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};

/// Threads that may work on one directory at a time, hung ones included.
pub(super) const THREADS_MAX: usize = 64;
const OPERATION_TIMEOUT: Duration = Duration::from_secs(30);
/// Bytes for which an operation gets one more second.
const BYTES_PER_SECOND_MIN: u64 = 128 << 10;

/// The thread limit of each directory. It outlives a store, because a retry opens a new one.
static LIMITS: Mutex<BTreeMap<PathBuf, Weak<Semaphore>>> = Mutex::new(BTreeMap::new());

pub(super) struct IoThreads {
    directory: PathBuf,
    limit: Arc<Semaphore>,
    pub(super) timeout: Duration,
}

impl IoThreads {
    pub(super) fn new(directory: &Path) -> IoThreads {
        let mut limits = LIMITS.lock();
        limits.retain(|_, limit| limit.strong_count() > 0);
        let limit = limits.get(directory).and_then(Weak::upgrade);
        let limit = limit.unwrap_or_else(|| Arc::new(Semaphore::new(THREADS_MAX)));
        limits.insert(directory.to_owned(), Arc::downgrade(&limit));
        IoThreads { directory: directory.to_owned(), limit, timeout: OPERATION_TIMEOUT }
    }

    /// Runs `work`, which transfers about `bytes` bytes. After a timeout it may still take effect.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        bytes: u64,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let failed = |why: String| {
            directory_error(format!("a request to directory {} {why}", self.directory.display()))
        };
        let done = async {
            let permit = Arc::clone(&self.limit).acquire_owned().await;
            let (tx, rx) = oneshot::channel();
            let spawned = spawn(move || {
                let _ = tx.send(work());
                drop(permit);
            });
            spawned.map_err(|error| failed(format!("could not start a thread: {error}")))?;
            rx.await.map_err(|_| failed("panicked".to_owned()))?
        };
        let timeout = self.timeout + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN);
        tokio::time::timeout(timeout, done).await.map_err(|_| {
            failed(format!("timed out after {} s; check its file server", timeout.as_secs()))
        })?
    }
}

/// Starts a detached thread that has no runtime context.
pub(super) fn spawn(work: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
    std::thread::Builder::new().name("shared-dir".to_owned()).spawn(work).map(drop)
}

/// Returns the result of a `LocalFileSystem` call that is made on a dedicated thread.
pub(super) fn inline<T>(call: impl Future<Output = T>) -> T {
    call.now_or_never().expect("`LocalFileSystem` completes at once outside a runtime")
}
