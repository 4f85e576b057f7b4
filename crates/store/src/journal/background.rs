//! Runs fsyncs and other slow file operations concurrently with journal writes.
//!
//! A background sync covers only the bytes written before it started. Code that relies on those
//! bytes must join it, because the kernel reports a failed fsync to only one caller.

use super::Journal;
use super::active::ActiveFile;
use super::previous::PreviousFile;
use crate::error::AppendError;
use crate::shared::SharedLog;
use parking_lot::Mutex;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};

type TaskResult = Result<(), AppendError>;
type FileOperation = Box<dyn FnOnce() -> TaskResult + Send>;

/// A blocking file operation that runs on its own thread.
pub(super) struct BackgroundIo {
    path: PathBuf,
    /// The file operation to run; `None` once a thread has started running it.
    work: Arc<Mutex<Option<FileOperation>>>,
    /// The thread; `None` if background threads are disabled or spawning failed.
    running: Option<JoinHandle<TaskResult>>,
}

impl BackgroundIo {
    /// Starts `work` for the file `path`. It runs on a new thread if the log has background
    /// threads, and otherwise in [`wait`](Self::wait).
    pub fn begin(
        path: PathBuf,
        shared: &SharedLog,
        work: impl FnOnce() -> TaskResult + Send + 'static,
    ) -> BackgroundIo {
        let operations = Arc::clone(&shared.health.background);
        let work = move || operations.run(work);
        let work: Arc<Mutex<Option<FileOperation>>> = Arc::new(Mutex::new(Some(Box::new(work))));
        let running = shared.options.background.then(|| {
            let work = Arc::clone(&work);
            Builder::new().name("journal-sync".into()).spawn(move || run_operation(&work)).ok()
        });
        BackgroundIo { path, work, running: running.flatten() }
    }

    /// Returns whether the thread has finished, so that `wait` will not block.
    pub fn is_done(&self) -> bool {
        self.running.as_ref().is_some_and(JoinHandle::is_finished)
    }

    /// Returns whether the thread is still running.
    pub fn is_running(&self) -> bool {
        self.running.as_ref().is_some_and(|running| !running.is_finished())
    }

    /// Waits for the operation to finish, running it here if it has no thread.
    ///
    /// # Errors
    /// Returns the operation's error. The data that it was to sync cannot be trusted.
    pub fn wait(self) -> TaskResult {
        let Some(running) = self.running else { return run_operation(&self.work) };
        running.join().unwrap_or_else(|_| {
            let error = io::Error::other("the sync thread panicked");
            Err(AppendError::io("sync", &self.path, &error))
        })
    }
}

fn run_operation(work: &Mutex<Option<FileOperation>>) -> TaskResult {
    let work = work.lock().take();
    work.map_or(Ok(()), |work| work())
}

/// A background fsync of the active journal file, and how much of the file it makes durable.
pub(super) struct BackgroundSync {
    /// The file's valid length when the sync started.
    len: u64,
    /// The next log sequence number when the sync started.
    next_lsn: u64,
    sync: BackgroundIo,
}

impl BackgroundSync {
    /// Returns whether the sync has finished, so that `wait` will not block.
    pub fn is_done(&self) -> bool {
        self.sync.is_done()
    }

    /// Waits for the sync. The caller must still sync any data written after it started.
    ///
    /// # Errors
    /// Returns [`AppendError::Io`] if the sync failed.
    pub fn wait(self) -> TaskResult {
        self.sync.wait()
    }
}

impl Journal {
    /// Starts a background sync if the unsynced data has reached `unsynced_bytes_max`. This bounds
    /// memory use and the latency of the next blocking sync.
    pub(crate) fn sync_if_over_limit(&mut self, next_lsn: u64) {
        self.start_background_sync(next_lsn, self.shared.tuned.unsynced_bytes_max());
    }

    /// Collects the result of a finished background sync, and starts another if any data is
    /// unsynced.
    pub(crate) fn sync_soon(&mut self, next_lsn: u64) {
        let is_done = self.previous.as_ref().is_some_and(PreviousFile::is_done)
            || self.background_sync.as_ref().is_some_and(BackgroundSync::is_done);
        if is_done {
            // After a failure, the caller rewrites the affected frames.
            let _ = self.finish_sync();
        }
        self.start_background_sync(next_lsn, 1);
    }

    fn start_background_sync(&mut self, next_lsn: u64, bytes_min: u64) {
        // A file under its temporary name is synced only after the previous file.
        if self.background_sync.is_some() || self.previous.is_some() || self.needs_rewrite {
            return;
        }
        let Some(ActiveFile { file, len, synced_len, path, .. }) = &self.active else { return };
        if len - synced_len >= bytes_min {
            let file = Arc::clone(file);
            let file_path = path.clone();
            let work = move || {
                file.sync_data().map_err(|error| AppendError::io("sync", &file_path, &error))
            };
            let sync = BackgroundIo::begin(path.clone(), &self.shared, work);
            self.background_sync = Some(BackgroundSync { len: *len, next_lsn, sync });
        }
    }

    /// Waits for the background sync of the active file, if any, and records its result. On an
    /// error the active file is abandoned.
    pub(super) fn finish_background_sync(&mut self) -> Result<(), AppendError> {
        let Some(BackgroundSync { len, next_lsn, sync }) = self.background_sync.take() else {
            return Ok(());
        };
        let synced = sync.wait();
        let Some(active) = self.active.as_mut() else { return Ok(()) };
        match synced {
            Ok(()) => {
                active.synced_len = active.synced_len.max(len);
                self.mark_durable_below(next_lsn);
                Ok(())
            }
            Err(error) => {
                let sequence = active.sequence;
                tracing::warn!(%error, "journal file failed to sync; switching to a new file");
                self.active = None;
                self.mark_sync_failed(sequence);
                Err(error)
            }
        }
    }
}
