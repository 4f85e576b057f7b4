//! Tests of `KeyShared` at size: what stuck keys, and consumers that come and go, cost the others.

use super::super::*;
use super::script::config;
use super::work;
use std::collections::VecDeque;

const LOOKAHEAD: usize = 2_048;
const SETUP: &str = "keyshared 0,30000,1000,60000,block window=64 lookahead=2048";

/// Runs an engine whose log reads complete at once, and whose consumers read at once.
struct Harness {
    engine: DeliveryEngine,
    log: Vec<Arc<str>>,
    /// The deliveries that the test has not answered yet.
    delivered: VecDeque<(ConsumerId, u64)>,
    messages_read: usize,
    tracked_max: usize,
}

impl Harness {
    fn new(setup: &str) -> Harness {
        Harness {
            engine: DeliveryEngine::new(config(setup), Progress::default(), Offset(0)),
            log: Vec::new(),
            delivered: VecDeque::new(),
            messages_read: 0,
            tracked_max: 0,
        }
    }

    fn send(&mut self, event: EngineEvent) {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            let mut effects = Vec::new();
            self.engine.step(Tick(0), event, &mut effects);
            self.tracked_max = self.tracked_max.max(self.engine.tracked_len());
            events.extend(effects.iter().filter_map(|effect| self.perform(effect)));
        }
        assert_eq!(self.engine.stall(Tick(0)), None);
    }

    fn perform(&mut self, effect: &EngineEffect) -> Option<EngineEvent> {
        match *effect {
            EngineEffect::Fetch { from, max } => {
                let next = from.plus(max.into());
                Some(EngineEvent::Fetched { items: self.read(from, next), next })
            }
            EngineEffect::Refetch { from, max } => {
                let next = from.plus(max.into());
                Some(EngineEvent::Refetched { from, items: self.read(from, next), next })
            }
            EngineEffect::Deliver { consumer, offset, .. } => {
                self.delivered.push_back((consumer, offset.0));
                Some(EngineEvent::Drained { consumer, count: 1 })
            }
            _ => None,
        }
    }

    fn read(&mut self, from: Offset, end: Offset) -> Vec<FetchedMessage> {
        self.messages_read += (end.0 - from.0) as usize;
        let item = |offset: u64| {
            let key = Arc::clone(&self.log[offset as usize]);
            FetchedMessage { offset: Offset(offset), key, len: 100, task: None }
        };
        (from.0..end.0).map(item).collect()
    }

    fn publish(&mut self, count: u64, key: impl Fn(u64) -> String) {
        self.log.extend((0..count).map(|index| key(index).into()));
        self.send(EngineEvent::Tail { next: Offset(self.log.len() as u64) });
    }

    fn join(&mut self, number: u64, key_filters: &[&str]) {
        let consumer = ConsumerId(number);
        let key_filters = key_filters.iter().map(|filter| (*filter).to_owned()).collect();
        self.send(EngineEvent::Attached { consumer, key_filters });
        self.send(EngineEvent::Opened { consumer, capacity: 100, kind: ConsumerKind::Unbuffered });
    }

    fn leave(&mut self, number: u64) {
        self.send(EngineEvent::Closed { consumer: ConsumerId(number), clean: true });
    }

    fn ack(&mut self, offset: u64) {
        self.send(Settlement::ACK.event(Offset(offset), None));
    }

    /// Acknowledges deliveries until there are none, and returns their offsets.
    fn drain(&mut self) -> Vec<u64> {
        let mut offsets = Vec::new();
        while let Some((_, offset)) = self.delivered.pop_front() {
            offsets.push(offset);
            self.ack(offset);
        }
        offsets
    }

    fn fail_first(&mut self) {
        let (_, offset) = self.delivered.pop_front().expect("a message was delivered");
        self.send(Settlement::nack(None, None).event(Offset(offset), None));
    }

    fn why(&self) -> WaitReason {
        self.engine.wait_reason(Tick(0))
    }
}

