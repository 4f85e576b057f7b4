//! Subscription types and failure policies (ack timeout, redelivery backoff, poison messages).
//!
//! [`FailurePolicy::default`] applies to topics that were created without an intent (workload
//! profile).

use crate::choice;
use crate::fault::Fault;
use crate::name::TopicName;
use serde::{Deserialize, Serialize};

/// What to do with a poison message: one that has exhausted its redeliveries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PoisonPolicy {
    /// No poison handling, because a `NonReliable` topic never redelivers.
    None,
    /// Copy the message to the dead-letter topic, then advance the cursor past it.
    DeadLetter,
    /// Stop delivery at the message (for `KeyShared`, only for its key) until it is acknowledged or
    /// skipped.
    Block,
    /// Discard the message, as if it had been acknowledged.
    Drop,
}

impl PoisonPolicy {
    pub fn as_str(self) -> &'static str {
        match self {
            PoisonPolicy::None => "none",
            PoisonPolicy::DeadLetter => "dead_letter",
            PoisonPolicy::Block => "block",
            PoisonPolicy::Drop => "drop",
        }
    }
}

/// How a subscription distributes messages among its consumers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SubscriptionType {
    /// A single consumer receives all messages in order.
    Exclusive,
    /// Messages are distributed round-robin among all consumers.
    Shared,
    /// The longest-attached consumer receives all messages. The next one takes over when it leaves.
    Failover,
    /// Each message goes to the consumer that owns its key, with one message per key in flight.
    KeyShared,
}

impl SubscriptionType {
    pub fn as_str(self) -> &'static str {
        match self {
            SubscriptionType::Exclusive => "exclusive",
            SubscriptionType::Shared => "shared",
            SubscriptionType::Failover => "failover",
            SubscriptionType::KeyShared => "key_shared",
        }
    }

    /// Parses a subscription type, ignoring case, `-` and `_`.
    ///
    /// # Errors
    /// Returns [`Invalid`](crate::FaultKind::Invalid), listing the valid types.
    pub fn parse(text: &str) -> Result<SubscriptionType, Fault> {
        match choice::canonical(text, &["exclusive", "shared", "failover", "keyshared"]) {
            "exclusive" => Ok(SubscriptionType::Exclusive),
            "shared" => Ok(SubscriptionType::Shared),
            "failover" => Ok(SubscriptionType::Failover),
            "keyshared" => Ok(SubscriptionType::KeyShared),
            _ => Err(Fault::invalid(format!(
                "unknown subscription type `{}`; known are exclusive, shared, \
                 failover, key_shared",
                text.escape_debug()
            ))),
        }
    }
}

/// How the delay grows from one redelivery to the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Backoff {
    /// Every redelivery waits for the base delay.
    Fixed,
    /// The delay doubles with each redelivery.
    Exponential,
}

impl Backoff {
    pub fn as_str(self) -> &'static str {
        match self {
            Backoff::Fixed => "fixed",
            Backoff::Exponential => "exponential",
        }
    }
}

/// How a subscription handles failed deliveries. Exposed at
/// `/topics/{ns}/{topic}/subscriptions/{sub}/failure_policy`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailurePolicy {
    /// Maximum number of redeliveries, not counting the first delivery.
    pub max_redelivery_count: u32,
    /// Time that a consumer has to acknowledge a message, in milliseconds.
    pub ack_timeout_ms: u64,
    /// Delay before the first redelivery, in milliseconds.
    pub base_redelivery_delay_ms: u64,
    /// Maximum delay before a redelivery, in milliseconds. It also caps a delay that a client
    /// requests.
    pub max_redelivery_delay_ms: u64,
    pub backoff_strategy: Backoff,
    /// The topic that receives poison messages under [`PoisonPolicy::DeadLetter`].
    #[serde(default)]
    pub dead_letter_topic: Option<TopicName>,
    pub poison_policy: PoisonPolicy,
}

/// The origin of one field's value in a subscription's failure policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PolicySource {
    /// The value is the broker's built-in default.
    Fallback,
    /// The value comes from the intent (workload profile) that the topic was created with.
    Intent,
    /// The value was set with `set-failure-policy` and differs from the inherited one.
    Override,
}

