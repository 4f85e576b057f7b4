//! The consumers of a subscription, and the choice of which one receives the next message.
//!
//! Both the reliable delivery engine and the in-memory fan-out use it. The
//! [`dispatcher`](super::dispatcher) decides which message is next.

use super::glob;
use super::ring::HashRing;
use crate::ids::{ConsumerId, Tick};
use crate::policy::SubscriptionType;
use crate::small_map::SmallMap;
use std::fmt;

/// How long a consumer that has subscribed but not yet opened its message stream is treated as
/// connected, in milliseconds. Clients normally open the stream immediately.
pub const OPEN_GRACE_MS: u64 = 10_000;

/// The consumers of one subscription.
#[derive(Debug, Clone, Default)]
pub struct ConsumerSet {
    by_id: SmallMap<ConsumerId, AttachedConsumer>,
    /// The connected consumers, keyed by the sequence number that records the order in which they
    /// joined.
    open_by_position: SmallMap<u64, ConsumerId>,
    /// The last sequence number given to a joining consumer.
    last_position: u64,
    /// The consumer that receives all messages in `Exclusive` and `Failover`. It stays active while
    /// its stream is open.
    active: Option<ConsumerId>,
    /// The join sequence number of the consumer that received the last message in the `Shared`
    /// round-robin.
    served: Option<u64>,
    /// The hash rings that assign keys to consumers, built on first use.
    rings: Option<Box<KeyRings>>,
}

/// The consistent hash rings of the consumers with an open stream.
#[derive(Debug, Clone, Default)]
struct KeyRings {
    /// The hash ring of the consumers that have no key filters.
    unfiltered: HashRing,
    /// The hash ring of the consumers that have key filters.
    filtered: HashRing,
}

impl KeyRings {
    fn of(&mut self, member: &AttachedConsumer) -> &mut HashRing {
        if member.key_filters.is_empty() { &mut self.unfiltered } else { &mut self.filtered }
    }
}

#[derive(Debug, Clone)]
struct AttachedConsumer {
    key_filters: Vec<String>,
    /// A sequence number that orders consumers by when they joined. A consumer that disconnects
    /// gets a new one, which puts it last.
    position: u64,
    is_open: bool,
    /// The deadline by which a newly subscribed consumer must open its stream. Until then it is
    /// treated as connected.
    expected_until: Option<Tick>,
}

impl AttachedConsumer {
    fn accepts(&self, key: &str) -> bool {
        self.key_filters.is_empty() || self.key_filters.iter().any(|glob| glob::matches(glob, key))
    }
}

/// The result of choosing a consumer for a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConsumerPick {
    /// The message goes to this consumer.
    To(ConsumerId),
    /// The message is assigned to this consumer, but must wait because its send queue is full.
    Full(ConsumerId),
    /// Consumers are attached, but the message's key matches none of their filters.
    NoMatch,
    /// No eligible consumer has an open stream. A reliable topic keeps the message, and a
    /// non-reliable one drops it.
    NoConsumer,
}

/// The error for a consumer that tries to join an `Exclusive` subscription that is in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExclusiveConflict {
    /// The consumer that is using the exclusive subscription.
    pub holder: ConsumerId,
}

impl fmt::Display for ExclusiveConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the subscription is exclusive and consumer `{}` holds it; \
             close that one or use another subscription",
            self.holder
        )
    }
}

impl ConsumerSet {
    /// Adds a consumer, or replaces the key filters of one that is already attached.
    pub fn attach(&mut self, now: Tick, consumer: ConsumerId, key_filters: Vec<String>) {
        let mut member = match self.by_id.remove(&consumer) {
            Some(member) => {
                self.leave_ring(consumer, &member);
                AttachedConsumer { key_filters, ..member }
            }
            None => AttachedConsumer {
                key_filters,
                position: self.next_position(),
                is_open: false,
                expected_until: None,
            },
        };
        if member.is_open {
            self.join_ring(consumer, &member);
        } else {
            member.expected_until = Some(now.after_ms(OPEN_GRACE_MS));
        }
        self.by_id.insert(consumer, member);
    }

    /// Records that a consumer has opened its message stream. An unknown consumer is first added,
    /// without key filters.
    pub fn open(&mut self, consumer: ConsumerId) {
        let mut member = self.by_id.remove(&consumer).unwrap_or_else(|| AttachedConsumer {
            key_filters: Vec::new(),
            position: self.next_position(),
            is_open: false,
            expected_until: None,
        });
        if !member.is_open {
            member.is_open = true;
            self.open_by_position.insert(member.position, consumer);
            self.join_ring(consumer, &member);
        }
        member.expected_until = None;
        self.by_id.insert(consumer, member);
        self.elect();
    }

