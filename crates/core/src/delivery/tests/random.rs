//! Model-based tests. A simulated driver with a log, streams, a journal and crashes runs random
//! histories and checks every effect against its own state.
//!
//! The model is deliberately naive: it uses only sets and maps of offsets.

use super::super::*;
use super::script::config;
use proptest::prelude::*;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

const KEYS: [&str; 6] = ["a0", "a1", "b0", "b1", "c0", "c1"];
const FILTERS: [&[&str]; 4] = [&[], &["a*"], &["b?"], &["c0", "a1"]];
const POLICIES: [&str; 5] = [
    "2,3000,100,400,block",
    "0,2000,100,400,block",
    "1,2500,100,400,dlq",
    "3,2000,0,400,drop",
    "2,3000,200,300,dlq",
];

/// The reference model's state for a message that has been dispatched and is not yet settled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ModelDelivery {
    Queued(ConsumerId),
    InFlight(ConsumerId, Tick),
}

#[derive(Debug, Default)]
struct ModelStream {
    size: usize,
    /// The send queue: each offset, and whether its entry is still valid (not settled or
    /// cancelled).
    queue: VecDeque<(Offset, bool)>,
    /// Messages in a prefetching client's buffer that its application may not have seen. `None` if
    /// the client does not prefetch.
    ahead: Option<VecDeque<Offset>>,
}

struct DeliveryModel {
    subscription: DeliveryEngine,
    now: Tick,
    log: Vec<Option<Arc<str>>>,
    journal: Vec<ProgressStep>,
    progress: Progress,
    /// The settled offsets: everything below the last seek's target, and those acked or otherwise
    /// settled since.
    finished: BTreeSet<u64>,
    /// The number of delivery attempts counted for each message.
    attempts: BTreeMap<Offset, u32>,
    /// Messages that a consumer may have: dispatched since the last seek, or possibly in flight at
    /// the last crash.
    maybe_delivered: BTreeSet<Offset>,
    /// Messages dispatched since the last seek or restart, or with a recorded failure from before
    /// it.
    dispatched: BTreeSet<Offset>,
    /// The highest offset delivered for the first time since the last seek or restart.
    newest: Option<Offset>,
    out: BTreeMap<Offset, ModelDelivery>,
    streams: BTreeMap<ConsumerId, ModelStream>,
    bodies: BTreeSet<Offset>,
    evicted: BTreeSet<Offset>,
    fetch: Option<(Offset, u32)>,
    /// Outstanding reads of evicted messages.
    reads: Vec<(Offset, u32)>,
    copies: BTreeSet<Offset>,
    /// Offsets that the engine has a legitimate reason to settle in the current step. Settling any
    /// other fails the test.
    may_finish: BTreeSet<u64>,
}

impl DeliveryModel {
    fn new(config: EngineConfig) -> DeliveryModel {
        DeliveryModel {
            subscription: DeliveryEngine::new(config, Progress::default(), Offset(0)),
            now: Tick(0),
            log: Vec::new(),
            journal: Vec::new(),
            progress: Progress::default(),
            finished: BTreeSet::new(),
            attempts: BTreeMap::new(),
            maybe_delivered: BTreeSet::new(),
            dispatched: BTreeSet::new(),
            newest: None,
            out: BTreeMap::new(),
            streams: BTreeMap::new(),
            bodies: BTreeSet::new(),
            evicted: BTreeSet::new(),
            fetch: None,
            reads: Vec::new(),
            copies: BTreeSet::new(),
            may_finish: BTreeSet::new(),
        }
    }

    fn kind(&self) -> SubscriptionType {
        self.subscription.config().kind
    }

    fn tail(&self) -> Offset {
        Offset(self.log.len() as u64)
    }

    fn attempt_count(&self, offset: Offset) -> u32 {
        self.attempts.get(&offset).copied().unwrap_or(0)
    }

