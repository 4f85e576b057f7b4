//! The dispatcher for `Shared` subscriptions whose tasks have priorities, or fairness keys with
//! weights and limits.
//!
//! Each key has a queue with one list per priority. Within a priority, keys are served by
//! start-time fair queueing (Goyal, Vin, Cheng 1996): a delivery advances its key's virtual time by
//! cost divided by weight, and the key with the lowest virtual time is next. Weighted priorities
//! use the same rule. A rate limit is a token bucket, stored as the time at which it is full again.
//! A *continuation* resumes an attempt after a wait. It takes no token, and waits for none.
//!
//! Invariant: a key is scheduled exactly while it has a ready message and is within its limits, so
//! a throttled key does not slow down the others.

use super::bodies::READ_LEN_MAX;
use super::dispatcher::interned_bytes;
use super::list::SlotList;
use super::slot::{KeyId, NIL, SlotId, Slots};
use crate::ids::Tick;
use crate::task::{KeyLimits, Priority, PriorityMode, QueuePolicy, TaskOptions};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Maximum number of messages that fair scheduling reads ahead from the log and chooses among.
pub(super) const FAIR_LOOKAHEAD: u32 = 1 << 20;

const LEVELS: usize = Priority::ALL.len();
/// How far one delivery of cost 1 advances the virtual time of a key of weight 1 in fair queueing.
/// It is divisible by every weight up to 16, which avoids rounding.
const STRIDE: u128 = 720_720;
const NANOS_PER_MS: u128 = 1_000_000;

/// The sort key of a fairness key in the fair queueing schedule: its virtual start time, then the
/// order in which it was scheduled as a tie-breaker.
type SchedulePosition = (u128, u64);

#[derive(Debug, Clone, Default)]
pub(super) struct FairDispatcher {
    policy: Arc<QueuePolicy>,
    key_ids: BTreeMap<Arc<str>, KeyId>,
    queues: Vec<FairKeyQueue>,
    unused: Vec<KeyId>,
    /// The estimated memory of the keys in use.
    key_bytes: usize,
    /// The priority, cost and insertion order of each message, indexed by slot id.
    ranks: Vec<Rank>,
    /// The number of messages that were inserted. It wraps around.
    inserted: u32,
    levels: [PriorityLevel; LEVELS],
    /// The virtual clock for weighted scheduling among priority levels.
    clock: u128,
    arrivals: u64,
    /// When to revisit each fairness key: a rate-limited key when it may send again, and a key
    /// without messages when it can be freed.
    timers: BTreeSet<(Tick, KeyId)>,
    now: Tick,
    /// Whether dispatching is paused for all keys.
    is_paused: bool,
    /// Whether a requeued message goes behind the waiting ones.
    has_sqs_order: bool,
}

/// The properties that decide a message's dispatch order within its fairness key.
#[derive(Debug, Clone, Copy)]
struct Rank {
    priority: Priority,
    cost: u32,
    is_continuation: bool,
    /// The insertion number, which orders messages across a key's two lists: tasks that resume
    /// after a wait, and all others.
    sequence: u32,
}

#[derive(Debug, Clone, Default)]
struct PriorityLevel {
    schedule: BTreeMap<SchedulePosition, KeyId>,
    /// The virtual clock for scheduling among the keys of this priority level.
    clock: u128,
    /// The virtual time at which weighted scheduling next serves this priority level.
    next: u128,
}

#[derive(Debug, Clone)]
struct FairKeyQueue {
    key: Arc<str>,
    /// The weight, concurrency and rate limit that producers set in the attributes of this fairness
    /// key's latest messages.
    requested_limits: KeyLimits,
    ready: [SlotList; LEVELS],
    /// The key's ready tasks that resume an attempt after a wait, by priority. They are not in
    /// `ready`.
    continuations: [SlotList; LEVELS],
    /// Whether the key has reached its concurrency limit or its rate limit.
    is_limited: bool,
    /// The fairness key's position in the schedule of each priority level. The second element is 0
    /// while the key is not in that schedule.
    positions: [SchedulePosition; LEVELS],
    /// Number of pending messages with this fairness key, in any delivery state.
    held: u32,
    /// Number of messages with this fairness key that are in a send queue or in flight.
    out: u32,
    /// The time, in nanoseconds, at which the token bucket of the key's rate limit will be full
    /// again.
    full_at: u128,
    timer: Option<Tick>,
}