    /// Records that a consumer's message stream has closed, and moves the consumer to the end of
    /// the failover and round-robin order.
    pub fn close(&mut self, consumer: ConsumerId) {
        let position = self.next_position();
        let Some(mut member) = self.by_id.remove(&consumer) else { return };
        self.leave_ring(consumer, &member);
        self.open_by_position.remove(&member.position);
        member.position = position;
        member.is_open = false;
        member.expected_until = None;
        self.by_id.insert(consumer, member);
        self.elect();
    }

    /// Removes a consumer from the subscription.
    pub fn detach(&mut self, consumer: ConsumerId) {
        self.close(consumer);
        self.by_id.remove(&consumer);
    }

    /// Chooses the consumer for a message with `key` in a subscription of type `kind`. For
    /// `Shared`, a successful choice advances the round-robin.
    pub fn pick(
        &mut self,
        kind: SubscriptionType,
        key: &str,
        has_capacity: impl Fn(ConsumerId) -> bool,
    ) -> ConsumerPick {
        let owner = match kind {
            SubscriptionType::Shared => return self.next_in_turn(has_capacity),
            SubscriptionType::Exclusive | SubscriptionType::Failover => self.active,
            SubscriptionType::KeyShared => match self.owner(key) {
                None if self.may_be_wanted_later(key) => None,
                None => return ConsumerPick::NoMatch,
                owner => owner,
            },
        };
        match owner {
            Some(consumer) if has_capacity(consumer) => ConsumerPick::To(consumer),
            Some(consumer) => ConsumerPick::Full(consumer),
            None => ConsumerPick::NoConsumer,
        }
    }

    /// Returns whether an eligible consumer has capacity for the next message. Not for `KeyShared`
    /// subscriptions.
    pub fn has_available_consumer(
        &self,
        kind: SubscriptionType,
        has_capacity: impl Fn(ConsumerId) -> bool,
    ) -> bool {
        match kind {
            SubscriptionType::Shared => {
                self.open_by_position.values().any(|consumer| has_capacity(*consumer))
            }
            _ => self.active.is_some_and(has_capacity),
        }
    }

    /// Checks whether `consumer` may join a subscription of type `kind`.
    ///
    /// # Errors
    /// Returns [`ExclusiveConflict`] if the subscription is `Exclusive` and another consumer is
    /// live.
    pub fn admits(
        &self,
        kind: SubscriptionType,
        now: Tick,
        consumer: ConsumerId,
    ) -> Result<(), ExclusiveConflict> {
        if kind != SubscriptionType::Exclusive {
            return Ok(());
        }
        let mut others = self.by_id.iter().filter(|(id, _)| **id != consumer);
        match others.find(|(_, member)| is_live(member, now)) {
            Some((holder, _)) => Err(ExclusiveConflict { holder: *holder }),
            None => Ok(()),
        }
    }

    /// Returns whether any consumer has an open stream, or has just subscribed and may still open
    /// one.
    pub fn has_live(&self, now: Tick) -> bool {
        self.live(now) > 0
    }

    /// Returns the number of consumers that have an open stream, or have just subscribed and may
    /// still open one.
    pub fn live(&self, now: Tick) -> usize {
        self.by_id.values().filter(|member| is_live(member, now)).count()
    }

    /// Returns whether any consumer has an open stream.
    pub fn any_open(&self) -> bool {
        !self.open_by_position.is_empty()
    }

    /// Returns the consumers that have an open stream, in the order in which they joined.
    pub fn open_consumers(&self) -> impl Iterator<Item = ConsumerId> {
        self.open_by_position.values().copied()
    }

    /// Returns whether an attached consumer other than those of `excluded` accepts `key`.
    pub(super) fn others_accept(&self, excluded: &[ConsumerId], key: &str) -> bool {
        self.by_id.iter().any(|(id, member)| !excluded.contains(id) && member.accepts(key))
    }

    /// Returns the number of attached consumers, with or without a stream.
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Returns the consumer that receives all messages in an `Exclusive` or `Failover`
    /// subscription.
    pub fn active(&self) -> Option<ConsumerId> {
        self.active
    }

    /// Returns the consumer that a `Shared` subscription would [pick](Self::pick) next.
    pub(super) fn peek_in_turn(
        &self,
        has_capacity: impl Fn(ConsumerId) -> bool,
    ) -> Option<ConsumerId> {
        self.in_turn().map(|(_, consumer)| consumer).find(|consumer| has_capacity(*consumer))
    }

