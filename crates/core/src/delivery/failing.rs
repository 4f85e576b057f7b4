//! Lists the failing messages of a subscription, for diagnostics.

use super::DeliveryEngine;
use super::slot::{Slot, SlotState};
use crate::ids::{Offset, Tick};
use std::sync::Arc;

/// Maximum number of failing messages listed in a subscription's description.
pub const FAILING_LEN_MAX: usize = 20;

/// A message whose delivery has failed at least once and that is still pending.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailingMessage {
    pub offset: Offset,
    /// The message's key, if the subscription tracks keys and has read the message since the last
    /// restart.
    pub key: Option<Arc<str>>,
    /// Number of delivery attempts so far.
    pub attempts: u32,
    /// The reason why the last delivery failed.
    pub reason: String,
    /// Whether the message has exhausted its redeliveries and blocks its key or the subscription.
    pub blocked: bool,
    /// How long this poison message has been holding up delivery, in milliseconds, if known.
    pub for_ms: Option<u64>,
    /// Milliseconds until the next redelivery, if one is scheduled.
    pub in_ms: Option<u64>,
}

impl DeliveryEngine {
    /// Returns up to `len_max` pending messages whose delivery has failed: first the poison
    /// messages that block delivery, then the rest by offset. Takes time linear in the number of
    /// failed messages.
    pub fn failing(&self, now: Tick, len_max: usize) -> Vec<FailingMessage> {
        let failures = || self.progress.failures().filter(|(_, a)| a.count > 0 || a.blocked);
        let blocked = failures().filter(|(_, attempts)| attempts.blocked);
        let others = failures().filter(|(_, attempts)| !attempts.blocked);
        let messages = blocked.chain(others).take(len_max).map(|(offset, attempts)| {
            let slot = self.slots.find(offset).map(|id| self.slots.get(id));
            let key = slot.map(|slot| self.dispatcher.key(slot.key)).filter(|key| !key.is_empty());
            let mut for_ms = None;
            let mut in_ms = None;
            match slot.map(Slot::state) {
                Some(SlotState::Blocked { since }) => for_ms = Some(now.0.saturating_sub(since.0)),
                Some(SlotState::Delayed { until }) => in_ms = Some(until.0.saturating_sub(now.0)),
                _ => {}
            }
            FailingMessage {
                offset,
                key,
                // The journal does not count a last attempt that is in progress.
                attempts: attempts.count.max(slot.map_or(0, |slot| slot.attempts)),
                reason: attempts.reason.clone(),
                blocked: attempts.blocked,
                for_ms,
                in_ms,
            }
        });
        messages.collect()
    }
}