impl PolicySource {
    pub fn as_str(self) -> &'static str {
        match self {
            PolicySource::Fallback => "fallback",
            PolicySource::Intent => "intent",
            PolicySource::Override => "override",
        }
    }
}

/// The origin (default, intent or override) of each field of a [`FailurePolicy`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields are those of FailurePolicy")]
pub struct PolicySources {
    pub max_redelivery_count: PolicySource,
    pub ack_timeout_ms: PolicySource,
    pub base_redelivery_delay_ms: PolicySource,
    pub max_redelivery_delay_ms: PolicySource,
    pub backoff_strategy: PolicySource,
    pub dead_letter_topic: PolicySource,
    pub poison_policy: PolicySource,
}

/// The part of a failure policy that a worker may declare. `None` leaves that part as it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RetryPolicy {
    pub retries: Option<u32>,
    pub backoff_ms: Option<u64>,
}

/// The redelivery delay may grow to at least this many times a worker's first delay.
const BACKOFF_GROWTH: u64 = 16;

impl RetryPolicy {
    /// Returns `policy` with the parts that are declared.
    #[must_use]
    pub fn applied_to(self, policy: &FailurePolicy) -> FailurePolicy {
        let longest_ms = self.backoff_ms.unwrap_or(0).saturating_mul(BACKOFF_GROWTH);
        FailurePolicy {
            max_redelivery_count: self.retries.unwrap_or(policy.max_redelivery_count),
            base_redelivery_delay_ms: self.backoff_ms.unwrap_or(policy.base_redelivery_delay_ms),
            max_redelivery_delay_ms: longest_ms.max(policy.max_redelivery_delay_ms),
            ..policy.clone()
        }
    }
}

impl Default for FailurePolicy {
    fn default() -> FailurePolicy {
        FailurePolicy {
            max_redelivery_count: 5,
            ack_timeout_ms: 30_000,
            base_redelivery_delay_ms: 1_000,
            max_redelivery_delay_ms: 60_000,
            backoff_strategy: Backoff::Exponential,
            dead_letter_topic: None,
            poison_policy: PoisonPolicy::Block,
        }
    }
}

impl FailurePolicy {
    /// Returns where the value of each field comes from: an override, the topic's intent (workload
    /// profile) or the built-in default. `inherited` is the policy that the topic gives new
    /// subscriptions, and `from_intent` says whether that derives from an intent.
    pub fn sources(&self, inherited: &FailurePolicy, from_intent: bool) -> PolicySources {
        let source = |is_same: bool, can_be_intent: bool| match (is_same, can_be_intent) {
            (false, _) => PolicySource::Override,
            (true, true) if from_intent => PolicySource::Intent,
            (true, _) => PolicySource::Fallback,
        };
        let own = self;
        let given = inherited;
        PolicySources {
            max_redelivery_count: source(
                own.max_redelivery_count == given.max_redelivery_count,
                true,
            ),
            ack_timeout_ms: source(own.ack_timeout_ms == given.ack_timeout_ms, false),
            base_redelivery_delay_ms: source(
                own.base_redelivery_delay_ms == given.base_redelivery_delay_ms,
                true,
            ),
            max_redelivery_delay_ms: source(
                own.max_redelivery_delay_ms == given.max_redelivery_delay_ms,
                false,
            ),
            backoff_strategy: source(own.backoff_strategy == given.backoff_strategy, false),
            dead_letter_topic: source(own.dead_letter_topic == given.dead_letter_topic, true),
            poison_policy: source(own.poison_policy == given.poison_policy, true),
        }
    }