    /// Returns the connected consumers with their positions, in the order of the round-robin.
    fn in_turn(&self) -> impl Iterator<Item = (u64, ConsumerId)> {
        let start = self.served.map_or(0, |position| position.saturating_add(1));
        let turn = self.open_by_position.range(start..).chain(self.open_by_position.range(..start));
        turn.map(|(position, consumer)| (*position, *consumer))
    }

    fn next_in_turn(&mut self, has_capacity: impl Fn(ConsumerId) -> bool) -> ConsumerPick {
        // The usual single consumer needs no search for its turn.
        let free = if self.open_by_position.len() == 1 {
            let only = self.open_by_position.iter().next();
            only.map(|(position, consumer)| (*position, *consumer))
                .filter(|(_, consumer)| has_capacity(*consumer))
        } else {
            self.in_turn().find(|(_, consumer)| has_capacity(*consumer))
        };
        if let Some((position, consumer)) = free {
            self.served = Some(position);
            return ConsumerPick::To(consumer);
        }
        self.in_turn()
            .next()
            .map_or(ConsumerPick::NoConsumer, |(_, first)| ConsumerPick::Full(first))
    }

    /// Returns the connected consumer that owns `key`. Consumers with a matching filter take
    /// precedence over those without filters.
    fn owner(&mut self, key: &str) -> Option<ConsumerId> {
        let by_id = &self.by_id;
        let rings = self.rings.get_or_insert_with(|| {
            let mut rings = Box::<KeyRings>::default();
            for (consumer, member) in by_id.iter().filter(|(_, member)| member.is_open) {
                rings.of(member).insert(*consumer);
            }
            rings
        });
        let accepts_key =
            |consumer: ConsumerId| by_id.get(&consumer).is_some_and(|m| m.accepts(key));
        rings.filtered.owner(key, accepts_key).or_else(|| rings.unfiltered.owner(key, |_| true))
    }

    /// Returns whether a message with `key` must be kept rather than skipped: either a disconnected
    /// consumer accepts the key, or no consumer is connected at all.
    fn may_be_wanted_later(&self, key: &str) -> bool {
        self.open_by_position.is_empty() || self.by_id.values().any(|member| member.accepts(key))
    }

    fn elect(&mut self) {
        let is_open = |id: &ConsumerId| self.by_id.get(id).is_some_and(|member| member.is_open);
        if !self.active.as_ref().is_some_and(is_open) {
            self.active = self.open_by_position.values().next().copied();
        }
    }

    fn next_position(&mut self) -> u64 {
        self.last_position += 1;
        self.last_position
    }

    fn join_ring(&mut self, consumer: ConsumerId, member: &AttachedConsumer) {
        if let Some(rings) = &mut self.rings {
            rings.of(member).insert(consumer);
        }
    }

    fn leave_ring(&mut self, consumer: ConsumerId, member: &AttachedConsumer) {
        if let Some(rings) = &mut self.rings {
            rings.of(member).remove(consumer);
        }
    }
}

fn is_live(member: &AttachedConsumer, now: Tick) -> bool {
    member.is_open || member.expected_until.is_some_and(|until| now < until)
}

#[cfg(test)]
mod tests {
    use super::*;
    use SubscriptionType::{Exclusive, Failover, KeyShared, Shared};

    const A: ConsumerId = ConsumerId(1);
    const B: ConsumerId = ConsumerId(2);
    const C: ConsumerId = ConsumerId(3);

    fn open(consumers: &[ConsumerId]) -> ConsumerSet {
        let mut members = ConsumerSet::default();
        for consumer in consumers {
            members.attach(Tick(0), *consumer, Vec::new());
            members.open(*consumer);
        }
        members
    }

    fn filtered(filters: &[(ConsumerId, &[&str])]) -> ConsumerSet {
        let mut members = ConsumerSet::default();
        for (consumer, globs) in filters {
            members.attach(Tick(0), *consumer, globs.iter().map(|g| (*g).to_owned()).collect());
            members.open(*consumer);
        }
        members
    }

    #[test]
    fn shared_round_robin_skips_full_consumers() {
        let mut members = open(&[A, B, C]);
        let mut turn = |full: ConsumerId| members.pick(Shared, "k", |c| c != full);
        let none = ConsumerId(0);
        assert_eq!(
            [turn(none), turn(none), turn(none), turn(none)],
            [A, B, C, A].map(ConsumerPick::To)
        );
        assert_eq!([turn(B), turn(none)], [C, A].map(ConsumerPick::To));
        assert_eq!(members.pick(Shared, "k", |_| false), ConsumerPick::Full(B));
        assert_eq!(
            members.pick(Shared, "k", |_| true),
            ConsumerPick::To(B),
            "a failed pick must not advance the round-robin"
        );
        assert_eq!(open(&[]).pick(Shared, "k", |_| true), ConsumerPick::NoConsumer);
    }

