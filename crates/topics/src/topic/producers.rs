//! The producers attached to a topic. A producer is identified by its name, and an exclusive
//! producer blocks others while it is active.
//!
//! A producer id is derived from the topic and the name, so an unknown id that matches its name
//! belongs to a producer from before the last restart and is accepted.
//!
//! A producer whose token is revoked stays known, as released, for [`INACTIVITY_MAX_MS`]. If it
//! were forgotten at once, a publish that was already on its way would attach it again.

use super::message::AccessMode;
use danube_broker_access::token_ref::TokenRef;
use danube_core::name::ProducerName;
use danube_core::small_map::SmallMap;
use danube_core::{Fault, ProducerId, Tick, TopicId};
use std::sync::LazyLock;

/// Stands for all clients that publish without a producer. No derived id is as large.
pub(super) const ANONYMOUS: ProducerId = ProducerId(u64::MAX);
/// Names those clients in logs and histories. Their messages have no producer name.
pub static ANONYMOUS_NAME: LazyLock<ProducerName> =
    LazyLock::new(|| ProducerName::parse("anonymous").expect("a valid name"));

/// Inactivity timeout after which a producer counts as gone and an exclusive producer can be
/// replaced. Equals three health check intervals of the upstream clients.
const INACTIVITY_MAX_MS: u64 = 15_000;
/// Inactivity timeout for a streaming producer whose stream has closed. Short enough to unload the
/// topic promptly, and long enough for a client that opens one stream per message.
const STREAM_INACTIVITY_MAX_MS: u64 = 1_000;
/// Maximum number of producers tracked per topic. Beyond it, the least recently active one is
/// evicted; its next message reattaches it.
const REMEMBERED_MAX: usize = 10_000;
/// How many producers of a topic are not charged to the namespace's memory share, and are admitted
/// even if that share is exceeded.
const EXEMPT_PRODUCERS: usize = 8;
/// The estimated memory of an attached producer, with its name and token.
const ATTACHED_BYTES: usize = 256;

struct Producer {
    name: ProducerName,
    exclusive: bool,
    /// Whether the producer uses a stream, which keeps the topic loaded while it is open.
    is_streaming: bool,
    last_active: Tick,
    /// The token with which the producer last attached.
    token: Option<TokenRef>,
    /// Whether the producer's token was revoked. Until the producer attaches again, it occupies no
    /// slot, and publishes like an anonymous client.
    is_released: bool,
}

impl Producer {
    fn is_active(&self, now: Tick) -> bool {
        !self.is_released && now < self.inactive_at()
    }

    fn inactive_at(&self) -> Tick {
        self.last_active.after_ms(INACTIVITY_MAX_MS)
    }
}

/// The producers of one topic.
pub(super) struct Producers {
    topic: TopicId,
    by_id: SmallMap<ProducerId, Producer>,
    /// Maximum number of attached producers; 0 means unlimited.
    limit: u32,
    /// The producer that last attached exclusively.
    exclusive: Option<ProducerId>,
    /// Until when the last anonymous publish keeps the topic loaded.
    anonymous_until: Tick,
    /// Whether the namespace exceeded its share of `limits.subscription_bytes` at the last check.
    is_limited: bool,
}

impl Producers {
    pub(super) fn new(topic: TopicId, limit: u32) -> Producers {
        Producers {
            topic,
            by_id: SmallMap::default(),
            limit,
            exclusive: None,
            anonymous_until: Tick(0),
            is_limited: false,
        }
    }

    /// Sets the maximum number of producers. Producers that are already attached stay attached.
    pub(super) fn set_limit(&mut self, limit: u32) {
        self.limit = limit;
    }

    /// Sets whether the namespace exceeds its share. If it does, inactive producers are forgotten.
    pub(super) fn set_limited(&mut self, now: Tick, is_limited: bool) {
        self.is_limited = is_limited;
        if is_limited && self.by_id.len() > EXEMPT_PRODUCERS {
            self.forget_inactive(now);
        }
    }

    /// Returns the estimated memory that counts against the namespace's share.
    pub(super) fn counted_bytes(&self) -> u64 {
        (self.by_id.len().saturating_sub(EXEMPT_PRODUCERS) * ATTACHED_BYTES) as u64
    }

    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn ids(&self) -> Vec<ProducerId> {
        self.by_id.keys().copied().collect()
    }

