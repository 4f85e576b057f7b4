//! The reference model's scheduling rules: which tasks the engine may or must treat as deliverable,
//! and which consumers may receive them.

use super::{Ledger, Message, Phase};
use crate::engine::environment::Environment;
use danube_core::task::TaskOptions;
use danube_core::{ConsumerId, Offset, PoisonPolicy, SubscriptionType};

impl Message {
    pub fn is_excluded(&self) -> bool {
        self.task().is_some_and(|task| task.is_excluded)
    }

    pub fn key(&self) -> Option<&str> {
        self.record.as_ref().map(|record| &*record.key)
    }

    pub fn task(&self) -> Option<&TaskOptions> {
        self.record.as_ref().map(|record| &record.task)
    }

    pub fn is_due(&self, now: u64) -> bool {
        let deliver_at = self.task().and_then(|task| task.deliver_at);
        self.phase == Phase::Pending
            && self.retry_at <= now
            && deliver_at.is_none_or(|at| at.0 <= now)
    }
}

impl Ledger {
    /// Sets the time, and resumes the parked tasks that have timed out.
    pub(super) fn set_time(&mut self, now: u64) {
        if std::mem::replace(&mut self.now, now) == now {
            return;
        }
        for message in &mut self.messages {
            if matches!(message.phase, Phase::Parked { until } if until <= now) {
                message.phase = Phase::Pending;
            }
        }
    }

    /// Notes that the engine has had the chance to read every task that is due. Call it only when
    /// no log read is pending.
    pub fn assume_read(&mut self, env: &Environment) {
        self.set_time(env.wall);
        let are_retries_over = env.now().0 >= self.config.policy.base_redelivery_delay_ms;
        for offset in &self.unfinished {
            let message = &mut self.messages[offset.0 as usize];
            if message.is_due(self.now) && !self.clients.is_empty() {
                message.is_read |= !message.has_failed || are_retries_over;
            }
        }
    }

    /// Returns whether a task has reached its expiry time without having started.
    pub fn has_expired(&self, offset: Offset) -> bool {
        let message = self.message(offset);
        let expires_at = message.task().and_then(|task| task.expires_at);
        expires_at.is_some_and(|at| at.0 <= self.now)
            && !message.has_run
            && !self.out.contains_key(&offset)
    }

    /// Returns whether an unfinished message has failed its last attempt.
    pub fn is_exhausted(&self, offset: Offset) -> bool {
        self.unfinished.contains(&offset)
            && !self.out.contains_key(&offset)
            && self.config.policy.is_exhausted(self.message(offset).attempts)
    }

    /// Returns whether the engine may now apply the poison policy to a message that failed in an
    /// earlier simulation step.
    pub fn revisits_failure(&self, offset: Offset) -> bool {
        self.step.revisits_failures
            || self.message(offset).has_missed_policy
            || self.requested_dead_letters.contains(&offset)
    }

    pub fn is_blocked(&self, offset: Offset) -> bool {
        self.config.policy.poison_policy == PoisonPolicy::Block
            && self.is_exhausted(offset)
            && !self.requested_dead_letters.contains(&offset)
    }

    /// Returns the messages that are out with a consumer.
    pub fn running(&self) -> impl Iterator<Item = &Message> {
        self.out.keys().map(|offset| self.message(*offset))
    }

    pub fn is_below_key_limit(&self, message: &Message) -> bool {
        let limit = match self.config.kind {
            SubscriptionType::KeyShared => Some(1),
            SubscriptionType::Shared => self.config.queue.per_key.concurrency,
            _ => None,
        };
        let running = self.running().filter(|other| other.key() == message.key());
        limit.is_none_or(|limit| running.count() < limit as usize)
    }

    /// Returns the attached consumers that accept `key`, with or without a stream.
    fn accepting(&self, key: &str) -> impl Iterator<Item = ConsumerId> {
        // The keys and filters of the workload all have two characters.
        let matches = move |filter: &String| {
            filter.chars().zip(key.chars()).all(|(want, got)| want == got || "*?".contains(want))
        };
        let accepting =
            self.filters.iter().filter(move |(_, all)| all.is_empty() || all.iter().any(matches));
        accepting.map(|(consumer, _)| *consumer)
    }

    /// Returns whether no consumer that has a stream accepts `key`.
    pub fn awaits_consumer(&self, key: &str) -> bool {
        !self.accepting(key).any(|consumer| self.clients.contains_key(&consumer))
    }

    /// Returns whether all consumers are upstream clients, and none of them accepts `key`. An audit
    /// log never skips.
    pub fn may_skip(&self, key: &str) -> bool {
        !self.config.is_audit_log
            && self.is_upstream.values().all(|is_upstream| *is_upstream)
            && self.accepting(key).next().is_none()
    }

    /// Returns whether a worker, or the pull request of this step, has capacity for one more task.
    pub fn wants_task(&self, consumer: ConsumerId) -> bool {
        if consumer == ConsumerId::PULL {
            return self.step.pull.messages > 0;
        }
        let held = self.out.values().filter(|out| out.by.consumer == consumer).count();
        let concurrency = self.clients.get(&consumer).and_then(|client| client.concurrency);
        concurrency.is_some_and(|max| held < max as usize)
    }

    /// Returns the tasks that the engine must consider deliverable.
    pub fn ready(&self) -> impl Iterator<Item = &TaskOptions> {
        let is_shared = self.config.kind == SubscriptionType::Shared;
        // A message that is to be dead-lettered on request blocks until the engine has read it.
        let may_block = |offset: &Offset| {
            self.is_blocked(*offset) || self.requested_dead_letters.contains(offset)
        };
        let is_stopped = self.config.is_paused || self.unfinished.iter().any(may_block);
        let unfinished = self.unfinished.iter().take_while(move |_| is_shared && !is_stopped);
        let next_len = if self.config.is_ordered { 1 } else { usize::MAX };
        let waiting = unfinished.take(next_len).filter(|offset| !self.out.contains_key(offset));
        waiting
            .filter(|offset| !self.is_exhausted(**offset) && !self.has_expired(**offset))
            .map(|offset| self.message(*offset))
            .filter(|message| message.is_read && message.is_due(self.now))
            .filter(|message| self.is_below_key_limit(message))
            .filter_map(Message::task)
            .filter(|task| task.dedup_key.is_none())
    }
}