impl FairDispatcher {
    pub fn use_sqs_order(&mut self) {
        self.has_sqs_order = true;
    }

    pub fn set_policy(&mut self, policy: &Arc<QueuePolicy>) {
        let rate_changed = self.policy.per_key.rate != policy.per_key.rate;
        self.policy = Arc::clone(policy);
        for key in self.key_ids.values().copied().collect::<Vec<_>>() {
            if rate_changed {
                self.queues[key as usize].full_at = 0;
            }
            self.refresh(key);
        }
    }

    /// Interns a fairness key and returns its id. The caller must then insert a message with this
    /// key, or the id is never freed.
    pub fn key_id(&mut self, key: &Arc<str>) -> KeyId {
        if let Some(id) = self.key_ids.get(key) {
            return *id;
        }
        let queue = FairKeyQueue {
            key: Arc::clone(key),
            requested_limits: KeyLimits::default(),
            ready: [SlotList::EMPTY; LEVELS],
            continuations: [SlotList::EMPTY; LEVELS],
            is_limited: false,
            positions: [(0, 0); LEVELS],
            held: 0,
            out: 0,
            full_at: 0,
            timer: None,
        };
        let id = self.unused.pop().unwrap_or(self.queues.len() as KeyId);
        match self.queues.get_mut(id as usize) {
            Some(unused) => *unused = queue,
            None => self.queues.push(queue),
        }
        self.key_ids.insert(Arc::clone(key), id);
        self.key_bytes += interned_bytes::<FairKeyQueue>(key);
        id
    }

    pub fn key_bytes(&self) -> usize {
        self.key_bytes
    }

    pub fn key(&self, id: KeyId) -> Arc<str> {
        Arc::clone(&self.queues[id as usize].key)
    }

    /// Adds a message to the queue of its fairness key. A message that is already dispatched counts
    /// against the key's concurrency limit.
    pub fn insert(&mut self, slots: &mut Slots, id: SlotId, task: Option<&TaskOptions>) {
        let slot = *slots.get(id);
        let (priority, cost) =
            task.map_or_else(Default::default, |task| (task.priority, task.cost));
        self.inserted = self.inserted.wrapping_add(1);
        let rank = Rank { priority, cost, is_continuation: false, sequence: self.inserted };
        self.ranks.resize(self.ranks.len().max(id as usize + 1), rank);
        self.ranks[id as usize] = rank;
        let queue = &mut self.queues[slot.key as usize];
        queue.requested_limits =
            task.map_or(queue.requested_limits, |task| task.limits.or(queue.requested_limits));
        queue.held += 1;
        queue.out += u32::from(slot.state().is_out());
        if slot.is_ready() {
            queue.ready[priority as usize].insert_before(slots, id, NIL);
        }
        self.refresh(slot.key);
    }

    pub fn set_continuation(&mut self, slots: &mut Slots, id: SlotId, is_continuation: bool) {
        if self.ranks[id as usize].is_continuation == is_continuation {
            return;
        }
        let slot = *slots.get(id);
        if slot.is_ready() {
            self.list(slots, id).remove(slots, id);
        }
        self.ranks[id as usize].is_continuation = is_continuation;
        if slot.is_ready() {
            self.list(slots, id).insert_before(slots, id, NIL);
        }
        self.refresh(slot.key);
    }

    pub fn remove(&mut self, slots: &mut Slots, id: SlotId) {
        let slot = *slots.get(id);
        if slot.is_ready() {
            self.list(slots, id).remove(slots, id);
        }
        let queue = &mut self.queues[slot.key as usize];
        queue.held -= 1;
        queue.out -= u32::from(slot.state().is_out());
        self.refresh(slot.key);
    }

    /// Requeues a previously dispatched message ahead of the others with the same key and priority.
    /// In an SQS queue, it goes behind them.
    pub fn requeue(&mut self, slots: &mut Slots, id: SlotId) {
        let next = if self.has_sqs_order { NIL } else { self.list(slots, id).first };
        self.list(slots, id).insert_before(slots, id, next);
        self.refresh(slots.get(id).key);
    }

    pub fn take(&mut self, slots: &mut Slots, id: SlotId) {
        self.list(slots, id).remove(slots, id);
        self.refresh(slots.get(id).key);
    }

    /// Updates the count that a fairness key's concurrency limit applies to, when one of its
    /// messages is dispatched (`is_out`) or its delivery ends.
    pub fn set_out(&mut self, key: KeyId, is_out: bool) {
        let queue = &mut self.queues[key as usize];
        queue.out = if is_out { queue.out + 1 } else { queue.out - 1 };
        self.refresh(key);
    }

