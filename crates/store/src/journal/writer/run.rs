//! The main loop of the writer thread. However the thread exits, every queued request is completed.

use super::Writer;
use crate::error::{AppendError, CloseError};
use crate::shared::{SharedLog, WriterCommand, complete};
use std::sync::Arc;
use std::time::Duration;

/// Guard that closes the command queue and fails the queued requests when the writer thread exits
/// or panics.
struct CloseOnExit(Arc<SharedLog>);

impl Drop for CloseOnExit {
    fn drop(&mut self) {
        self.0.commands.close();
        while let Some(commands) = self.0.commands.drain(usize::MAX) {
            for command in commands {
                match command {
                    WriterCommand::Write(write) => write.work.fail(AppendError::Closed),
                    WriterCommand::Open(open) => {
                        complete(Some(open.done), Err(AppendError::Closed))
                    }
                    WriterCommand::Sync(done) => complete(Some(done), Err(AppendError::Closed)),
                    WriterCommand::Barrier(done) => complete(Some(done), Ok(())),
                    WriterCommand::DeleteTopic(_)
                    | WriterCommand::Roll
                    | WriterCommand::SyncSoon => {}
                }
            }
        }
    }
}

impl Writer {
    /// Processes commands until the queue is closed and empty, then closes the journal.
    ///
    /// # Errors
    /// Returns [`CloseError`] if acknowledged writes could not be made durable.
    pub(crate) fn run(mut self) -> Result<(), CloseError> {
        let shared = Arc::clone(&self.shared);
        let _guard = CloseOnExit(Arc::clone(&shared));
        let bytes_max = shared.options.flush_max_batch_bytes;
        let linger = Duration::from_millis(shared.options.flush_interval_ms);
        while let Some(commands) = shared.commands.drain_with(bytes_max, linger) {
            self.process_commands(commands);
        }
        self.journal.close(self.tip)
    }
}
