//! Creates a branch: a zero-copy fork of a topic.

use super::Store;
use super::topic_log::TopicLog;
use crate::error::AppendError;
use crate::format::lineage::Branch;
use crate::shared::{Command, Work, Write};
use danube_core::{Offset, WalSyncMode};
use std::sync::Arc;
use std::sync::mpsc;

impl Store {
    /// Starts the empty topic `branch` with the messages of `source` below offset `end`, which is
    /// capped at the source's end. No message is copied, and the two topics are independent
    /// afterwards. Does nothing if `branch` already has data. Blocks for the fsync and for any
    /// running maintenance.
    ///
    /// `done` is called once, when the branch has reached the persistence level of its topic.
    pub fn branch(
        &self,
        source: &TopicLog,
        branch: &TopicLog,
        end: Offset,
        done: impl FnOnce(Result<(), AppendError>) + Send + 'static,
    ) {
        let state = branch.topic.state.lock();
        let (is_there, level) = (state.recorded, state.persistence);
        drop(state);
        if is_there {
            return done(Ok(()));
        }
        // Recovery would report offsets beyond the source's end as lost.
        let end = end.min(source.bounds().next);
        let (tell, answer) = mpsc::sync_channel(1);
        let work = Work::Branch {
            source: Arc::clone(&source.topic),
            end: end.0,
            payload: Branch { source: source.id(), end: end.0 }.encode(),
            done: Some(Box::new(move |outcome| drop(tell.send(outcome)))),
        };
        let (topic, epoch, sync) =
            (Arc::clone(&branch.topic), branch.epoch, WalSyncMode::FsyncBatch);
        let write = Command::Write(Write { topic, epoch, sync, work, answer: Default::default() });
        // Block maintenance, so that no shared file is deleted before the branch references it.
        let compactor = self.compactor.lock();
        // If the writer has exited, the command is dropped and `recv` fails.
        drop(self.shared.commands.push_always(write));
        let written = answer.recv().unwrap_or(Err(AppendError::Closed));
        drop(compactor);
        match (written, self.shared.waits.of(level)) {
            (Ok(lsn), Some(waiting)) => waiting.push(lsn, Box::new(done)),
            (written, _) => done(written.map(drop)),
        }
    }
}
