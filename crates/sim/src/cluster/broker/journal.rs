//! A simulated broker's writes to its log, and their syncs.

use super::{Broker, TopicLog};
use crate::cluster::disk::{Frame, MessageId};
use crate::cluster::{Bug, ledger};
use danube_core::Offset;

/// A sync failed. Its frames stay in memory, and the next sync writes them again.
#[derive(Debug, Clone, Copy)]
pub(super) struct SyncError;

impl Broker {
    /// Writes and syncs messages in one step, so that a failed sync leaves nothing in the log.
    pub(super) fn append(&self, log: TopicLog, messages: &[(Offset, MessageId)]) -> Option<()> {
        if self.do_syncs_fail() {
            return None;
        }
        self.append_unsynced(log, messages)?;
        self.machine.disk.borrow_mut().unsynced = 0;
        Some(())
    }

    /// Appends messages to the simulated log without an fsync. They can be uploaded before they are
    /// synced.
    pub(super) fn append_unsynced(
        &self,
        log: TopicLog,
        messages: &[(Offset, MessageId)],
    ) -> Option<()> {
        self.is_valid(log).then(|| {
            for &(offset, id) in messages {
                self.write(Frame::Message { topic: log.id, offset, id });
            }
        })
    }

    pub(super) fn write(&self, frame: Frame) {
        self.written_at.borrow_mut().insert(self.log_end(), self.world.now());
        let mut disk = self.machine.disk.borrow_mut();
        disk.frames.push(frame);
        disk.unsynced += usize::from(self.world.has_replicas);
    }

    /// Makes the frames below `end` durable.
    pub(super) async fn sync(&self, end: usize) -> Result<(), SyncError> {
        if self.synced_end() >= end {
            return Ok(());
        }
        self.world.latency().await;
        self.wait_for_disk().await;
        let mut disk = self.machine.disk.borrow_mut();
        if !self.do_syncs_fail() {
            disk.unsynced = disk.unsynced.min(disk.frames.len().saturating_sub(end));
            return Ok(());
        }
        self.world.note("sync failed", format_args!("{} below {end}", self.name()));
        if self.world.has(Bug::ReusesNumbersAfterFailedSync) {
            disk.drop_unsynced(0);
            self.fail_pending_writes();
            return Ok(());
        }
        Err(SyncError)
    }

    fn do_syncs_fail(&self) -> bool {
        self.world.now() < self.machine.syncs_fail_until.get()
    }

    pub(super) fn log_end(&self) -> usize {
        self.machine.disk.borrow().frames.len()
    }

    pub(super) fn synced_end(&self) -> usize {
        self.machine.disk.borrow().synced_end()
    }

    /// Returns whether a power loss could take the message from this broker's disk.
    pub fn is_unsynced(&self, id: MessageId) -> bool {
        let disk = self.machine.disk.borrow();
        ledger::contains(&disk.frames[disk.synced_end()..], id)
    }

    pub(super) async fn wait_for_disk(&self) {
        while self.is_disk_stalled() {
            self.world.sleep(250).await;
        }
    }
}