    #[test]
    fn failover_switches_on_disconnect_and_a_reconnected_consumer_is_last() {
        let mut members = open(&[B, A, C]);
        assert_eq!(members.pick(Failover, "k", |_| true), ConsumerPick::To(B));
        assert_eq!(members.pick(Failover, "k", |_| false), ConsumerPick::Full(B));
        members.open(B);
        assert_eq!(members.active(), Some(B), "reopening its stream keeps a consumer active");
        members.close(B);
        members.open(B);
        assert_eq!(members.active(), Some(A));
        members.detach(A);
        assert_eq!(members.active(), Some(C));
        members.detach(C);
        assert_eq!(members.active(), Some(B));
    }

    #[test]
    fn the_first_to_attach_is_active_unless_another_already_is() {
        let mut members = ConsumerSet::default();
        for consumer in [B, A] {
            members.attach(Tick(0), consumer, Vec::new());
        }
        members.open(A);
        members.open(B);
        assert_eq!(members.active(), Some(A), "the active consumer is not pre-empted");
        members.close(A);
        assert_eq!(members.active(), Some(B));
    }

    #[test]
    fn exclusive_admits_another_consumer_after_the_holder_disconnects() {
        let mut members = ConsumerSet::default();
        assert_eq!(members.admits(Exclusive, Tick(0), A), Ok(()));
        members.attach(Tick(0), A, Vec::new());
        let refused = Err(ExclusiveConflict { holder: A });
        assert_eq!(members.admits(Exclusive, Tick(9_999), B), refused, "within the grace period");
        assert_eq!(members.admits(Exclusive, Tick(10_000), B), Ok(()), "grace period expired");
        members.open(A);
        assert_eq!(members.admits(Exclusive, Tick(1 << 40), B), refused);
        assert_eq!(members.admits(Exclusive, Tick(1 << 40), A), Ok(()), "the holder may rejoin");
        assert_eq!(members.admits(Shared, Tick(0), B), Ok(()));
        members.close(A);
        assert_eq!(members.admits(Exclusive, Tick(1), B), Ok(()));
        assert!(!members.has_live(Tick(1)));
    }

    #[test]
    fn filters_that_match_win_over_no_filters() {
        let mut members = filtered(&[(A, &["eu-*", "us-?"]), (B, &[])]);
        let mut to = |key: &str| members.pick(KeyShared, key, |_| true);
        for key in ["eu-1", "eu-2", "eu-", "us-1"] {
            assert_eq!(to(key), ConsumerPick::To(A), "{key}");
        }
        assert_eq!([to("us-12"), to("x"), to("")], [ConsumerPick::To(B); 3]);
    }

    #[test]
    fn a_key_is_unmatched_only_if_no_attached_consumer_accepts_it() {
        let mut members = filtered(&[(A, &["a*"]), (B, &["b*"])]);
        assert_eq!(members.pick(KeyShared, "c", |_| true), ConsumerPick::NoMatch);
        members.close(A);
        assert_eq!(
            members.pick(KeyShared, "a1", |_| true),
            ConsumerPick::NoConsumer,
            "the disconnected consumer may reconnect"
        );
        assert_eq!(members.pick(KeyShared, "c", |_| true), ConsumerPick::NoMatch);
        members.detach(A);
        assert_eq!(members.pick(KeyShared, "a1", |_| true), ConsumerPick::NoMatch);
        members.detach(B);
        assert_eq!(members.pick(KeyShared, "a1", |_| true), ConsumerPick::NoConsumer);
    }

    #[test]
    fn new_filters_apply_at_once_and_keep_the_stream() {
        let mut members = filtered(&[(A, &["a*"]), (B, &["b*"])]);
        members.attach(Tick(5), A, vec!["c*".to_owned()]);
        assert_eq!(members.pick(KeyShared, "c1", |_| true), ConsumerPick::To(A));
        assert_eq!(members.pick(KeyShared, "a1", |_| true), ConsumerPick::NoMatch);
        members.attach(Tick(5), A, Vec::new());
        assert_eq!(members.pick(KeyShared, "a1", |_| true), ConsumerPick::To(A));
        assert_eq!(members.pick(KeyShared, "b1", |_| true), ConsumerPick::To(B));
    }
}
