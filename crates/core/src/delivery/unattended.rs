//! Makes the state of a task independent of whether a worker has connected since the last start.
//!
//! Only its message says that a task is a duplicate or has a cancelled ancestor, and the poison
//! policy applies only to messages that have been read. A subscription therefore reads the head of
//! its backlog while a worker holds a lease, or always if its queue says so. Tasks that have
//! started can be anywhere in the backlog, so the driver reads those by their offsets.

use super::DeliveryEngine;
use crate::ids::Offset;
use crate::task::TaskOptions;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The number of tracked messages at which a subscription without consumers stops reading.
const UNATTENDED_MESSAGES_MAX: usize = 4_096;
/// The bytes after which it stops, counted from when it last had a consumer.
const UNATTENDED_BYTES_MAX: u32 = 16 << 20;

impl DeliveryEngine {
    /// Takes effect with the next step.
    pub fn allow_unattended_reads(&mut self) {
        self.allows_unattended_reads = true;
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
        self.allows_unattended_reads
            && self.has_had_workers()
            && (self.config.queue.always_reads_ahead || !self.progress.tasks().leases.is_empty())
            && self.tracked_len() < UNATTENDED_MESSAGES_MAX
            && self.unattended_bytes < UNATTENDED_BYTES_MAX
    }

    /// Counts a message of `len` bytes that was read from the log.
    pub(super) fn count_unattended_read(&mut self, len: u32) {
        if !self.members.any_open() {
            self.unattended_bytes = self.unattended_bytes.saturating_add(len);
        }
    }

    /// Returns the unfinished tasks that have failed, or have saved state or logs.
    pub fn interrupted_tasks(&self) -> BTreeSet<Offset> {
        let tasks = self.progress.tasks();
        let failed = self.progress.failures().map(|(offset, _)| offset);
        let logged = tasks.logs.iter().map(|(offset, _)| offset);
        failed.chain(logged).chain(tasks.saved.keys().copied()).collect()
    }

    /// Remembers the root and the ancestors of an unfinished task, so that their cancellation
    /// reaches it.
    pub fn track_lineage(&mut self, offset: Offset, task: &TaskOptions) {
        if let Some(root) = &task.root {
            self.roots.insert(offset, Arc::clone(root));
        }
        if let Some(list) = &task.ancestors {
            // Siblings follow each other, and share one allocation.
            let previous = self.ancestors.values().next_back().filter(|other| *other == list);
            let list = Arc::clone(previous.unwrap_or(list));
            self.ancestors.insert(offset, list);
        }
    }
}