    /// Returns the redelivery delay in milliseconds after delivery `attempt` (counted from 1)
    /// failed. A delay requested by the client is a lower bound, and `max_redelivery_delay_ms` caps
    /// the result.
    pub fn redelivery_delay_ms(&self, attempt: u32, requested_ms: Option<u64>) -> u64 {
        let backoff_ms = match self.backoff_strategy {
            Backoff::Fixed => self.base_redelivery_delay_ms,
            Backoff::Exponential => {
                let factor = 1_u64.checked_shl(attempt.saturating_sub(1)).unwrap_or(u64::MAX);
                self.base_redelivery_delay_ms.saturating_mul(factor)
            }
        };
        backoff_ms.max(requested_ms.unwrap_or(0)).min(self.max_redelivery_delay_ms)
    }

    /// Returns whether a message that failed on delivery `attempt` has no redeliveries left.
    pub fn is_exhausted(&self, attempt: u32) -> bool {
        attempt > self.max_redelivery_count
    }

    /// Checks that the fields of the policy are consistent.
    ///
    /// # Errors
    /// Returns [`Invalid`](crate::FaultKind::Invalid), naming the offending field.
    pub fn check(&self) -> Result<(), Fault> {
        if self.ack_timeout_ms == 0 {
            return Err(Fault::invalid("ack_timeout_ms is 0; every delivery would fail at once"));
        }
        if self.poison_policy == PoisonPolicy::DeadLetter && self.dead_letter_topic.is_none() {
            return Err(Fault::invalid(
                "poison policy `dead_letter` requires dead_letter_topic to be set",
            ));
        }
        if self.poison_policy == PoisonPolicy::None {
            return Err(Fault::invalid(
                "poison policy `none` is for NonReliable topics; use dead_letter, block or drop",
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exponential_delays_double_up_to_the_cap_and_never_overflow() {
        let policy = FailurePolicy::default();
        let delays: Vec<u64> =
            (1..=8).map(|attempt| policy.redelivery_delay_ms(attempt, None)).collect();
        assert_eq!(delays, [1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 60_000, 60_000]);
        for attempt in [0, 63, 64, 65, 66, u32::MAX] {
            let delay = policy.redelivery_delay_ms(attempt, None);
            assert!((1_000..=60_000).contains(&delay), "attempt {attempt}: {delay}");
        }
    }

    #[test]
    fn a_clients_delay_is_a_floor_and_capped() {
        let fixed = FailurePolicy { backoff_strategy: Backoff::Fixed, ..FailurePolicy::default() };
        assert_eq!(fixed.redelivery_delay_ms(9, None), 1_000);
        assert_eq!(fixed.redelivery_delay_ms(9, Some(0)), 1_000);
        assert_eq!(fixed.redelivery_delay_ms(9, Some(2_500)), 2_500);
        assert_eq!(fixed.redelivery_delay_ms(9, Some(u64::MAX)), 60_000);
    }

    #[test]
    fn max_redelivery_count_counts_redeliveries() {
        let policy = FailurePolicy { max_redelivery_count: 2, ..FailurePolicy::default() };
        assert!(!policy.is_exhausted(1) && !policy.is_exhausted(2) && policy.is_exhausted(3));
        let none = FailurePolicy { max_redelivery_count: 0, ..policy };
        assert!(none.is_exhausted(1), "with 0 the first failure is terminal");
    }

    #[test]
    fn a_policy_that_cannot_work_is_refused() {
        let policy = FailurePolicy::default();
        assert!(policy.check().is_ok());
        let no_target = FailurePolicy { poison_policy: PoisonPolicy::DeadLetter, ..policy.clone() };
        assert!(no_target.check().is_err());
        assert!(FailurePolicy { ack_timeout_ms: 0, ..policy }.check().is_err());
    }

    #[test]
    fn each_field_reports_its_source() {
        use PolicySource::{Fallback, Intent, Override};
        let inherited = FailurePolicy { max_redelivery_count: 3, ..FailurePolicy::default() };
        let set = FailurePolicy { ack_timeout_ms: 7, ..inherited.clone() };
        let sources = set.sources(&inherited, true);
        assert_eq!(
            [sources.max_redelivery_count, sources.ack_timeout_ms, sources.backoff_strategy],
            [Intent, Override, Fallback]
        );
        let sources = set.sources(&inherited, false);
        assert_eq!([sources.max_redelivery_count, sources.poison_policy], [Fallback; 2]);
    }
}