    /// Charges the message's cost to its key's virtual time and rate limit. `id` must come from
    /// [`first`](Self::first) and must be dispatched next.
    pub fn charge(&mut self, slots: &Slots, id: SlotId) {
        let Rank { priority, cost, is_continuation, .. } = self.ranks[id as usize];
        let rank = priority as usize;
        let cost = u128::from(cost.max(1));
        let queue = &mut self.queues[slots.get(id).key as usize];
        let level = &mut self.levels[rank];
        let limits = self.policy.limits(&queue.key).or(queue.requested_limits);
        level.schedule.remove(&queue.positions[rank]);
        level.clock = queue.positions[rank].0;
        let stride = (cost * STRIDE).div_ceil(limits.weight.unwrap_or(1).max(1).into());
        queue.positions[rank] = (level.clock + stride, 0);
        self.clock = self.clock.max(level.next);
        level.next = self.clock + (1 << rank);
        if let Some(rate) = limits.rate.filter(|_| !is_continuation) {
            let refill_nanos = cost * nanos(rate.period_ms) / u128::from(rate.count.max(1));
            queue.full_at = queue.full_at.max(nanos(self.now.0)).saturating_add(refill_nanos);
        }
    }

    /// Advances the dispatcher's clock, reschedules keys whose rate limit has recovered, and pauses
    /// or resumes dispatching.
    pub fn wake(&mut self, now: Tick, is_paused: bool) {
        self.now = now;
        self.is_paused = is_paused;
        while let Some(&(_, key)) = self.timers.first().filter(|(at, _)| *at <= now) {
            self.refresh(key);
        }
    }

    pub fn next_timer(&self) -> Option<Tick> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Returns the next message to dispatch under priority and fair scheduling.
    pub fn first(&self) -> Option<SlotId> {
        let mut waiting =
            (0..LEVELS).filter(|rank| !self.is_paused && !self.levels[*rank].schedule.is_empty());
        let rank = match self.policy.priorities {
            Some(PriorityMode::Weighted) => {
                waiting.min_by_key(|rank| self.levels[*rank].next.max(self.clock))?
            }
            Some(PriorityMode::Strict) | None => waiting.next()?,
        };
        let (_, key) = self.levels[rank].schedule.first_key_value()?;
        Some(self.head(*key, rank))
    }

    /// Returns the next message of a key that is scheduled at this priority.
    fn head(&self, key: KeyId, rank: usize) -> SlotId {
        let queue = &self.queues[key as usize];
        let continuation = queue.continuations[rank].first;
        let other = queue.ready[rank].first;
        if continuation == NIL {
            return other;
        }
        if other == NIL || queue.is_limited {
            return continuation;
        }
        let sequence = |id: SlotId| self.ranks[id as usize].sequence;
        let is_earlier = sequence(continuation).wrapping_sub(sequence(other)).cast_signed() < 0;
        if is_earlier { continuation } else { other }
    }

    /// Returns the message `first` and those likely to be dispatched after it, so that their bodies
    /// can be read together.
    pub fn upcoming(&self, slots: &Slots, first: SlotId) -> Vec<SlotId> {
        let rank = self.ranks[first as usize].priority as usize;
        let keys = self.levels[rank].schedule.values().take(READ_LEN_MAX as usize);
        let per_key = READ_LEN_MAX as usize / keys.len().max(1);
        let next_in_list = |id: &SlotId| Some(slots.get(*id).next).filter(|next| *next != NIL);
        let heads = keys.map(|key| self.head(*key, rank));
        heads
            .flat_map(|head| std::iter::successors(Some(head), next_in_list).take(per_key))
            .collect()
    }

    /// Returns the concurrency or rate limit that a fairness key has reached, if any.
    pub fn limit(&self, key: KeyId) -> Option<KeyLimit> {
        let queue = &self.queues[key as usize];
        let limits = self.policy.limits(&queue.key).or(queue.requested_limits);
        if let Some(max) = limits.concurrency.filter(|max| queue.out >= *max) {
            return Some(KeyLimit::Concurrency { max });
        }
        // One token is enough: a costlier message overdraws the bucket, which delays the next one.
        let rate = limits.rate?;
        let burst_nanos =
            nanos(rate.period_ms) - nanos(rate.period_ms) / u128::from(rate.count.max(1));
        let at = tick(queue.full_at.saturating_sub(burst_nanos));
        (self.now < at).then(|| KeyLimit::Rate { in_ms: at.0 - self.now.0 })
    }