    /// Performs the operation that three random bytes select.
    fn operate(&mut self, (operation, x, y): (u8, u8, u8)) {
        let consumer = ConsumerId(u64::from(x % 4) + 1);
        let near = Offset((self.progress.cursor().0 + u64::from(y % 12)).saturating_sub(1));
        match operation {
            0..=19 => {
                let key = Arc::from(KEYS[usize::from(x) % KEYS.len()]);
                self.log.push((y % 16 != 0).then_some(key));
                self.step(EngineEvent::Tail { next: self.tail() });
            }
            20..=27 => {
                let filters = FILTERS[usize::from(y) % FILTERS.len()];
                let key_filters = filters.iter().map(|f| (*f).to_owned()).collect();
                self.step(EngineEvent::Attached { consumer, key_filters });
            }
            28..=39 => {
                let size = u32::from(y % 5);
                self.end_stream(consumer, false);
                let stream = ModelStream { size: size as usize, ..ModelStream::default() };
                self.streams.insert(consumer, stream);
                self.step(EngineEvent::Opened { consumer, capacity: size });
                if x % 3 == 0 {
                    self.read_ahead(consumer);
                }
            }
            40..=69 => self.drain(consumer, u32::from(y % 4)),
            70..=75 => self.close(consumer, y % 2 == 0),
            76..=78 => {
                self.end_stream(consumer, false);
                self.step(EngineEvent::Detached { consumer });
            }
            79..=101 => self.ack(&[near]),
            102..=109 => self.ack(&[near, near.next(), near.plus(u64::from(x % 5) + 2)]),
            110..=112 => self.ack(&[Offset(u64::from(y) << (x % 58))]),
            113..=134 => self.nack(near, (x % 3 == 0).then_some(u64::from(y) * 5)),
            135..=159 => self.complete_fetch(usize::from(y % 8), x % 8 == 0),
            160..=168 => self.complete_read(usize::from(x), y % 8 > 0),
            169 => self.complete_read(0, false),
            170..=172 => {
                self.fetch = None;
                self.step(EngineEvent::FetchFailed);
            }
            173..=175 => {
                // Send a fetch result that was not requested.
                let items = self.items(near.0, self.tail().0);
                if self.fetch.is_none() {
                    self.bodies.extend(items.iter().map(|item| item.offset));
                    self.step(EngineEvent::Fetched { items, next: self.tail() });
                }
            }
            176..=199 => self.complete_copy(near, y % 3 != 0),
            200..=203 => {
                let policy = POLICIES[usize::from(y) % POLICIES.len()];
                let policy = config(&format!("shared {policy}")).policy;
                self.may_finish.extend(0..self.tail().0);
                self.step(EngineEvent::PolicyChanged(policy));
            }
            204..=205 => self.step(EngineEvent::WindowChanged(u32::from(y % 6))),
            206..=208 => self.seek(Offset(u64::from(y) % (self.tail().0 + 3))),
            209..=212 => self.restart(usize::from(y % 4)),
            213..=217 => {
                self.step(EngineEvent::Drained { consumer: ConsumerId(99), count: u32::MAX })
            }
            _ => {
                let span = u64::from(x) * u64::from(y % 8);
                self.now = self.now.after_ms(span);
                self.deadline();
            }
        }
    }

    fn read_ahead(&mut self, consumer: ConsumerId) {
        if let Some(stream) = self.streams.get_mut(&consumer) {
            stream.ahead = Some(VecDeque::new());
        }
        self.step(EngineEvent::ReadsAhead { consumer });
    }

    fn drain(&mut self, consumer: ConsumerId, count: u32) {
        for _ in 0..count {
            let Some(stream) = self.streams.get_mut(&consumer) else { break };
            let Some((offset, true)) = stream.queue.pop_front() else { continue };
            match &mut stream.ahead {
                Some(ahead) => ahead.push_back(offset),
                None => self.begin(consumer, offset),
            }
        }
        self.start_next_prefetched(consumer, None);
        self.step(EngineEvent::Drained { consumer, count });
    }

    /// Counts a delivery attempt and starts its ack timeout.
    fn begin(&mut self, consumer: ConsumerId, offset: Offset) {
        let ack_timeout_ms = self.subscription.config().policy.ack_timeout_ms;
        self.out
            .insert(offset, ModelDelivery::InFlight(consumer, self.now.after_ms(ack_timeout_ms)));
        *self.attempts.entry(offset).or_default() += 1;
    }

