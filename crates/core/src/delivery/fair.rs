//! The dispatcher for `Shared` subscriptions whose tasks have priorities, or fairness keys with
//! weights and limits.
//!
//! Each key has a queue with one list per priority. Within a priority, keys are served by
//! start-time fair queueing (Goyal, Vin, Cheng 1996): a delivery advances its key's virtual time by
//! cost divided by weight, and the key with the lowest virtual time is next. Weighted priorities
//! use the same rule. A rate limit is a token bucket, stored as the time at which it is full again.
//!
//! Invariant: a key is scheduled exactly while it has a ready message and is within its limits, so
//! a throttled key does not slow down the others.

use super::bodies::READ_LEN_MAX;
use super::list::List;
use super::slot::{KeyId, NIL, SlotId, Slots};
use crate::ids::Tick;
use crate::task::{KeyLimits, Priorities, Priority, QueuePolicy, Task};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Number of messages that fair scheduling reads ahead and chooses among.
pub(super) const FAIR_LOOKAHEAD: u32 = 1 << 20;

const LEVELS: usize = Priority::ALL.len();
/// Virtual time charged for a cost of 1 at weight 1. It is divisible by every weight up to 16.
const STRIDE: u128 = 720_720;
const NANOS_PER_MS: u128 = 1_000_000;

/// A key's position in the schedule: its virtual start time, then its arrival number as a
/// tie-breaker.
type Place = (u128, u64);

#[derive(Debug, Clone, Default)]
pub(super) struct Fair {
    policy: Arc<QueuePolicy>,
    numbers: BTreeMap<Arc<str>, KeyId>,
    lanes: Vec<Lane>,
    unused: Vec<KeyId>,
    /// Priority and cost of each message, indexed by slot id.
    ranks: Vec<(Priority, u32)>,
    levels: [Level; LEVELS],
    /// The virtual clock for weighted scheduling among priority levels.
    clock: u128,
    arrivals: u64,
    /// When each rate-limited or empty key must be checked again.
    timers: BTreeSet<(Tick, KeyId)>,
    now: Tick,
    /// Whether dispatching is paused for all keys.
    is_shut: bool,
}

#[derive(Debug, Clone, Default)]
struct Level {
    line: BTreeMap<Place, KeyId>,
    /// The virtual clock for scheduling among the keys of this priority level.
    clock: u128,
    /// The virtual time of this priority level's next turn.
    next: u128,
}

#[derive(Debug, Clone)]
struct Lane {
    key: Arc<str>,
    /// The limits requested in the attributes of this key's latest messages.
    asked: KeyLimits,
    ready: [List; LEVELS],
    /// The key's schedule position for each priority level. The arrival number is 0 while the key
    /// is not scheduled there.
    places: [Place; LEVELS],
    /// Number of tracked messages with this key. `out` counts those that are queued or in flight.
    held: u32,
    out: u32,
    /// When the key's token bucket is full again, in nanoseconds.
    full_at: u128,
    timer: Option<Tick>,
}

impl Fair {
    pub fn set_policy(&mut self, policy: &Arc<QueuePolicy>) {
        let is_other_rate = self.policy.per_key.rate != policy.per_key.rate;
        self.policy = Arc::clone(policy);
        for key in self.numbers.values().copied().collect::<Vec<_>>() {
            if is_other_rate {
                self.lanes[key as usize].full_at = 0;
            }
            self.refresh(key);
        }
    }

    /// Returns the id of `key`, allocating one if needed. The caller must then add a message with
    /// this key.
    pub fn key_id(&mut self, key: &Arc<str>) -> KeyId {
        if let Some(known) = self.numbers.get(key) {
            return *known;
        }
        let lane = Lane {
            key: Arc::clone(key),
            asked: KeyLimits::default(),
            ready: [List::EMPTY; LEVELS],
            places: [(0, 0); LEVELS],
            held: 0,
            out: 0,
            full_at: 0,
            timer: None,
        };
        let id = self.unused.pop().unwrap_or(self.lanes.len() as KeyId);
        match self.lanes.get_mut(id as usize) {
            Some(unused) => *unused = lane,
            None => self.lanes.push(lane),
        }
        self.numbers.insert(Arc::clone(key), id);
        id
    }

