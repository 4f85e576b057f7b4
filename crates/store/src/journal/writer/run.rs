//! The main loop of the writer thread, and the loan of its role to a caller with a lone append.
//! However the thread exits, every queued request is completed.

use super::Writer;
use crate::error::{AppendError, CloseError};
use crate::shared::completion::Completions;
use crate::shared::{SharedLog, WriterCommand, WriterRole, complete};
use parking_lot::Mutex;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

/// The writer's state; `None` after a panic. The command queue lets only one thread at a time have
/// commands, so the lock is never contended.
struct SharedWriter(Mutex<Option<Writer>>);

impl WriterRole for SharedWriter {
    fn process(&self, commands: Vec<WriterCommand>) {
        let mut state = self.0.lock();
        let Some(writer) = state.as_mut() else { return fail_closed(commands) };
        let shared = Arc::clone(&writer.shared);
        let process = || catch_unwind(AssertUnwindSafe(|| writer.process_commands(commands)));
        if shared.health.writer.run(process).is_err() {
            shared.commands.close();
            *state = None;
        }
    }
}

fn fail_closed(commands: Vec<WriterCommand>) {
    let mut completions = Completions::default();
    for command in commands {
        match command {
            WriterCommand::Write(write) => write.work.fail(AppendError::Closed, &mut completions),
            WriterCommand::Open(open) => completions.add(Some(open.done), Err(AppendError::Closed)),
            WriterCommand::Confirm(request) => {
                completions.add(Some(request.done), Err(AppendError::Closed));
            }
            WriterCommand::Sync(done) | WriterCommand::SyncBelow { done, .. } => {
                complete(Some(done), Err(AppendError::Closed));
            }
            WriterCommand::Barrier(done) => completions.add(Some(done), Ok(())),
            WriterCommand::DeleteTopic(_) | WriterCommand::Roll | WriterCommand::SyncSoon => {}
        }
    }
}

impl Writer {
    /// Processes commands until the queue is closed and empty, then closes the journal.
    ///
    /// # Errors
    /// Returns [`CloseError`] if acknowledged writes could not be made durable.
    pub(crate) fn run(self) -> Result<(), CloseError> {
        let shared = Arc::clone(&self.shared);
        let SharedLog { options, commands, writer_role, .. } = &*shared;
        let role = Arc::new(SharedWriter(Mutex::new(Some(self))));
        let _ = writer_role.set(Arc::<SharedWriter>::downgrade(&role));
        let linger = Duration::from_millis(options.flush_interval_ms);
        while let Some(group) = commands.drain_with(options.flush_max_batch_bytes, linger) {
            role.process(group);
        }
        let Some(mut writer) = role.0.lock().take() else {
            let error = "the writer panicked".to_owned();
            return Err(CloseError { path: options.dir.clone(), error });
        };
        writer.journal.close(writer.tip)
    }
}
