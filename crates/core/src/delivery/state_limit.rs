//! Keeps a subscription's state small while its namespace exceeds its share of memory.
//!
//! Leases, failures and acknowledged ranges arise only for messages that have been read, so the
//! limit applies to reading. What has been read is delivered and settled as usual. A message that
//! already has state is still read when it is next, because finishing it frees that state.
//!
//! *Lasting records* (deduplication keys, end reasons, deferred messages and finished ranges)
//! remain after their message has left memory, so slow reading only slows their growth. Far past
//! the namespace's share, a subscription that has many of them reads no further.

use super::DeliveryEngine;
use super::on_nack::REASON_LEN_MAX;
use crate::ids::Offset;

/// While its namespace is over its memory share, a subscription reads no new message once it has
/// this many in memory.
pub(super) const LIMITED_MESSAGES_MAX: usize = 16;
/// Maximum length of a recorded failure reason, in bytes, while the namespace is over its memory
/// share.
const LIMITED_REASON_LEN_MAX: usize = 128;
/// The number of deduplication keys, end reasons, deferred messages and finished ranges at which a
/// subscription stops reading under [`StateLimit::Stop`].
pub(super) const LASTING_RECORDS_MAX: usize = 256;

/// How a namespace's use of memory restricts its subscriptions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StateLimit {
    None,
    /// The namespace exceeds its share of memory, so its subscriptions read only a few messages at
    /// a time.
    Slow,
    /// The namespace exceeds its share of memory by more than a third. Long-lived records, such as
    /// deduplication keys, must not grow either.
    Stop,
}

impl StateLimit {
    /// Returns the restriction for a namespace that uses `bytes` of memory, of which `covered` are
    /// within its share.
    pub fn of(bytes: u64, covered: u64) -> StateLimit {
        match bytes.saturating_sub(covered) {
            0 => StateLimit::None,
            excess if excess <= covered / 3 => StateLimit::Slow,
            _ => StateLimit::Stop,
        }
    }
}

impl DeliveryEngine {
    pub(super) fn is_state_limited(&self) -> bool {
        self.config.state_limit != StateLimit::None
    }

    /// Returns whether the subscription may not read further in the log, however few messages it
    /// has in memory.
    fn is_stopped_by_state_limit(&self) -> bool {
        let lasting_records = || {
            let tasks = self.progress.tasks();
            let kept = tasks.keys.len() + tasks.end_reasons.len();
            kept + self.deferred.len() + self.progress.finished_range_count()
        };
        self.config.state_limit == StateLimit::Stop && lasting_records() >= LASTING_RECORDS_MAX
    }

    /// Returns the number of unfinished messages that are in memory, or are being read again after
    /// a wait.
    pub fn tracked_len(&self) -> usize {
        self.slots.len() + self.deferred.recalled.len()
    }

    /// Estimates the memory used by the keys and task tree ids of the messages read from the log.
    pub fn key_bytes(&self) -> usize {
        self.dispatcher.key_bytes() + self.lineages.bytes()
    }

    /// Returns whether the namespace's memory limit is keeping this subscription from reading its
    /// backlog.
    pub fn is_held_by_state_limit(&self) -> bool {
        (self.new_message_capacity() == 0 || self.is_stopped_by_state_limit())
            && (self.members.any_open() || self.expiries.is_some())
            && (self.progress.first_unfinished(self.reader.next()) < self.tail
                || self.deferred.len() > 0)
    }

    /// Returns how many more new messages, which have no delivery state yet, the subscription may
    /// read under its namespace's memory limit.
    pub(super) fn new_message_capacity(&self) -> u32 {
        if self.is_state_limited() {
            LIMITED_MESSAGES_MAX.saturating_sub(self.tracked_len()) as u32
        } else {
            u32::MAX
        }
    }

    /// Returns how many of the next `len` messages of the log the limit allows to be read.
    pub(super) fn limit_fetch(&self, len: u32) -> u32 {
        if !self.is_state_limited() {
            return len;
        }
        let from = self.progress.first_unfinished(self.reader.next());
        let known = (0..len.min(LIMITED_MESSAGES_MAX as u32))
            .take_while(|index| self.has_state(from.plus(u64::from(*index))));
        let new = if self.is_stopped_by_state_limit() { 0 } else { self.new_message_capacity() };
        new.min(len).max(known.count() as u32)
    }

    /// Returns whether the journal has a failure, a lease or saved state of the message.
    pub(super) fn has_state(&self, offset: Offset) -> bool {
        self.progress.attempts(offset).is_some()
            || self.lease(offset).is_some()
            || self.progress.tasks().saved.contains_key(&offset)
            || self.progress.tasks().logs.contains(offset)
    }

    pub(super) fn reason_len_max(&self) -> usize {
        if self.is_state_limited() { LIMITED_REASON_LEN_MAX } else { REASON_LEN_MAX }
    }
}