    /// Starts the attempt of the oldest message in a consumer's prefetch buffer, unless the
    /// consumer has a message in flight. The message `leaving`, whose delivery is about to end, is
    /// ignored.
    fn start_next_prefetched(&mut self, consumer: ConsumerId, leaving: Option<Offset>) {
        let has = |(offset, out): (&Offset, &ModelDelivery)| {
            matches!(out, ModelDelivery::InFlight(c, _) if *c == consumer)
                && Some(*offset) != leaving
        };
        if self.out.iter().any(has) {
            return;
        }
        let ahead = self.streams.get_mut(&consumer).and_then(|stream| stream.ahead.as_mut());
        if let Some(next) = ahead.and_then(VecDeque::pop_front) {
            self.begin(consumer, next);
        }
    }

    /// Models a client's response to the message at `offset` while it is still in the prefetch
    /// buffer: starts the attempts of all messages buffered before it.
    fn start_prefetched_before(&mut self, offset: Offset) {
        let Some(ModelDelivery::Queued(consumer)) = self.out.get(&offset).copied() else { return };
        let ahead = self.streams.get_mut(&consumer).and_then(|stream| stream.ahead.as_mut());
        let Some(ahead) = ahead else { return };
        let index = ahead.iter().position(|unseen| *unseen == offset);
        let mut seen: Vec<Offset> = ahead.drain(..index.map_or(ahead.len(), |p| p + 1)).collect();
        if index.is_some() {
            seen.pop();
        }
        seen.into_iter().for_each(|earlier| self.begin(consumer, earlier));
    }

    /// Ends the in-flight delivery of a message in the model.
    fn leave(&mut self, offset: Offset) {
        if let Some(ModelDelivery::InFlight(consumer, _)) = self.out.get(&offset).copied() {
            self.start_next_prefetched(consumer, Some(offset));
            self.out.remove(&offset);
        }
    }

    /// Removes a consumer's stream from the model and takes back all its messages.
    fn end_stream(&mut self, consumer: ConsumerId, clean: bool) {
        self.streams.remove(&consumer);
        let held = |out: &ModelDelivery| matches!(out, ModelDelivery::Queued(c) | ModelDelivery::InFlight(c, _) if *c == consumer);
        let returned: Vec<(Offset, ModelDelivery)> =
            self.out.iter().filter(|(_, out)| held(out)).map(|(o, out)| (*o, *out)).collect();
        for (offset, out) in returned {
            self.out.remove(&offset);
            if clean && matches!(out, ModelDelivery::InFlight(..)) {
                *self.attempts.get_mut(&offset).expect("an in-flight message has an attempt") -= 1;
            }
            if !clean {
                self.allow_finish_if_exhausted(offset);
            }
        }
    }

    fn close(&mut self, consumer: ConsumerId, clean: bool) {
        self.end_stream(consumer, clean);
        self.step(EngineEvent::Closed { consumer, clean });
    }

    /// Permits the engine to settle a message without an ack if it has exhausted its redeliveries,
    /// which the `drop` policy does.
    fn allow_finish_if_exhausted(&mut self, offset: Offset) {
        if self.subscription.config().policy.is_exhausted(self.attempt_count(offset)) {
            self.may_finish.insert(offset.0);
        }
    }

    /// Sends several acks in one step and checks that none is lost.
    fn ack(&mut self, offsets: &[Offset]) {
        let counted: Vec<Offset> =
            offsets.iter().copied().filter(|offset| self.apply_ack(*offset)).collect();
        self.step_all(
            offsets.iter().map(|offset| EngineEvent::Acked { offset: *offset, attempt: None }),
        );
        for offset in counted {
            assert!(self.finished.contains(&offset.0), "ack of {offset} was lost");
        }
    }

