//! Runs fsyncs and other slow file operations concurrently with journal writes.
//!
//! A background sync covers only the bytes written before it started. Code that relies on those
//! bytes must join it, because the kernel reports a failed fsync to only one caller.

use super::Journal;
use super::active::Active;
use super::previous::Previous;
use crate::error::AppendError;
use parking_lot::Mutex;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};

type Done = Result<(), AppendError>;
type Work = Box<dyn FnOnce() -> Done + Send>;

/// A blocking file operation that runs on its own thread.
pub(super) struct Beside {
    path: PathBuf,
    /// The operation, until a thread takes it.
    work: Arc<Mutex<Option<Work>>>,
    /// The thread; `None` if background threads are disabled or spawning failed.
    running: Option<JoinHandle<Done>>,
}

impl Beside {
    /// Starts `work` for the file `path`. It runs on a new thread if `background` is set, and
    /// otherwise in [`wait`](Self::wait).
    pub fn begin(
        path: PathBuf,
        background: bool,
        work: impl FnOnce() -> Done + Send + 'static,
    ) -> Beside {
        let work: Arc<Mutex<Option<Work>>> = Arc::new(Mutex::new(Some(Box::new(work))));
        let running = background.then(|| {
            let work = Arc::clone(&work);
            Builder::new().name("journal-sync".into()).spawn(move || carry_out(&work)).ok()
        });
        Beside { path, work, running: running.flatten() }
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
    pub fn wait(self) -> Done {
        let Some(running) = self.running else { return carry_out(&self.work) };
        running.join().unwrap_or_else(|_| {
            let error = io::Error::other("the sync thread panicked");
            Err(AppendError::io("sync", &self.path, &error))
        })
    }
}

fn carry_out(work: &Mutex<Option<Work>>) -> Done {
    let work = work.lock().take();
    work.map_or(Ok(()), |work| work())
}

/// A background fsync of the active journal file, with the position that it covers.
pub(super) struct BackgroundSync {
    /// The file's valid length when the sync started.
    len: u64,
    /// The next log sequence number when the sync started.
    next_lsn: u64,
    sync: Beside,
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
    pub fn wait(self) -> Done {
        self.sync.wait()
    }
}

impl Journal {
    /// Starts a background sync if the unsynced data has reached `unsynced_bytes_max`. This bounds
    /// memory use and the latency of the next blocking sync.
    pub(crate) fn sync_beside(&mut self, next_lsn: u64) {
        self.begin_part(next_lsn, self.shared.tuned.unsynced_bytes_max());
    }

    /// Collects the result of a finished background sync, and starts another if any data is
    /// unsynced.
    pub(crate) fn sync_soon(&mut self, next_lsn: u64) {
        let is_done = self.previous.as_ref().is_some_and(Previous::is_done)
            || self.part.as_ref().is_some_and(BackgroundSync::is_done);
        if is_done {
            // After a failure, the caller rewrites the affected frames.
            let _ = self.finish_sync();
        }
        self.begin_part(next_lsn, 1);
    }

    fn begin_part(&mut self, next_lsn: u64, bytes_min: u64) {
        // A file under its temporary name is synced only after the previous file.
        if self.part.is_some() || self.previous.is_some() || self.unsafe_frames {
            return;
        }
        let Some(Active { file, len, synced_len, path, .. }) = &self.active else { return };
        if len - synced_len >= bytes_min {
            let (file, named) = (Arc::clone(file), path.clone());
            let work =
                move || file.sync_data().map_err(|error| AppendError::io("sync", &named, &error));
            let sync = Beside::begin(path.clone(), self.shared.options.background, work);
            self.part = Some(BackgroundSync { len: *len, next_lsn, sync });
        }
    }

    /// Waits for the background sync of the active file, if any, and records its result. On an
    /// error the active file is abandoned.
    pub(super) fn finish_background_sync(&mut self) -> Result<(), AppendError> {
        let Some(BackgroundSync { len, next_lsn, sync }) = self.part.take() else { return Ok(()) };
        let synced = sync.wait();
        let Some(active) = self.active.as_mut() else { return Ok(()) };
        match synced {
            Ok(()) => {
                active.synced_len = active.synced_len.max(len);
                self.durable_below(next_lsn);
                Ok(())
            }
            Err(error) => {
                let sequence = active.sequence;
                tracing::warn!(%error, "journal file failed to sync; switching to a new file");
                self.active = None;
                self.all_unsafe(sequence);
                Err(error)
            }
        }
    }
}