#[test]
fn a_blocked_or_retried_key_stops_no_other_key_and_keeps_its_order() {
    const BEHIND: u64 = 20_000;
    for setup in [SETUP, &SETUP.replacen(" 0,", " 5,", 1)] {
        let mut harness = Harness::new(setup);
        harness.join(1, &[]);
        harness.publish(1, |_| "ann".to_owned());
        harness.fail_first();
        harness.publish(BEHIND, |_| "ann".to_owned());
        harness.publish(10, |index| format!("other-{index}"));
        assert_eq!(harness.drain(), (BEHIND + 1..BEHIND + 11).collect::<Vec<_>>());
        let scope = harness.engine.holdup().map(|holdup| holdup.scope);
        assert_eq!(scope, Some(HoldupScope::Key { key: Some("ann".into()), waiting: BEHIND }));

        harness.ack(0);
        harness.publish(1, |_| "late".to_owned());
        let mut offsets = harness.drain();
        assert_eq!(offsets.remove(1), BEHIND + 11, "a new key does not wait for the backlog");
        assert_eq!(offsets, (1..=BEHIND).collect::<Vec<_>>());
        assert_eq!(harness.why(), WaitReason::Drained);
        assert!(harness.tracked_max <= LOOKAHEAD + 1, "{}", harness.tracked_max);
        assert!(harness.messages_read < 4 * BEHIND as usize, "{}", harness.messages_read);
        assert!(harness.engine.reader.left.is_none());
    }
}

#[test]
fn any_number_of_unmatched_keys_wait_in_the_log_for_their_consumer() {
    const EACH: u64 = 10_000;
    let key = |offset: u64| format!("{}-{}", ["us", "eu", "asia"][offset as usize % 3], offset / 6);
    let of_region = |region: u64| (0..EACH).map(|index| 3 * index + region).collect::<Vec<_>>();
    let mut harness = Harness::new(SETUP);
    let drain = |harness: &mut Harness| {
        let mut offsets = harness.drain();
        // A stable sort keeps the order of the two messages of each key.
        offsets.sort_by_key(|offset| offset / 6);
        offsets
    };
    harness.join(1, &["eu-*"]);
    harness.publish(3 * EACH, key);
    assert_eq!(drain(&mut harness), of_region(1));
    let waits_at =
        |offset| WaitReason::NoConsumerForKey { key: key(offset).into(), offset: Offset(offset) };
    assert_eq!(harness.why(), waits_at(0));

    let before = harness.messages_read;
    harness.leave(1);
    harness.join(2, &["eu-*"]);
    assert_eq!(harness.messages_read, before, "nothing waits for a filter that returns");

    harness.join(3, &["us-*"]);
    assert_eq!(drain(&mut harness), of_region(0));
    assert_eq!(harness.why(), waits_at(2));
    harness.join(4, &[]);
    assert_eq!(drain(&mut harness), of_region(2));
    assert_eq!(harness.why(), WaitReason::Drained);
    assert!(harness.tracked_max <= LOOKAHEAD, "{}", harness.tracked_max);
    assert!(harness.engine.reader.left.is_none());
}

#[test]
fn an_ack_from_before_a_restart_counts_behind_any_number_of_waiting_messages() {
    let mut harness = Harness::new(SETUP);
    harness.join(1, &["eu"]);
    harness.publish(5_001, |offset| if offset < 5_000 { "us" } else { "eu" }.to_owned());
    assert_eq!(harness.delivered, [(ConsumerId(1), 5_000)]);
    harness.engine = DeliveryEngine::new(config(SETUP), Progress::default(), Offset(5_001));
    harness.ack(5_000);
    assert!(harness.engine.progress().is_finished(Offset(5_000)));
}

/// Looking at every key for each consumer would take at least `KEYS * CONSUMERS` steps.
#[test]
fn consumers_that_join_and_leave_cost_only_the_keys_that_move() {
    const KEYS: u64 = 5_000;
    const CONSUMERS: u64 = 300;
    for (filter, steps_per_key) in [("", 20), ("shop#-*", 10), ("*-shop#", 10), ("shop*", 120)] {
        let mut harness = Harness::new("keyshared 9,30000,1000,60000,block lookahead=65536");
        harness.join(CONSUMERS, &["none"]);
        harness.publish(KEYS, |index| format!("shop{0}-{index}-shop{0}", index % CONSUMERS));
        let steps = work::measure(|| {
            for number in 0..CONSUMERS {
                let filter = filter.replace('#', &number.to_string());
                let filters = [filter.as_str()];
                harness.join(number, &filters[..usize::from(!filter.is_empty())]);
                // Owners are looked up only while the window has room.
                harness.send(EngineEvent::WindowChanged(101 + number as u32));
            }
            (0..CONSUMERS).for_each(|number| harness.leave(number));
        });
        assert!(steps < steps_per_key * KEYS, "{steps} steps for `{filter}`");
        assert_eq!(harness.engine.stats(Tick(0)).ready, KEYS);
    }
}