    /// Applies an ack to the model and returns whether the engine must accept it.
    fn apply_ack(&mut self, offset: Offset) -> bool {
        let counts = self.maybe_delivered.contains(&offset) && !self.finished.contains(&offset.0);
        if counts {
            self.may_finish.insert(offset.0);
            self.start_prefetched_before(offset);
            self.leave(offset);
        }
        counts
    }

    fn nack(&mut self, offset: Offset, delay_ms: Option<u64>) {
        let before = self.journal.len();
        let counts = match self.out.get(&offset).copied() {
            Some(ModelDelivery::Queued(consumer)) => {
                self.void_queued(consumer, offset);
                self.start_prefetched_before(offset);
                self.begin(consumer, offset);
                true
            }
            Some(ModelDelivery::InFlight(..)) => true,
            None => false,
        };
        if counts {
            self.allow_finish_if_exhausted(offset);
            self.leave(offset);
        }
        self.step(EngineEvent::Nacked { offset, attempt: None, delay_ms, reason: None });
        let failed = self.journal[before..]
            .iter()
            .any(|step| matches!(step, ProgressStep::Failed { offset: o, .. } if *o == offset));
        assert_eq!(failed, counts, "nack of {offset}");
    }

    fn void_queued(&mut self, consumer: ConsumerId, offset: Offset) {
        let queue = self.streams.get_mut(&consumer).map(|stream| &mut stream.queue);
        for entry in queue.into_iter().flatten().filter(|entry| entry.0 == offset) {
            entry.1 = false;
        }
    }

    fn items(&self, from: u64, end: u64) -> Vec<FetchedMessage> {
        (from..end.min(self.tail().0))
            .filter_map(|offset| {
                let key = self.log[offset as usize].clone()?;
                Some(FetchedMessage { offset: Offset(offset), key, len: 100, task: None })
            })
            .collect()
    }

    fn complete_fetch(&mut self, shortfall: usize, is_reversed: bool) {
        let Some((from, max)) = self.fetch.take() else { return };
        let end = (from.0 + u64::from(max)).min(self.tail().0);
        let end = end.saturating_sub(shortfall as u64).max(from.0);
        let mut items = self.items(from.0, end);
        if is_reversed {
            items.reverse();
        }
        self.bodies.extend(items.iter().map(|item| item.offset));
        let gaps = (from.0..end).filter(|offset| self.log[*offset as usize].is_none());
        self.may_finish.extend(gaps);
        let exhausted: Vec<Offset> = items.iter().map(|item| item.offset).collect();
        exhausted.into_iter().for_each(|offset| self.allow_finish_if_exhausted(offset));
        self.step(EngineEvent::Fetched { items, next: Offset(end) });
    }

    /// Completes an outstanding read of evicted messages, successfully if `works` is set.
    fn complete_read(&mut self, index: usize, works: bool) {
        if self.reads.is_empty() {
            return;
        }
        let (from, max) = self.reads.swap_remove(index % self.reads.len());
        if !works {
            return self.step(EngineEvent::RefetchFailed { from });
        }
        let end = from.0 + u64::from(max);
        let items = self.items(from.0, end);
        for item in &items {
            self.evicted.remove(&item.offset);
            self.bodies.insert(item.offset);
        }
        self.step(EngineEvent::Refetched { from, items, next: Offset(end) });
    }

    fn complete_copy(&mut self, offset: Offset, works: bool) {
        if !self.copies.remove(&offset) {
            return;
        }
        if works {
            self.may_finish.insert(offset.0);
            self.step(EngineEvent::DeadLettered { offset });
        } else {
            self.allow_finish_if_exhausted(offset);
            self.step(EngineEvent::DeadLetterFailed { offset, reason: "disk full".to_owned() });
        }
    }

    fn seek(&mut self, to: Offset) {
        self.reset(to);
        for entry in self.streams.values_mut().flat_map(|stream| &mut stream.queue) {
            entry.1 = false;
        }
        for ahead in self.streams.values_mut().filter_map(|stream| stream.ahead.as_mut()) {
            ahead.clear();
        }
        self.step(EngineEvent::Seek { to });
    }

