//! Making a branch of a topic.

use super::Store;
use super::topic_log::TopicLog;
use crate::error::AppendError;
use crate::format::lineage::Branch;
use crate::shared::{Command, Work, Write};
use danube_core::{Offset, WalSyncMode};
use std::sync::Arc;
use std::sync::mpsc;

impl Store {
    /// Has `branch`, of which the log has nothing, begin with what `source` has below `end`, or less where that has
    /// less. No message is copied:
    /// both have them, and go on alone. One that was branched before stays as it is. Waits for the disk, and for
    /// background work that is under way.
    ///
    /// `done` is called once; where writes of `branch` are answered only once another machine has them, so is this.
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
        // A recovery takes what the source has not by then for lost.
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
        // Until the branch has its files, none of them may go.
        let compactor = self.compactor.lock();
        // A queue that nobody works off any more gives it back, and it goes.
        drop(self.shared.commands.push_always(write));
        let written = answer.recv().unwrap_or(Err(AppendError::Closed));
        drop(compactor);
        match (written, self.shared.waits.of(level)) {
            (Ok(lsn), Some(waiting)) => waiting.push(lsn, Box::new(done)),
            (written, _) => done(written.map(drop)),
        }
    }
}
