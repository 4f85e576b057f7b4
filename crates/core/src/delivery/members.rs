//! The consumers of a subscription, and the choice of which one receives the next message.
//!
//! Both the reliable delivery engine and the in-memory fan-out use it. The
//! [`dispatcher`](super::dispatcher) decides which message is next.

use super::owners::{KeyOwners, KeySelection};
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
    /// round-robin, or 0.
    served: u64,
    /// The assignment of keys to consumers, built on first use.
    owners: Option<Box<KeyOwners>>,
    /// The number of consumers that are known to be upstream clients.
    upstream_len: u32,
    /// Whether a consumer has been removed, so that it is unknown which keys are wanted.
    has_forgotten: bool,
}

#[derive(Debug, Clone)]
struct AttachedConsumer {
    key_filters: Vec<String>,
    /// A sequence number that orders consumers by when they joined. A consumer that disconnects
    /// gets a new one, which puts it last.
    position: u64,
    is_open: bool,
    /// Whether its latest stream was that of an upstream client.
    is_upstream: bool,
    /// The deadline by which a newly subscribed consumer must open its stream. Until then it is
    /// treated as connected.
    expected_until: Option<Tick>,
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
    /// Adds a consumer, or replaces the key filters of one that is already attached. Returns
    /// whether an attached consumer has changed its filters.
    pub fn attach(&mut self, now: Tick, consumer: ConsumerId, key_filters: Vec<String>) -> bool {
        let known = self.by_id.remove(&consumer);
        let has_changed = known.as_ref().is_some_and(|member| member.key_filters != key_filters);
        let mut member = match known {
            Some(member) if has_changed => self.change_filters(consumer, member, key_filters),
            Some(member) => member,
            None => self.new_member(consumer, key_filters),
        };
        if !member.is_open {
            member.expected_until = Some(now.after_ms(OPEN_GRACE_MS));
        }
        self.by_id.insert(consumer, member);
        has_changed
    }

    fn new_member(&mut self, consumer: ConsumerId, key_filters: Vec<String>) -> AttachedConsumer {
        if let Some(owners) = &mut self.owners {
            owners.attach(consumer, &key_filters);
        }
        AttachedConsumer {
            key_filters,
            position: self.next_position(),
            is_open: false,
            is_upstream: false,
            expected_until: None,
        }
    }

    fn change_filters(
        &mut self,
        consumer: ConsumerId,
        member: AttachedConsumer,
        key_filters: Vec<String>,
    ) -> AttachedConsumer {
        if let Some(owners) = &mut self.owners {
            if member.is_open {
                owners.disconnect(consumer, &member.key_filters);
            }
            owners.detach(consumer, &member.key_filters);
            owners.attach(consumer, &key_filters);
            if member.is_open {
                owners.connect(consumer, &key_filters);
            }
        }
        AttachedConsumer { key_filters, ..member }
    }

    /// Records that a consumer has opened its message stream. An unknown consumer is first added,
    /// without key filters.
    pub fn open(&mut self, consumer: ConsumerId) {
        let known = self.by_id.remove(&consumer);
        let mut member = known.unwrap_or_else(|| self.new_member(consumer, Vec::new()));
        if !member.is_open {
            member.is_open = true;
            self.open_by_position.insert(member.position, consumer);
            if let Some(owners) = &mut self.owners {
                owners.connect(consumer, &member.key_filters);
            }
        }
        member.expected_until = None;
        self.by_id.insert(consumer, member);
        self.elect();
    }

    /// Records whether an attached consumer is an upstream client.
    pub(super) fn set_upstream(&mut self, consumer: ConsumerId, is_upstream: bool) {
        if let Some(member) = self.by_id.get_mut(&consumer) {
            self.upstream_len -= u32::from(std::mem::replace(&mut member.is_upstream, is_upstream));
            self.upstream_len += u32::from(is_upstream);
        }
    }

    /// Returns whether a consumer is connected, and all that have ever attached are known to be
    /// upstream clients.
    pub(super) fn has_only_upstream(&self) -> bool {
        self.upstream_len as usize == self.by_id.len() && !self.has_forgotten && self.any_open()
    }

    /// Records that a consumer's message stream has closed, and moves the consumer to the end of
    /// the failover and round-robin order.
    pub fn close(&mut self, consumer: ConsumerId) {
        let position = self.next_position();
        let Some(member) = self.by_id.get_mut(&consumer) else { return };
        if let Some(owners) = self.owners.as_mut().filter(|_| member.is_open) {
            owners.disconnect(consumer, &member.key_filters);
        }
        self.open_by_position.remove(&member.position);
        member.position = position;
        member.is_open = false;
        member.expected_until = None;
        self.elect();
    }

    /// Removes a consumer from the subscription.
    pub fn detach(&mut self, consumer: ConsumerId) {
        self.close(consumer);
        let Some(member) = self.by_id.remove(&consumer) else { return };
        self.upstream_len -= u32::from(member.is_upstream);
        self.has_forgotten = true;
        if let Some(owners) = &mut self.owners {
            owners.detach(consumer, &member.key_filters);
        }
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
            SubscriptionType::KeyShared => match self.key_owners().owner(key) {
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
        self.any_open() || self.live(now) > 0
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

    /// Returns the key filters of a consumer, or `*` if it has none.
    pub(super) fn filters_of(&self, consumer: ConsumerId) -> impl Iterator<Item = &str> {
        let filters = self.by_id.get(&consumer).map_or(&[][..], |member| &member.key_filters);
        filters.iter().map(String::as_str).chain(filters.is_empty().then_some("*"))
    }

    /// Returns the [filters](Self::filters_of) of all consumers that have an open stream.
    pub(super) fn connected_filters(&self) -> impl Iterator<Item = &str> {
        self.open_consumers().flat_map(|consumer| self.filters_of(consumer))
    }

    /// Returns sets of keys that include all that a connected consumer owns. They are empty if no
    /// key has been assigned yet.
    pub(super) fn keys_of(&self, consumer: ConsumerId) -> Vec<KeySelection<'_>> {
        match (&self.owners, self.by_id.get(&consumer)) {
            (Some(owners), Some(member)) => owners.keys_of(consumer, &member.key_filters),
            _ => Vec::new(),
        }
    }

    /// Returns whether a connected consumer accepts `key`. Some key must have been assigned before.
    pub(super) fn has_owner(&self, key: &str) -> bool {
        self.owners.as_ref().is_some_and(|owners| owners.owner(key).is_some())
    }

    pub fn is_attached(&self, consumer: ConsumerId) -> bool {
        self.by_id.contains_key(&consumer)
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
        let start = self.served.saturating_add(1);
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
            self.served = position;
            return ConsumerPick::To(consumer);
        }
        self.in_turn()
            .next()
            .map_or(ConsumerPick::NoConsumer, |(_, first)| ConsumerPick::Full(first))
    }

    fn key_owners(&mut self) -> &KeyOwners {
        self.owners.get_or_insert_with(|| {
            let mut owners = Box::<KeyOwners>::default();
            for (consumer, member) in self.by_id.iter() {
                owners.attach(*consumer, &member.key_filters);
                if member.is_open {
                    owners.connect(*consumer, &member.key_filters);
                }
            }
            owners
        })
    }

    /// Returns whether a disconnected consumer accepts `key`, or no consumer is connected at all.
    fn may_be_wanted_later(&mut self, key: &str) -> bool {
        !self.any_open() || self.key_owners().is_wanted(key)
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