    fn reset(&mut self, cursor: Offset) {
        self.finished = (0..cursor.0).collect();
        self.attempts.clear();
        self.maybe_delivered.clear();
        self.dispatched.clear();
        self.newest = None;
        self.out.clear();
        self.copies.clear();
        self.evicted.clear();
    }

    /// Simulates a crash that loses the last `lost` journal records, and starts a new engine.
    fn restart(&mut self, lost: usize) {
        self.journal.truncate(self.journal.len().saturating_sub(lost));
        let mut progress = Progress::default();
        self.journal.iter().for_each(|step| progress.apply(step));
        self.reset(progress.cursor());
        for (first, end) in progress.finished_above_cursor() {
            self.finished.extend(first.0..end.0);
        }
        for (offset, attempts) in progress.failures() {
            self.attempts.insert(offset, attempts.count);
            self.maybe_delivered.insert(offset);
            self.dispatched.insert(offset);
        }
        self.streams.clear();
        self.bodies.clear();
        self.fetch = None;
        self.reads.clear();
        let delayed = progress.failures().filter(|(_, attempts)| attempts.delay_ms > 0).count();
        self.progress = progress.clone();
        let config = self.subscription.config().clone();
        // Up to one look-ahead of messages may have been in flight.
        let open = (0..self.tail().0).filter(|offset| !self.finished.contains(offset));
        self.maybe_delivered.extend(open.take(config.lookahead_max as usize + delayed).map(Offset));
        self.subscription = DeliveryEngine::new(config, progress, self.tail());
    }

    fn deadline(&mut self) {
        let expired: Vec<Offset> = self
            .out
            .iter()
            .filter(
                |(_, out)| matches!(out, ModelDelivery::InFlight(_, until) if *until <= self.now),
            )
            .map(|(offset, _)| *offset)
            .collect();
        for offset in &expired {
            self.allow_finish_if_exhausted(*offset);
        }
        self.expire_prefetching_clients();
        let before = self.journal.len();
        self.step(EngineEvent::Deadline);
        for offset in expired {
            let failed = |step: &ProgressStep| matches!(step, ProgressStep::Failed { offset: o, .. } if *o == offset);
            assert!(self.journal[before..].iter().any(failed), "{offset} did not time out");
        }
        let next = self.subscription.next_deadline();
        assert!(next.is_none_or(|next| next > self.now), "an expired timer was not handled");
    }

    /// Models ack timeouts for prefetching clients. In `Shared` with other consumers, the client's
    /// buffer is released. Otherwise a client with nothing left in flight starts its next message.
    fn expire_prefetching_clients(&mut self) {
        let now = self.now;
        let is_expired =
            |out: &ModelDelivery| matches!(out, ModelDelivery::InFlight(_, until) if *until <= now);
        let others = self.kind() == SubscriptionType::Shared && self.streams.len() > 1;
        for consumer in self.streams.keys().copied().collect::<Vec<_>>() {
            let own = |out: &&ModelDelivery| matches!(out, ModelDelivery::InFlight(c, _) if *c == consumer);
            let own: Vec<bool> = self.out.values().filter(own).map(is_expired).collect();
            let stream = self.streams.get_mut(&consumer);
            let Some(ahead) = stream.and_then(|stream| stream.ahead.as_mut()) else { continue };
            if others && own.contains(&true) {
                for offset in ahead.drain(..) {
                    self.out.remove(&offset);
                }
            } else if !own.is_empty()
                && !own.contains(&false)
                && let Some(next) = ahead.pop_front()
            {
                self.begin(consumer, next);
            }
        }
    }

    fn step(&mut self, event: EngineEvent) {
        self.step_all([event]);
    }

    fn step_all(&mut self, events: impl IntoIterator<Item = EngineEvent>) {
        let mut effects = Vec::new();
        self.subscription.step_all(self.now, events, |_| {}, &mut effects);
        let skipped: Vec<u64> = effects.iter().filter_map(unmatched).collect();
        for offset in skipped {
            assert_eq!(self.kind(), SubscriptionType::KeyShared);
            assert!(
                !self.streams.is_empty(),
                "{offset} was skipped while no consumer was connected"
            );
            self.may_finish.insert(offset);
        }
        effects.into_iter().for_each(|effect| self.perform(effect));
        self.may_finish.clear();
        self.check();
    }