    pub fn key(&self, id: KeyId) -> Arc<str> {
        Arc::clone(&self.lanes[id as usize].key)
    }

    /// Adds a message in any state to its key's queue.
    pub fn enter(&mut self, slots: &mut Slots, id: SlotId, task: Option<&Task>) {
        let slot = *slots.get(id);
        let rank = task.map_or_else(Default::default, |task| (task.priority, task.cost));
        self.ranks.resize(self.ranks.len().max(id as usize + 1), rank);
        self.ranks[id as usize] = rank;
        let lane = &mut self.lanes[slot.key as usize];
        lane.asked = task.map_or(lane.asked, |task| task.limits.or(lane.asked));
        lane.held += 1;
        lane.out += u32::from(slot.state().is_out());
        if slot.is_ready() {
            lane.ready[rank.0 as usize].insert_before(slots, id, NIL);
        }
        self.refresh(slot.key);
    }

    pub fn leave(&mut self, slots: &mut Slots, id: SlotId) {
        let slot = *slots.get(id);
        if slot.is_ready() {
            self.list(slots, id).remove(slots, id);
        }
        let lane = &mut self.lanes[slot.key as usize];
        lane.held -= 1;
        lane.out -= u32::from(slot.state().is_out());
        self.refresh(slot.key);
    }

    /// Requeues a previously dispatched message ahead of the others with the same key and priority.
    pub fn come_back(&mut self, slots: &mut Slots, id: SlotId) {
        let list = self.list(slots, id);
        list.insert_before(slots, id, list.first);
        self.refresh(slots.get(id).key);
    }

    pub fn take(&mut self, slots: &mut Slots, id: SlotId) {
        self.list(slots, id).remove(slots, id);
        self.refresh(slots.get(id).key);
    }

    /// Increments or decrements the number of a key's messages that are queued or in flight.
    pub fn set_out(&mut self, key: KeyId, is_out: bool) {
        let lane = &mut self.lanes[key as usize];
        lane.out = if is_out { lane.out + 1 } else { lane.out - 1 };
        self.refresh(key);
    }

    /// Charges the message's cost to its key's virtual time and rate limit. `id` must come from
    /// [`first`](Self::first) and must be dispatched next.
    pub fn charge(&mut self, slots: &Slots, id: SlotId) {
        let (priority, cost) = self.ranks[id as usize];
        let (rank, cost) = (priority as usize, u128::from(cost.max(1)));
        let (lane, level) = (&mut self.lanes[slots.get(id).key as usize], &mut self.levels[rank]);
        let limits = self.policy.limits(&lane.key).or(lane.asked);
        level.line.remove(&lane.places[rank]);
        level.clock = lane.places[rank].0;
        let stride = (cost * STRIDE).div_ceil(limits.weight.unwrap_or(1).max(1).into());
        lane.places[rank] = (level.clock + stride, 0);
        self.clock = self.clock.max(level.next);
        level.next = self.clock + (1 << rank);
        if let Some(rate) = limits.rate {
            let takes = cost * nanos(rate.period_ms) / u128::from(rate.count.max(1));
            lane.full_at = lane.full_at.max(nanos(self.now.0)).saturating_add(takes);
        }
    }

    /// Advances the dispatcher's clock, reschedules keys whose rate limit has recovered, and pauses
    /// or resumes dispatching.
    pub fn wake(&mut self, now: Tick, is_shut: bool) {
        (self.now, self.is_shut) = (now, is_shut);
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
            (0..LEVELS).filter(|rank| !self.is_shut && !self.levels[*rank].line.is_empty());
        let rank = match self.policy.priorities {
            Some(Priorities::Weighted) => {
                waiting.min_by_key(|rank| self.levels[*rank].next.max(self.clock))?
            }
            Some(Priorities::Strict) | None => waiting.next()?,
        };
        let (_, key) = self.levels[rank].line.first_key_value()?;
        Some(self.lanes[*key as usize].ready[rank].first)
    }

