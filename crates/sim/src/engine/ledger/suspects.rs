//! Models worker crashes (deaths), the tasks that may cause them (suspects), and the leases for
//! which a crash costs no attempt (standby).

use super::Ledger;
use danube_core::delivery::{AttemptTerms, RECENT_DEATH_MS, STANDBY_DEATHS_MAX};
use danube_core::{ConsumerId, Offset};

impl Ledger {
    /// Returns whether a waiting task's delivery to `consumer` is its last attempt, and whether it
    /// must run alone.
    pub fn terms(&self, offset: Offset, consumer: ConsumerId) -> AttemptTerms {
        let message = self.message(offset);
        let is_last_attempt = message.attempts >= self.config.policy.max_redelivery_count;
        let is_last_retry = is_last_attempt && message.attempts > 0;
        let is_death_recent = self.last_death.is_some_and(|at| self.now < at + RECENT_DEATH_MS);
        let is_suspect =
            message.deaths >= 2 || (is_last_retry && (message.deaths == 1 || is_death_recent));
        let isolates_suspects = if consumer == ConsumerId::PULL {
            self.step.pull.isolates_suspects
        } else {
            self.clients.get(&consumer).is_some_and(|client| client.isolates_suspects)
        };
        AttemptTerms {
            is_last_attempt,
            runs_alone: is_suspect && isolates_suspects,
            awaits_start: false,
            is_awaited: false,
        }
    }

    /// Puts a delivery on standby, where a worker crash costs it no attempt, or starts it. Both
    /// extend its lease.
    pub(super) fn set_standby(&mut self, offset: Offset, is_standby: bool) {
        self.start_through(offset);
        let now = self.now;
        let out = self.delivery(offset);
        out.is_standby = is_standby;
        if !is_standby && std::mem::take(&mut out.awaits_start) {
            out.since = now;
        }
        let left_ms = out.until.saturating_sub(now);
        self.extend(offset, left_ms.max(self.config.policy.ack_timeout_ms));
    }

    /// Ends a delivery that has timed out or lost its worker.
    pub(super) fn die(&mut self, offset: Offset, delay_ms: u64) {
        let is_standby = self.out[&offset].is_standby;
        self.last_death = Some(self.now);
        let message = self.message_mut(offset);
        if is_standby && message.standby_deaths < STANDBY_DEATHS_MAX {
            message.standby_deaths += 1;
            self.step.must_survive.push(offset);
            self.release(offset);
        } else {
            message.deaths += 1;
            self.fail(offset, delay_ms);
        }
    }
}