    fn perform(&mut self, effect: EngineEffect) {
        match effect {
            EngineEffect::Revoke { .. } => panic!("unexpected revocation"),
            EngineEffect::Fetch { from, max } => {
                assert!(max > 0 && from < self.tail());
                assert_eq!(self.fetch.replace((from, max)), None, "one fetch at a time");
            }
            EngineEffect::CancelQueued { consumer, .. } => {
                assert!(self.streams.contains_key(&consumer))
            }
            EngineEffect::Evict { offset } => {
                assert!(self.bodies.remove(&offset), "body {offset} was not cached");
                self.evicted.insert(offset);
            }
            EngineEffect::Refetch { from, max } => self.reads.push((from, max)),
            EngineEffect::Deliver { consumer, offset, attempt, .. } => {
                self.check_delivery(consumer, offset, attempt);
            }
            EngineEffect::Release { offset } => {
                assert!(self.bodies.remove(&offset), "body {offset} was not cached");
            }
            EngineEffect::DeadLetter { offset, attempt, .. } => {
                assert!(self.bodies.contains(&offset) && !self.finished.contains(&offset.0));
                assert_eq!(attempt, self.attempt_count(offset));
                self.out.remove(&offset);
                self.copies.insert(offset);
            }
            EngineEffect::Record(step) => self.record(step),
            EngineEffect::Note(_) | EngineEffect::History(_) => {}
        }
    }

    fn check_delivery(&mut self, consumer: ConsumerId, offset: Offset, attempt: u32) {
        assert!(!self.finished.contains(&offset.0), "{offset} is finished");
        assert!(self.bodies.contains(&offset), "{offset} has no body");
        assert!(!self.copies.contains(&offset), "{offset} is being dead-lettered");
        assert_eq!(attempt, self.attempt_count(offset) + 1, "attempt of {offset}");
        let window_max = self.subscription.config().window_max.max(1);
        assert!(self.out.len() < window_max as usize, "window overrun");
        let stream = self.streams.get_mut(&consumer).expect("deliveries go to open streams");
        assert!(stream.queue.len() < stream.size, "send queue overflow");
        stream.queue.push_back((offset, true));
        self.maybe_delivered.insert(offset);
        let is_first = self.dispatched.insert(offset);
        if self.kind() == SubscriptionType::KeyShared {
            let key = &self.log[offset.0 as usize];
            for earlier in self.progress.cursor().0..offset.0 {
                let is_done =
                    self.finished.contains(&earlier) || self.log[earlier as usize] != *key;
                assert!(is_done, "{offset} overtakes {earlier} of the same key");
            }
        } else {
            let blocked = self.progress.failures().find(|(_, attempts)| attempts.blocked);
            assert!(
                blocked.is_none_or(|(b, _)| b >= offset),
                "{offset} overtakes a blocking poison message"
            );
            if is_first {
                assert!(self.newest < Some(offset), "{offset} out of order");
                self.newest = Some(offset);
            }
        }
        let has_single_holder = self
            .out
            .values()
            .all(|out| matches!(out, ModelDelivery::Queued(c) | ModelDelivery::InFlight(c, _) if *c == consumer));
        let has_active =
            matches!(self.kind(), SubscriptionType::Exclusive | SubscriptionType::Failover);
        assert!(has_single_holder || !has_active, "two consumers are active");
        let before = self.out.insert(offset, ModelDelivery::Queued(consumer));
        assert_eq!(before, None, "{offset} was dispatched twice");
    }

