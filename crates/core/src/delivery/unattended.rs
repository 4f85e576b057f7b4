//! Makes the state of a task independent of whether a worker has connected since the last start.
//!
//! Detecting a duplicate or a cancelled ancestor, and applying the poison policy, all require
//! reading the task's message. A subscription without consumers therefore still reads the start of
//! its backlog while a lease is outstanding, or always if its queue is so configured. Started tasks
//! can be anywhere in the backlog, so the engine's driver reads those by their offsets.

use super::DeliveryEngine;
use crate::ids::Offset;
use crate::task::TaskOptions;

/// The number of tracked messages at which a subscription without consumers stops reading.
const UNATTENDED_MESSAGES_MAX: usize = 4_096;
/// The number of bytes after which a subscription without consumers stops reading, counted from
/// when it last had a consumer.
const UNATTENDED_BYTES_MAX: u32 = 16 << 20;

/// How much a subscription may still read while it has no consumer.
#[derive(Debug, Clone, Default)]
pub(super) struct UnattendedReads {
    is_allowed: bool,
    /// The size of the messages that were read since a consumer was last connected.
    bytes: u32,
}

impl UnattendedReads {
    /// Counts a message of `len` bytes that was read without a consumer.
    pub fn count(&mut self, len: u32) {
        self.bytes = self.bytes.saturating_add(len);
    }

    pub fn on_consumer_opened(&mut self) {
        self.bytes = 0;
    }

    fn has_budget(&self) -> bool {
        self.is_allowed && self.bytes < UNATTENDED_BYTES_MAX
    }
}

impl DeliveryEngine {
    /// Allows the subscription to read the log while it has no consumer, from the next engine step
    /// on.
    pub fn allow_unattended_reads(&mut self) {
        self.unattended.is_allowed = true;
    }

    /// Returns whether the subscription has ever granted a lease.
    pub fn has_had_workers(&self) -> bool {
        self.progress.tasks().outcome_scope().has_workers
    }

    /// Returns whether the subscription reads further even if it has no consumer.
    pub fn reads_unattended(&self) -> bool {
        self.recalls_unattended()
            && self.tracked_len() + self.deferred.len() < UNATTENDED_MESSAGES_MAX
    }

    /// Returns whether a deferred task is read when it is due, even if there is no consumer.
    pub(super) fn recalls_unattended(&self) -> bool {
        self.unattended.has_budget()
            && self.has_had_workers()
            && (self.config.queue.always_reads_ahead || !self.progress.tasks().leases.is_empty())
            && self.tracked_len() < UNATTENDED_MESSAGES_MAX
    }

    /// Remembers the root and the ancestors of an unfinished task, so that their cancellation
    /// reaches it.
    pub fn track_lineage(&mut self, offset: Offset, task: &TaskOptions) {
        if task.root.is_some() || task.ancestors.is_some() {
            self.lineages.track(offset, task);
        }
    }
}
