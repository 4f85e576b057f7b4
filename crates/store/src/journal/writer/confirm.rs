//! Handles requests that write nothing, but must confirm that a topic's earlier writes are durable.
//!
//! Invariant: a confirmation succeeds only when the topic's earlier frames are as durable as a new
//! write would be, even those written before a restart or under a weaker durability setting.

use super::idempotence::origin_of;
use super::sorted::{CommitPlan, check_epoch};
use super::{RemoteWait, Writer, acknowledge};
use crate::error::AppendError;
use crate::shared::{ConfirmRequest, WriteRequest};
use danube_core::WalSyncMode;

impl Writer {
    /// Completes `request` once the topic's earlier writes are durable. They must all have been
    /// made readable or rolled back.
    pub(super) fn confirm(&mut self, request: ConfirmRequest) {
        let ConfirmRequest { topic, epoch, sync, done } = request;
        let state = topic.state.lock();
        let frames_end = state.frames_end;
        let level = state.persistence;
        drop(state);
        let mut result = check_epoch(&topic, epoch);
        if result.is_ok()
            && sync == WalSyncMode::FsyncBatch
            && frames_end > self.journal.durable_lsn()
        {
            result = self.sync_earlier_frames().inspect_err(|error| self.record_failure(error));
        }
        if result.is_err() {
            return self.completions.add(Some(done), result);
        }
        let queue = self.shared.deferred_acks.queue_for(level);
        let remote_wait = queue.zip(frames_end.checked_sub(1));
        let remote_wait =
            remote_wait.map(|(queue, lsn)| RemoteWait { queue, lsn, topic: &topic, epoch });
        acknowledge(Some(done), remote_wait, (), &mut self.completions);
    }

    /// Syncs the journal if a resent batch requires an fsync, but its original was stored without
    /// one.
    pub(super) fn sync_before_duplicates(&mut self, plan: &CommitPlan) -> Result<(), AppendError> {
        let durable_lsn = self.journal.durable_lsn();
        let repeats_unsynced = |write: &WriteRequest| {
            let Some(origin) = origin_of(&write.work) else { return false };
            let state = write.topic.state.lock();
            write.sync == WalSyncMode::FsyncBatch
                && !state.synced_mode
                && state.frames_end > durable_lsn
                && state.sequences.export().any(|(producer, _, last, _)| {
                    producer == origin.producer && origin.first_sequence <= last
                })
        };
        if self.journal.has_unsynced() && plan.after_sync.iter().any(repeats_unsynced) {
            self.sync_earlier_frames()?;
        }
        Ok(())
    }

    fn sync_earlier_frames(&mut self) -> Result<(), AppendError> {
        self.completions.deliver();
        self.journal.flush(self.tip.lsn)?;
        self.unsynced_messages = 0;
        self.shared.durability.set_durable_lsn(self.journal.durable_lsn());
        Ok(())
    }
}