    fn record(&mut self, step: ProgressStep) {
        match &step {
            ProgressStep::Task(step) => panic!("unexpected task record: {step:?}"),
            ProgressStep::Finished { first, end } => {
                for offset in first.0..end.0 {
                    self.evicted.remove(&Offset(offset));
                    assert!(self.finished.insert(offset), "{offset} finished twice");
                    assert!(
                        self.may_finish.contains(&offset),
                        "{offset} finished without a reason"
                    );
                    if let Some(ModelDelivery::Queued(consumer)) = self.out.remove(&Offset(offset))
                    {
                        self.void_queued(consumer, Offset(offset));
                    }
                }
            }
            ProgressStep::Failed { offset, attempt, .. } => {
                assert_eq!(*attempt, self.attempt_count(*offset), "recorded attempt of {offset}");
                assert!(!self.finished.contains(&offset.0));
                self.out.remove(offset);
            }
            ProgressStep::Delivered { offset, attempt } => {
                assert_eq!(*attempt, self.attempt_count(*offset), "recorded attempt of {offset}");
            }
            ProgressStep::Delayed { .. } | ProgressStep::Moved { .. } => {}
        }
        self.progress.apply(&step);
        self.journal.push(step);
    }

    /// Checks the invariants that must hold after every step.
    fn check(&self) {
        let engine = &self.subscription;
        assert_eq!(engine.progress(), &self.progress, "the journal matches the engine's progress");
        let stats = engine.stats(self.now);
        let queued =
            self.out.values().filter(|out| matches!(out, ModelDelivery::Queued(_))).count();
        assert_eq!(stats.queued as usize, queued);
        assert_eq!(stats.in_flight as usize, self.out.len() - queued);
        let held = stats.waiting_redelivery + stats.dead_lettering;
        let blocked = u64::from(engine.slots.counts().blocked);
        let window_used = stats.queued + stats.in_flight + held + blocked;
        let fetched = self.bodies.len() + self.evicted.len();
        assert_eq!((window_used + stats.ready) as usize, fetched, "each body is cached or evicted");
        let EngineConfig { lookahead_max, delayed_max, .. } = engine.config();
        assert!(fetched <= (lookahead_max + delayed_max) as usize);
        let open = self.progress.cursor().0..self.tail().0;
        let backlog = open.filter(|offset| !self.finished.contains(offset)).count();
        assert_eq!(stats.backlog as usize, backlog);
        self.check_wait_reason(window_used);
        if self.subscription.next_deadline().is_none_or(|at| at > self.now) && self.fetch.is_none()
        {
            assert_eq!(engine.stall(self.now), None);
        }
    }

    /// Checks that the engine's reported wait reason agrees with the model.
    fn check_wait_reason(&self, window_used: u64) {
        let engine = &self.subscription;
        let has_capacity =
            |c: &ConsumerId| self.streams.get(c).is_some_and(|s| s.queue.len() < s.size);
        let reason = engine.wait_reason(self.now);
        match &reason {
            WaitReason::KeyLimited { .. }
            | WaitReason::NotDue { .. }
            | WaitReason::DeferredFull
            | WaitReason::Parked { .. } => panic!("unexpected task wait reason: {reason}"),
            WaitReason::Drained => assert_eq!(engine.stats(self.now).backlog, 0),
            WaitReason::NoConsumer => assert!(self.streams.is_empty()),
            WaitReason::ConsumersFull => match self.kind() {
                SubscriptionType::Shared => assert!(!self.streams.keys().any(has_capacity)),
                SubscriptionType::KeyShared => assert!(!self.streams.keys().all(has_capacity)),
                _ => assert!(!engine.members().active().as_ref().is_some_and(has_capacity)),
            },
            WaitReason::WindowFull { max } => assert!(window_used >= u64::from(*max)),
            WaitReason::DelayedFull { max } => {
                assert!(engine.stats(self.now).waiting_redelivery > u64::from(*max));
            }
            WaitReason::Fetching => assert!(self.fetch.is_some() || !self.reads.is_empty()),
            WaitReason::ReadFailing { .. } => assert!(engine.next_deadline().is_some()),
            WaitReason::AwaitingAck { offset, .. } | WaitReason::AwaitingDrain { offset, .. } => {
                assert!(self.out.contains_key(offset));
            }
            WaitReason::Blocked { offset, .. } | WaitReason::KeyBlocked { offset, .. } => {
                assert!(self.progress.attempts(*offset).is_some_and(|a| a.blocked));
            }
            WaitReason::DeadLettering { offset } => {
                assert!(self.copies.contains(offset) || self.evicted.contains(offset));
            }
            WaitReason::RateLimited { .. } => assert!(engine.next_deadline().is_some()),
            WaitReason::AwaitingRetry { .. } | WaitReason::DeadLetterFailing { .. } => {
                assert!(engine.next_deadline().is_some() || !self.copies.is_empty());
            }
            WaitReason::NoConsumerForKey { .. } => {
                assert_eq!(self.kind(), SubscriptionType::KeyShared);
                assert!(engine.members().len() > self.streams.len());
            }
            WaitReason::Stalled | WaitReason::Overdue { .. } => {
                panic!("the subscription stalled without a reason")
            }
        }
    }