    /// Returns the message `first` and those likely to be dispatched after it, so that their bodies
    /// can be read together.
    pub fn upcoming(&self, slots: &Slots, first: SlotId) -> Vec<SlotId> {
        let rank = self.ranks[first as usize].0 as usize;
        let lanes = self.levels[rank].line.values().take(READ_LEN_MAX as usize);
        let of_each = READ_LEN_MAX as usize / lanes.len().max(1);
        let behind = |id: &SlotId| Some(slots.get(*id).next).filter(|next| *next != NIL);
        let heads = lanes.map(|key| self.lanes[*key as usize].ready[rank].first);
        heads.flat_map(|head| std::iter::successors(Some(head), behind).take(of_each)).collect()
    }

    /// Returns the concurrency or rate limit that currently holds back a key, if any.
    pub fn limit(&self, key: KeyId) -> Option<KeyLimit> {
        let lane = &self.lanes[key as usize];
        let limits = self.policy.limits(&lane.key).or(lane.asked);
        if let Some(max) = limits.concurrency.filter(|max| lane.out >= *max) {
            return Some(KeyLimit::Concurrency { max });
        }
        // One token is enough: a costlier message overdraws the bucket, which delays the next one.
        let rate = limits.rate?;
        let all_but_one =
            nanos(rate.period_ms) - nanos(rate.period_ms) / u128::from(rate.count.max(1));
        let at = tick(lane.full_at.saturating_sub(all_but_one));
        (self.now < at).then(|| KeyLimit::Rate { in_ms: at.0 - self.now.0 })
    }

    fn list(&mut self, slots: &Slots, id: SlotId) -> &mut List {
        &mut self.lanes[slots.get(id).key as usize].ready[self.ranks[id as usize].0 as usize]
    }

    /// Updates a key's schedule positions and timer after its state changed, and frees the key once
    /// it is unused.
    fn refresh(&mut self, key: KeyId) {
        let limit = self.limit(key);
        let lane = &mut self.lanes[key as usize];
        for ((level, place), ready) in self.levels.iter_mut().zip(&mut lane.places).zip(lane.ready)
        {
            let (is_in_line, belongs) = (place.1 > 0, limit.is_none() && !ready.is_empty());
            if belongs && !is_in_line {
                self.arrivals += 1;
                // Start one round after the current turn. Otherwise a stream of new keys would keep
                // the virtual clock from advancing.
                *place = (
                    if place.0 > level.clock { place.0 } else { level.clock + STRIDE },
                    self.arrivals,
                );
                level.line.insert(*place, key);
            } else if is_in_line && !belongs {
                level.line.remove(place);
                place.1 = 0;
            }
        }
        let timer = match limit {
            // Keep an empty key until its bucket has refilled, so that the rate limit cannot be
            // reset.
            _ if lane.held == 0 => Some(tick(lane.full_at)).filter(|full| self.now < *full),
            Some(KeyLimit::Rate { in_ms }) => Some(self.now.after_ms(in_ms)),
            Some(KeyLimit::Concurrency { .. }) | None => None,
        };
        if let Some(before) = std::mem::replace(&mut lane.timer, timer) {
            self.timers.remove(&(before, key));
        }
        self.timers.extend(timer.map(|at| (at, key)));
        if lane.held == 0 && timer.is_none() {
            self.numbers.remove(&lane.key);
            self.unused.push(key);
        }
        if self.numbers.is_empty() {
            // Release the memory left over from a burst.
            (self.lanes, self.unused, self.ranks) = Default::default();
        }
    }
}

/// The limit that currently holds back the tasks of a fairness key.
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
