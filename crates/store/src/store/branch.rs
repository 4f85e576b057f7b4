//! Creates a branch: a zero-copy fork of a topic.

use super::Store;
use super::topic_log::TopicLog;
use crate::error::AppendError;
use crate::format::lineage::BranchRecord;
use crate::shared::completion::WriteCallback;
use crate::shared::{WritePayload, WriteRequest, WriterCommand};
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
        let exists = state.recorded;
        let level = state.persistence;
        drop(state);
        if exists {
            return branch.confirm(WalSyncMode::FsyncBatch, done);
        }
        // Recovery would report offsets beyond the source's end as lost.
        let end = end.min(source.bounds().next);
        let (tx, rx) = mpsc::sync_channel(1);
        let work = WritePayload::Branch {
            source: Arc::clone(&source.topic),
            end: end.0,
            payload: BranchRecord { source: source.id(), end: end.0 }.encode(),
            done: Some(WriteCallback::new(None, move |outcome| drop(tx.send(outcome)))),
        };
        let topic = Arc::clone(&branch.topic);
        let epoch = branch.epoch;
        let sync = WalSyncMode::FsyncBatch;
        let write = WriterCommand::Write(WriteRequest {
            topic,
            epoch,
            sync,
            is_staged: false,
            purpose: branch.purpose,
            work,
        });
        // Block maintenance, so that no shared file is deleted before the branch references it.
        let compactor = self.compactor.lock();
        // If the writer has exited, the command is dropped and `recv` fails.
        drop(self.shared.commands.push_always(write));
        let written = rx.recv().unwrap_or(Err(AppendError::Closed));
        drop(compactor);
        match (written, self.shared.deferred_acks.queue_for(level)) {
            (Ok(lsn), Some(waiting)) => waiting.push(lsn, done),
            (written, _) => done(written.map(drop)),
        }
    }
}