    /// Attaches one well-behaved consumer, stops injecting failures, and checks that the whole
    /// backlog is consumed.
    fn heal(&mut self) {
        for id in 1..=4 {
            self.end_stream(ConsumerId(id), false);
            self.step(EngineEvent::Detached { consumer: ConsumerId(id) });
        }
        let consumer = ConsumerId(5);
        self.step(EngineEvent::Attached { consumer, key_filters: Vec::new() });
        self.streams.insert(consumer, ModelStream { size: 3, ..ModelStream::default() });
        self.step(EngineEvent::Opened { consumer, capacity: 3 });
        for _ in 0..self.log.len() * 4 + 20 {
            self.complete_fetch(0, false);
            while !self.reads.is_empty() {
                self.complete_read(0, true);
            }
            while let Some(offset) = self.copies.first().copied() {
                self.complete_copy(offset, true);
            }
            self.drain(consumer, 3);
            let settled: Vec<Offset> = self.out.keys().copied().collect();
            settled.into_iter().for_each(|offset| self.ack(&[offset]));
            let blocked = self.progress.failures().find(|(_, attempts)| attempts.blocked);
            if let Some((offset, _)) = blocked {
                self.ack(&[offset]);
            }
            if let (None, Some(at)) = (self.fetch, self.subscription.next_deadline()) {
                self.now = self.now.max(at);
                self.deadline();
            }
        }
        assert_eq!(self.subscription.wait_reason(self.now), WaitReason::Drained);
        assert!(self.bodies.is_empty() && self.out.is_empty());
        assert!((0..self.tail().0).all(|offset| self.finished.contains(&offset)));
    }
}

fn unmatched(effect: &EngineEffect) -> Option<u64> {
    match effect {
        EngineEffect::Note(DeliveryNotice::Unmatched(offset)) => Some(offset.0),
        _ => None,
    }
}

fn run_history(
    kind: &str,
    window: u32,
    lookahead: u32,
    policy: usize,
    operations: Vec<(u8, u8, u8)>,
) {
    let policy = POLICIES[policy % POLICIES.len()];
    let delayed = [0, 2, 100][lookahead as usize % 3];
    let setup = format!("{kind} {policy} window={window} lookahead={lookahead} delayed={delayed}");
    let mut model = DeliveryModel::new(config(&setup));
    operations.into_iter().for_each(|operation| model.operate(operation));
    model.heal();
}

fn operations() -> impl Strategy<Value = Vec<(u8, u8, u8)>> {
    prop::collection::vec(any::<(u8, u8, u8)>(), 0..250)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn exclusive_matches_the_model(w in 1_u32..6, l in 1_u32..12, p in 0_usize..5, ops in operations()) {
        run_history("exclusive", w, l, p, ops);
    }

    #[test]
    fn failover_matches_the_model(w in 1_u32..6, l in 1_u32..12, p in 0_usize..5, ops in operations()) {
        run_history("failover", w, l, p, ops);
    }

    #[test]
    fn shared_matches_the_model(w in 1_u32..6, l in 1_u32..12, p in 0_usize..5, ops in operations()) {
        run_history("shared", w, l, p, ops);
    }

    #[test]
    fn key_shared_matches_the_model(w in 1_u32..6, l in 1_u32..12, p in 0_usize..5, ops in operations()) {
        run_history("keyshared", w, l, p, ops);
    }
}
