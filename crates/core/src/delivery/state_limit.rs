//! Keeps a subscription's state small while its namespace exceeds its share of memory.
//!
//! Leases, failures and acknowledged ranges arise only for messages that have been read, so the
//! limit applies to reading. What has been read is delivered and settled as usual, and a message
//! that already has state is read again in its turn, because finishing it frees that state.

use super::DeliveryEngine;
use super::on_nack::REASON_LEN_MAX;
use crate::ids::Offset;

/// The number of messages in memory at which a limited subscription reads no new one.
pub(super) const LIMITED_MESSAGES_MAX: usize = 16;
/// Maximum length of a failure reason that a limited subscription records, in bytes.
const LIMITED_REASON_LEN_MAX: usize = 128;

impl DeliveryEngine {
    /// Returns the number of unfinished messages that are in memory, or are being recalled.
    pub fn tracked_len(&self) -> usize {
        self.slots.len() + self.deferred.recalled.len()
    }

    /// Returns the estimated memory of the routing keys or fairness keys that dispatch keeps.
    pub fn key_bytes(&self) -> usize {
        self.dispatcher.key_bytes()
    }

    /// Returns whether the limit keeps messages from being read.
    pub fn is_held_by_state_limit(&self) -> bool {
        self.new_message_capacity() == 0
            && (self.members.any_open() || self.expiries.is_some())
            && (self.progress.first_unfinished(self.reader.next()) < self.tail
                || self.deferred.len() > 0)
    }

    /// Returns how many more messages without state the limit lets the subscription read.
    pub(super) fn new_message_capacity(&self) -> u32 {
        if self.config.is_state_limited {
            LIMITED_MESSAGES_MAX.saturating_sub(self.tracked_len()) as u32
        } else {
            u32::MAX
        }
    }

    /// Returns how many of the next `len` messages of the log the limit allows to be read.
    pub(super) fn limit_fetch(&self, len: u32) -> u32 {
        if !self.config.is_state_limited {
            return len;
        }
        let from = self.progress.first_unfinished(self.reader.next());
        let known = (0..len.min(LIMITED_MESSAGES_MAX as u32))
            .take_while(|index| self.has_state(from.plus(u64::from(*index))));
        self.new_message_capacity().min(len).max(known.count() as u32)
    }

    /// Returns whether the journal has a failure, a lease or saved state of the message.
    pub(super) fn has_state(&self, offset: Offset) -> bool {
        self.progress.attempts(offset).is_some()
            || self.lease(offset).is_some()
            || self.progress.tasks().saved.contains_key(&offset)
            || self.task_log(offset).is_some()
    }

    pub(super) fn reason_len_max(&self) -> usize {
        if self.config.is_state_limited { LIMITED_REASON_LEN_MAX } else { REASON_LEN_MAX }
    }
}