    /// Returns the concurrency or rate limit of its fairness key that holds up a ready message, if
    /// any.
    pub fn limit_of(&self, slots: &Slots, id: SlotId) -> Option<KeyLimit> {
        let needs_token = !self.ranks[id as usize].is_continuation;
        self.limit(slots.get(id).key)
            .filter(|limit| needs_token || !matches!(limit, KeyLimit::Rate { .. }))
    }

    pub fn limits_concurrency(&self, key: KeyId) -> bool {
        let queue = &self.queues[key as usize];
        self.policy.limits(&queue.key).or(queue.requested_limits).concurrency.is_some()
    }

    /// Returns whether a fairness key has neither a concurrency limit nor a rate limit.
    pub fn is_unlimited(&self, key: &str) -> bool {
        let requested = self.key_ids.get(key).map(|id| self.queues[*id as usize].requested_limits);
        let limits = self.policy.limits(key).or(requested.unwrap_or_default());
        limits.concurrency.is_none() && limits.rate.is_none()
    }

    fn list(&mut self, slots: &Slots, id: SlotId) -> &mut SlotList {
        let rank = self.ranks[id as usize];
        let queue = &mut self.queues[slots.get(id).key as usize];
        let lists = if rank.is_continuation { &mut queue.continuations } else { &mut queue.ready };
        &mut lists[rank.priority as usize]
    }

    /// Adds a fairness key to the schedule or removes it, depending on whether it can send now, and
    /// resets its timer. Frees the key once it has no messages and its rate limit has recovered.
    fn refresh(&mut self, key: KeyId) {
        let limit = self.limit(key);
        let queue = &mut self.queues[key as usize];
        queue.is_limited = limit.is_some();
        for (rank, (level, position)) in
            self.levels.iter_mut().zip(&mut queue.positions).enumerate()
        {
            let is_scheduled = position.1 > 0;
            let has_continuation = !queue.continuations[rank].is_empty();
            let is_eligible = match limit {
                None => has_continuation || !queue.ready[rank].is_empty(),
                Some(KeyLimit::Rate { .. }) => has_continuation,
                Some(KeyLimit::Concurrency { .. }) => false,
            };
            if is_eligible && !is_scheduled {
                self.arrivals += 1;
                // Start one round after the current turn. Otherwise a stream of new keys would keep
                // the virtual clock from advancing.
                *position = (
                    if position.0 > level.clock { position.0 } else { level.clock + STRIDE },
                    self.arrivals,
                );
                level.schedule.insert(*position, key);
            } else if is_scheduled && !is_eligible {
                level.schedule.remove(position);
                position.1 = 0;
            }
        }
        let timer = match limit {
            // Keep an empty key until its bucket has refilled, so that the rate limit cannot be
            // reset.
            _ if queue.held == 0 => Some(tick(queue.full_at)).filter(|full| self.now < *full),
            Some(KeyLimit::Rate { in_ms }) => Some(self.now.after_ms(in_ms)),
            Some(KeyLimit::Concurrency { .. }) | None => None,
        };
        if let Some(before) = std::mem::replace(&mut queue.timer, timer) {
            self.timers.remove(&(before, key));
        }
        self.timers.extend(timer.map(|at| (at, key)));
        if queue.held == 0 && timer.is_none() {
            let freed = std::mem::take(&mut queue.key);
            self.key_ids.remove(&freed);
            self.key_bytes -= interned_bytes::<FairKeyQueue>(&freed);
            self.unused.push(key);
        }
        if self.key_ids.is_empty() {
            // Release the memory left over from a burst.
            (self.queues, self.unused, self.ranks) = Default::default();
        }
    }
}

/// A limit that a fairness key (such as a tenant) has reached, so that its tasks must wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyLimit {
    /// The key has reached its maximum number of running tasks.
    Concurrency {
        /// The key's concurrency limit.
        max: u32,
    },
    /// The key has reached its rate limit.
    Rate {
        /// Milliseconds until the key's next task may be delivered.
        in_ms: u64,
    },
}

fn nanos(ms: u64) -> u128 {
    u128::from(ms) * NANOS_PER_MS
}

fn tick(nanos: u128) -> Tick {
    Tick(u64::try_from(nanos.div_ceil(NANOS_PER_MS)).unwrap_or(u64::MAX))
}