    /// Attaches the producer `name`, or reattaches it if it is already known.
    ///
    /// # Errors
    /// `Precondition` if another producer is active and either of the two is exclusive; `Exhausted`
    /// if the topic is at its producer limit, or its namespace exceeds its share.
    pub(super) fn attach(
        &mut self,
        now: Tick,
        name: ProducerName,
        mode: AccessMode,
        token: Option<TokenRef>,
    ) -> Result<ProducerId, Fault> {
        let id = ProducerId::derive(self.topic, name.as_str());
        let exclusive = mode == AccessMode::Exclusive;
        let conflicting = self.by_id.iter().find(|(other, producer)| {
            **other != id && (exclusive || producer.exclusive) && producer.is_active(now)
        });
        if let Some((_, other)) = conflicting {
            return Err(Fault::precondition(format!(
                "producer `{name}` cannot attach: producer `{}` is attached{}; it can be \
                 replaced after {INACTIVITY_MAX_MS} ms of inactivity",
                other.name,
                if other.exclusive { " exclusively" } else { "" },
            )));
        }
        if self.is_limited && !self.by_id.contains_key(&id) {
            self.make_room_past_share(now)?;
        }
        if self.by_id.get(&id).is_none_or(|known| known.is_released) {
            let placed = || self.by_id.values().filter(|producer| !producer.is_released);
            if self.limit > 0 && placed().count() >= self.limit as usize {
                return Err(Fault::exhausted(format!(
                    "the topic has {} producers, its max_producers_per_topic; try again later",
                    self.limit
                )));
            }
            self.evict_one_if_full();
        }
        self.exclusive = exclusive.then_some(id).or(self.exclusive);
        let producer = Producer {
            name,
            exclusive,
            is_streaming: false,
            last_active: now,
            token,
            is_released: false,
        };
        self.by_id.insert(id, producer);
        Ok(id)
    }

    /// Sets the token of a producer that has none because a publish has reattached it. Returns
    /// whether the token was set.
    pub(super) fn claim(&mut self, id: ProducerId, token: impl FnOnce() -> TokenRef) -> bool {
        let producer = self.by_id.get_mut(&id);
        let unclaimed = producer.filter(|known| known.token.is_none() && !known.is_released);
        let Some(producer) = unclaimed else { return false };
        producer.token = Some(token());
        true
    }

    /// Frees the slots of the producers whose tokens `is_revoked` selects.
    pub(super) fn release(&mut self, now: Tick, is_revoked: impl Fn(Option<&TokenRef>) -> bool) {
        for producer in self.by_id.values_mut() {
            if is_revoked(producer.token.as_ref()) {
                producer.token = None;
                producer.is_released = true;
                producer.last_active = now;
            }
        }
    }

    /// Forgets the producers with revoked tokens that have timed out. Returns when the next such
    /// producer times out.
    pub(super) fn forget_released(&mut self, now: Tick) -> Option<Tick> {
        self.by_id.retain(|_, producer| !producer.is_released || now < producer.inactive_at());
        self.by_id.values().filter(|producer| producer.is_released).map(Producer::inactive_at).min()
    }

    /// Frees the place of a shared producer under the limit. Its next publish would reattach it.
    pub(super) fn detach(&mut self, id: ProducerId) {
        if self.by_id.get(&id).is_some_and(|producer| !producer.exclusive) && self.limit > 0 {
            self.by_id.remove(&id);
        }
    }

    /// Records a publish by producer `id`, reattaching the producer if it is unknown.
    ///
    /// # Errors
    /// Those of [`Producers::attach`], and `Invalid` if `id` does not match `name`.
    pub(super) fn record_publish(
        &mut self,
        now: Tick,
        id: ProducerId,
        name: &ProducerName,
    ) -> Result<(), Fault> {
        if let Some(producer) = self.by_id.get_mut(&id) {
            if producer.is_released {
                return self.record_anonymous(now);
            }
            producer.last_active = now;
            return Ok(());
        }
        if id == ANONYMOUS {
            return self.record_anonymous(now);
        }
        if ProducerId::derive(self.topic, name.as_str()) != id {
            return Err(Fault::invalid(format!(
                "producer id {id} does not belong to producer `{name}` on this topic; \
                 create the producer again"
            )));
        }
        self.attach(now, name.clone(), AccessMode::Shared, None).map(|_| ())
    }

