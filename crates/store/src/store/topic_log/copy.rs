//! Taking a topic from one log to another.
//!
//! The one that has it reads while it is still written to; the one that is to have it takes what comes. Nobody else may
//! write to either copy at the end.

use super::TopicLog;
use crate::error::{AppendError, ReadError};
use crate::shared::{Command, Place, Read, Wanted, Work, Write};
use crate::topic::copied::{self, Copied, Taken};
use crate::topic::read_batch::ReadLimit;
use bytes::Bytes;
use danube_core::{Offset, WalSyncMode};
use std::sync::{Arc, mpsc};

/// Why a log does not take what another one had.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TakeError {
    /// It is not whole, or of another topic.
    #[error("what came of another log is damaged, or of another version of Danube; copy it again")]
    Damaged,
    /// The disk refuses, or the topic is another one by now.
    #[error(transparent)]
    Refused(#[from] AppendError),
}

impl TopicLog {
    /// Reads from `from` on what another log is to take, up to about `bytes_max`.
    ///
    /// `done` is called as that of [`read`](Self::read).
    pub fn copy(
        &self,
        from: Offset,
        bytes_max: usize,
        done: impl FnOnce(Result<Copied, ReadError>) + Send + 'static,
    ) {
        let limit = ReadLimit { records_max: usize::MAX, bytes_max };
        let wanted = Wanted::Copy { from: from.0, limit, done: Box::new(done) };
        self.ask(Read { topic: Arc::clone(&self.topic), wanted });
    }

    /// Bytes of it that another log can [inherit](crate::Store::inherit) instead.
    pub fn heritable_bytes(&self) -> u64 {
        self.topic.state.lock().heritable_bytes()
    }

    /// Bytes of its messages from `from` on that are in no sealed file.
    pub fn unsealed_bytes(&self, from: Offset) -> u64 {
        let state = self.topic.state.lock();
        let wanted = state.index.iter().filter(|batch| batch.end() > from.0);
        wanted.map(|batch| u64::from(batch.payload_len)).sum()
    }

    /// What the other log has to know beside the messages, once nobody writes any more: it comes last.
    pub fn copy_state(&self) -> Vec<u8> {
        let point = self.topic.state.lock().to_go_on_from();
        copied::state(self.topic.id, point)
    }

    /// Takes what [`copy`](Self::copy) and [`copy_state`](Self::copy_state) gave elsewhere, in that order. Waits for the
    /// disk, and for whatever else a write of this topic waits for.
    ///
    /// # Errors
    /// [`TakeError`]; then the topic has some of it, and is to be begun anew.
    pub fn take(&self, frames: &Bytes) -> Result<(), TakeError> {
        let taken = copied::read(self.topic.id, frames).ok_or(TakeError::Damaged)?;
        // Each is answered once.
        let (tell, answers) = mpsc::sync_channel(taken.len());
        for taken in taken {
            let tell = tell.clone();
            let work = match taken {
                Taken::Messages(first, time, batch) => {
                    let done = move |outcome: Result<_, _>| drop(tell.send(outcome.map(drop)));
                    let (place, done) = (Some(Place { first, time }), Some(Box::new(done) as _));
                    Work::Append { batch, place, also: Vec::new(), done }
                }
                Taken::State(point, payload) => {
                    let done = Box::new(move |outcome| drop(tell.send(outcome)));
                    Work::State { point, payload, done: Some(done) }
                }
            };
            let sync = WalSyncMode::FsyncBatch;
            let topic = Arc::clone(&self.topic);
            let write = Command::Write(Write {
                topic,
                epoch: self.epoch,
                sync,
                work,
                answer: Default::default(),
            });
            // Who copies has few of these on the way. One that was left out would be a hole.
            if self.shared.commands.push_always(write).is_err() {
                return Err(AppendError::Closed.into());
            }
        }
        drop(tell);
        answers.iter().collect::<Result<(), AppendError>>()?;
        Ok(())
    }
}
