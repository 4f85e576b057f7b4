//! Applies the retry options of a worker to the messages that it gets, and to no others.
//!
//! A delivery journals the options in which its consumer differs from the subscription's failure
//! policy. They hold until the message is delivered again, so that a lost worker, a restart or a
//! move does not change what its failure means. An operator's policy overrides them.
//!
//! Invariant: the options journaled with a delivery allow that delivery, so only a failure can
//! leave a message without retries.

use super::records::TaskStep;
use super::{DeliveryEngine, EngineEffect};
use crate::ids::{ConsumerId, Offset};
use crate::policy::{FailurePolicy, RetryPolicy};

impl DeliveryEngine {
    pub(super) fn on_retry_declared(&mut self, consumer: ConsumerId, retry: RetryPolicy) {
        let stream = self.streams.number(consumer).and_then(|number| self.streams.get_mut(number));
        if let Some(stream) = stream {
            stream.retry = Some(Box::new(retry));
        }
    }

    /// Returns the options to journal with a delivery to a consumer that has `declared` them, if
    /// the message has used `attempts` before.
    pub(super) fn retry_to_journal(&self, declared: RetryPolicy, attempts: u32) -> RetryPolicy {
        if self.config.has_own_policy {
            return RetryPolicy::default();
        }
        let policy = &self.config.policy;
        let retries = declared.retries.unwrap_or(policy.max_redelivery_count).max(attempts);
        RetryPolicy {
            retries: (retries != policy.max_redelivery_count).then_some(retries),
            backoff_ms: declared.backoff_ms.filter(|ms| *ms != policy.base_redelivery_delay_ms),
        }
    }

    /// Journals the options that a consumer has `declared`, before it gets the message at `offset`.
    #[inline]
    pub(super) fn record_retry(
        &mut self,
        offset: Offset,
        attempts: u32,
        declared: RetryPolicy,
        out: &mut Vec<EngineEffect>,
    ) {
        let before = self.journaled_retry(offset);
        if declared == RetryPolicy::default() && before == RetryPolicy::default() {
            return;
        }
        let retry = self.retry_to_journal(declared, self.counted_attempts(offset, attempts));
        if retry != before {
            self.record(TaskStep::Declared(offset, retry).into(), out);
        }
    }

    #[inline]
    fn journaled_retry(&self, offset: Offset) -> RetryPolicy {
        self.progress.tasks().declared_retries.get(&offset).copied().unwrap_or_default()
    }

    #[inline]
    fn retry_of(&self, offset: Offset) -> RetryPolicy {
        if self.config.has_own_policy {
            RetryPolicy::default()
        } else {
            self.journaled_retry(offset)
        }
    }

    /// Returns how many redeliveries the message at `offset` may have.
    #[inline]
    pub(super) fn retries_of(&self, offset: Offset) -> u32 {
        self.retry_of(offset).retries.unwrap_or(self.config.policy.max_redelivery_count)
    }

    /// Returns the failure policy of the message at `offset`.
    pub(super) fn policy_of(&self, offset: Offset) -> FailurePolicy {
        self.retry_of(offset).applied_to(&self.config.policy)
    }
}
