//! The gate of a Shared subscription whose tasks have priorities, or keys with shares and limits.
//!
//! Each key has a lane, with a list for each priority. Within a priority, lanes take turns by start-time fair queueing
//! (Goyal, Vin, Cheng 1996): a delivery moves its lane back by cost over weight, and the lane that is least far back goes
//! next. Weighted priorities share by the same rule. A rate is a token bucket, kept as the time at which it is full again.
//!
//! Law: a lane is in line exactly while it has something ready and its limits let that go; so a key at its limit costs the
//! others nothing.

use super::bodies::READ_LEN_MAX;
use super::list::List;
use super::slot::{KeyId, NIL, SlotId, Slots};
use crate::ids::Tick;
use crate::task::{KeyLimits, Priorities, Priority, QueuePolicy, Task};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Ready messages among which it chooses; later ones are read as these go.
pub(super) const FAIR_LOOKAHEAD: u32 = 1 << 20;

const LEVELS: usize = Priority::ALL.len();
/// How far a cost of 1 moves a lane of weight 1: every weight up to 16 divides it.
const STRIDE: u128 = 720_720;
const NANOS_PER_MS: u128 = 1_000_000;

/// A place in line: virtual time, then order of arrival.
type Place = (u128, u64);

#[derive(Debug, Clone, Default)]
pub(super) struct Fair {
    policy: Arc<QueuePolicy>,
    numbers: BTreeMap<Arc<str>, KeyId>,
    lanes: Vec<Lane>,
    unused: Vec<KeyId>,
    /// Priority and cost, by slot.
    ranks: Vec<(Priority, u32)>,
    levels: [Level; LEVELS],
    /// Virtual time among the levels.
    clock: u128,
    arrivals: u64,
    /// Lanes that wait for their buckets.
    timers: BTreeSet<(Tick, KeyId)>,
    now: Tick,
    /// Nothing goes.
    is_shut: bool,
}

#[derive(Debug, Clone, Default)]
struct Level {
    line: BTreeMap<Place, KeyId>,
    /// Virtual time among its lanes.
    clock: u128,
    /// Its own next turn among the levels.
    next: u128,
}

#[derive(Debug, Clone)]
struct Lane {
    key: Arc<str>,
    /// What its latest messages have said.
    asked: KeyLimits,
    ready: [List; LEVELS],
    /// Its next turn at each level, and its arrival in that line; 0 while it is not in it.
    places: [Place; LEVELS],
    /// Its slots, and those of them that consumers have.
    held: u32,
    out: u32,
    /// When its bucket is full again, in nanoseconds.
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

    /// The number of a key. A message of it must enter next.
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

    /// Takes in a message, in whatever state it is.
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

    /// What was out before goes before the others of its key.
    pub fn come_back(&mut self, slots: &mut Slots, id: SlotId) {
        let list = self.list(slots, id);
        list.insert_before(slots, id, list.first);
        self.refresh(slots.get(id).key);
    }

    pub fn take(&mut self, slots: &mut Slots, id: SlotId) {
        self.list(slots, id).remove(slots, id);
        self.refresh(slots.get(id).key);
    }

    /// A consumer has one more of this key, or one less.
    pub fn set_out(&mut self, key: KeyId, is_out: bool) {
        let lane = &mut self.lanes[key as usize];
        lane.out = if is_out { lane.out + 1 } else { lane.out - 1 };
        self.refresh(key);
    }

    /// Has a key pay for the delivery of [`first`](Self::first), which must be taken next.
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

    /// Moves its clock, and says whether anything may go at all.
    pub fn wake(&mut self, now: Tick, is_shut: bool) {
        (self.now, self.is_shut) = (now, is_shut);
        while let Some(&(_, key)) = self.timers.first().filter(|(at, _)| *at <= now) {
            self.refresh(key);
        }
    }

    pub fn next_timer(&self) -> Option<Tick> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// The message whose turn it is.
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

    /// [`first`](Self::first), and those that are likely to follow it.
    pub fn upcoming(&self, slots: &Slots, first: SlotId) -> Vec<SlotId> {
        let rank = self.ranks[first as usize].0 as usize;
        let lanes = self.levels[rank].line.values().take(READ_LEN_MAX as usize);
        let of_each = READ_LEN_MAX as usize / lanes.len().max(1);
        let behind = |id: &SlotId| Some(slots.get(*id).next).filter(|next| *next != NIL);
        let heads = lanes.map(|key| self.lanes[*key as usize].ready[rank].first);
        heads.flat_map(|head| std::iter::successors(Some(head), behind).take(of_each)).collect()
    }

    /// What keeps the messages of a key from going, if its limits do.
    pub fn limit(&self, key: KeyId) -> Option<KeyLimit> {
        let lane = &self.lanes[key as usize];
        let limits = self.policy.limits(&lane.key).or(lane.asked);
        if let Some(max) = limits.concurrency.filter(|max| lane.out >= *max) {
            return Some(KeyLimit::Concurrency { max });
        }
        // One token is enough: what costs more overdraws the bucket, and the next one waits longer.
        let rate = limits.rate?;
        let all_but_one =
            nanos(rate.period_ms) - nanos(rate.period_ms) / u128::from(rate.count.max(1));
        let at = tick(lane.full_at.saturating_sub(all_but_one));
        (self.now < at).then(|| KeyLimit::Rate { in_ms: at.0 - self.now.0 })
    }

    fn list(&mut self, slots: &Slots, id: SlotId) -> &mut List {
        &mut self.lanes[slots.get(id).key as usize].ready[self.ranks[id as usize].0 as usize]
    }

    /// Puts a lane where it belongs now: into lines, among the timers, or away.
    fn refresh(&mut self, key: KeyId) {
        let limit = self.limit(key);
        let lane = &mut self.lanes[key as usize];
        for ((level, place), ready) in self.levels.iter_mut().zip(&mut lane.places).zip(lane.ready)
        {
            let (is_in_line, belongs) = (place.1 > 0, limit.is_none() && !ready.is_empty());
            if belongs && !is_in_line {
                self.arrivals += 1;
                // A round behind the present turn, or a stream of new keys would keep the clock from ever moving.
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
            // Its bucket is remembered until a new one would be the same.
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
            // A peak is over: its memory goes back.
            (self.lanes, self.unused, self.ranks) = Default::default();
        }
    }
}

/// Why the tasks of a key wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyLimit {
    /// As many run as may.
    Concurrency {
        /// How many.
        max: u32,
    },
    /// Its bucket is empty.
    Rate {
        /// When the next may go, in milliseconds from now.
        in_ms: u64,
    },
}

fn nanos(ms: u64) -> u128 {
    u128::from(ms) * NANOS_PER_MS
}

fn tick(nanos: u128) -> Tick {
    Tick(u64::try_from(nanos.div_ceil(NANOS_PER_MS)).unwrap_or(u64::MAX))
}
