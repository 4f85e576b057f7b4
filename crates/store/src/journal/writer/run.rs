//! The life of the writer's thread.
//!
//! Law: however it ends, nobody waits for an answer that never comes.

use super::Writer;
use crate::error::{AppendError, CloseError};
use crate::shared::{Command, Shared, answer};
use std::sync::Arc;
use std::time::Duration;

/// Makes the queue refuse, and answers what is in it, however the thread ends.
struct CloseOnExit(Arc<Shared>);

impl Drop for CloseOnExit {
    fn drop(&mut self) {
        self.0.commands.close();
        while let Some(commands) = self.0.commands.drain(usize::MAX) {
            for command in commands {
                match command {
                    Command::Write(write) => write.work.refuse(AppendError::Closed),
                    Command::Open(open) => answer(Some(open.done), Err(AppendError::Closed)),
                    Command::Sync(done) => answer(Some(done), Err(AppendError::Closed)),
                    Command::Call(done) => answer(Some(done), Ok(())),
                    Command::Forget(_) | Command::Roll | Command::SyncSoon => {}
                }
            }
        }
    }
}

impl Writer {
    /// Works until the queue is closed and empty, then leaves the journal whole.
    ///
    /// # Errors
    /// [`CloseError`]: what was acknowledged could not be made durable.
    pub(crate) fn run(mut self) -> Result<(), CloseError> {
        let shared = Arc::clone(&self.shared);
        let _guard = CloseOnExit(Arc::clone(&shared));
        let bytes_max = shared.options.flush_max_batch_bytes;
        let patience = Duration::from_millis(shared.options.flush_interval_ms);
        while let Some(commands) = shared.commands.drain_with(bytes_max, patience) {
            self.work_off(commands);
        }
        self.journal.close(self.tip)
    }
}