    fn record_anonymous(&mut self, now: Tick) -> Result<(), Fault> {
        let active = self.exclusive.filter(|id| self.is_active(now, *id));
        if let Some(holder) =
            active.and_then(|id| self.by_id.get(&id)).filter(|holder| holder.exclusive)
        {
            return Err(Fault::precondition(format!(
                "cannot publish: producer `{}` is attached exclusively, until it has been inactive \
                 for {INACTIVITY_MAX_MS} ms",
                holder.name
            )));
        }
        self.anonymous_until = now.after_ms(INACTIVITY_MAX_MS);
        Ok(())
    }

    /// Records activity by producer `id`. Returns whether the producer is attached.
    pub(super) fn record_activity(&mut self, now: Tick, id: ProducerId) -> bool {
        self.by_id.get_mut(&id).map(|producer| producer.last_active = now).is_some()
    }

    /// Marks a producer as streaming, so that it counts as gone soon after its stream closes.
    pub(super) fn mark_streaming(&mut self, id: ProducerId) {
        if let Some(producer) = self.by_id.get_mut(&id) {
            producer.is_streaming = true;
        }
    }

    /// Returns whether the producer was active within [`INACTIVITY_MAX_MS`].
    pub(super) fn is_active(&self, now: Tick, id: ProducerId) -> bool {
        self.by_id.get(&id).is_some_and(|producer| producer.is_active(now))
    }

    /// Returns the number of producers that were active within [`INACTIVITY_MAX_MS`].
    pub(super) fn active_count(&self, now: Tick) -> usize {
        self.by_id.values().filter(|producer| producer.is_active(now)).count()
    }

    /// Returns whether every producer's inactivity timeout has expired. The caller must check
    /// separately for open streams.
    pub(super) fn all_inactive(&self, now: Tick) -> bool {
        if now < self.anonymous_until {
            return false;
        }
        self.by_id.values().all(|producer| {
            let has_short_timeout = producer.is_streaming && !producer.exclusive;
            let timeout_ms =
                if has_short_timeout { STREAM_INACTIVITY_MAX_MS } else { INACTIVITY_MAX_MS };
            now >= producer.last_active.after_ms(timeout_ms)
        })
    }

    /// Forgets the inactive producers, except an exclusive one, whose next publish would reattach
    /// it as shared.
    fn forget_inactive(&mut self, now: Tick) {
        let exclusive = self.exclusive;
        self.by_id.retain(|id, producer| now < producer.inactive_at() || exclusive == Some(*id));
    }

    fn make_room_past_share(&mut self, now: Tick) -> Result<(), Fault> {
        if self.by_id.len() >= EXEMPT_PRODUCERS {
            self.forget_inactive(now);
        }
        if self.by_id.len() < EXEMPT_PRODUCERS {
            return Ok(());
        }
        Err(Fault::exhausted(format!(
            "the topic has {} active producers, and its namespace exceeds its share of \
             limits.subscription_bytes; reuse the names of producers, or raise that setting",
            self.by_id.len()
        )))
    }

    fn evict_one_if_full(&mut self) {
        if self.by_id.len() < REMEMBERED_MAX {
            return;
        }
        let least_recent = self.by_id.iter().min_by_key(|(_, producer)| producer.last_active);
        if let Some(id) = least_recent.map(|(id, _)| *id) {
            self.by_id.remove(&id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> ProducerName {
        ProducerName::parse(text).expect("well formed")
    }

    #[test]
    fn attaching_a_name_twice_returns_the_same_producer() {
        let mut producers = Producers::new(TopicId(3), 0);
        let first =
            producers.attach(Tick(0), name("p"), AccessMode::Shared, None).expect("no conflict");
        let again =
            producers.attach(Tick(9), name("p"), AccessMode::Shared, None).expect("no conflict");
        assert_eq!((first, producers.len()), (again, 1));
    }

    #[test]
    fn exclusive_producer_blocks_others_until_it_is_inactive() {
        let mut producers = Producers::new(TopicId(3), 0);
        let id =
            producers.attach(Tick(0), name("a"), AccessMode::Exclusive, None).expect("no conflict");
        let refusal = producers.attach(Tick(10), name("b"), AccessMode::Shared, None);
        assert!(
            refusal.expect_err("`a` is exclusive").message.contains("`a` is attached exclusively")
        );
        assert!(producers.record_activity(Tick(10_000), id));
        assert!(producers.attach(Tick(20_000), name("b"), AccessMode::Shared, None).is_err());
        assert!(producers.attach(Tick(25_000), name("b"), AccessMode::Shared, None).is_ok());
    }

    #[test]
    fn anonymous_publishes_take_no_place_and_yield_to_an_exclusive_producer() {
        let mut producers = Producers::new(TopicId(3), 1);
        assert_eq!(producers.record_publish(Tick(0), ANONYMOUS, &ANONYMOUS_NAME), Ok(()));
        assert_eq!([1, 15_000].map(|now| producers.all_inactive(Tick(now))), [false, true]);
        producers.attach(Tick(0), name("a"), AccessMode::Exclusive, None).expect("no conflict");
        let publish = |now| producers.record_publish(Tick(now), ANONYMOUS, &ANONYMOUS_NAME).is_ok();
        assert_eq!([14_999, 15_000].map(publish), [false, true]);
    }

    #[test]
    fn a_late_publish_does_not_give_a_released_producer_its_place_back() {
        let mut producers = Producers::new(TopicId(3), 1);
        let now = Tick(0);
        let id = producers.attach(now, name("a"), AccessMode::Exclusive, None).expect("the first");
        producers.release(now, |_| true);
        assert_eq!(producers.record_publish(now, id, &name("a")), Ok(()));
        producers.attach(now, name("b"), AccessMode::Exclusive, None).expect("the place is free");
        assert!(producers.record_publish(now, id, &name("a")).is_err());
        let over = producers.attach(Tick(15_000), name("a"), AccessMode::Shared, None);
        assert!(over.expect_err("limit").message.contains("max_producers_per_topic"));
    }

    #[test]
    fn a_released_producer_is_forgotten_after_its_timeout() {
        let mut producers = Producers::new(TopicId(3), 0);
        producers.attach(Tick(0), name("a"), AccessMode::Shared, None).expect("no conflict");
        producers.release(Tick(20_000), |_| true);
        let kept = producers.attach(Tick(20_000), name("b"), AccessMode::Shared, None);
        assert_eq!(producers.forget_released(Tick(34_999)), Some(Tick(35_000)));
        assert_eq!(producers.forget_released(Tick(35_000)), None);
        assert_eq!(producers.ids(), [kept.expect("no conflict")]);
    }

    #[test]
    fn past_the_share_a_new_producer_can_only_replace_inactive_ones() {
        let mut producers = Producers::new(TopicId(3), 0);
        let publish = |producers: &mut Producers, now: u64, number: usize| {
            let name = name(&format!("p{number}"));
            let id = ProducerId::derive(TopicId(3), name.as_str());
            producers.record_publish(Tick(now), id, &name)
        };
        (0..10).for_each(|number| publish(&mut producers, 0, number).expect("not limited"));
        assert_eq!(producers.counted_bytes(), 512);
        producers.set_limited(Tick(1), true);
        let refusal = publish(&mut producers, 1, 10).expect_err("all are active");
        assert!(refusal.message.contains("limits.subscription_bytes"), "{refusal}");
        assert_eq!(publish(&mut producers, 1, 0), Ok(()));
        assert_eq!(publish(&mut producers, 15_000, 10), Ok(()));
        assert_eq!((producers.len(), producers.counted_bytes()), (2, 0));
    }

    #[test]
    fn publish_reattaches_a_producer_from_before_a_restart() {
        let mut producers = Producers::new(TopicId(3), 1);
        let id = ProducerId::derive(TopicId(3), "p");
        assert!(producers.record_publish(Tick(0), id, &name("p")).is_ok());
        assert!(producers.record_publish(Tick(0), ProducerId(id.0 ^ 1), &name("p")).is_err());
        let over = producers.attach(Tick(0), name("q"), AccessMode::Shared, None);
        assert!(over.expect_err("limit").message.contains("max_producers_per_topic"));
    }
}
