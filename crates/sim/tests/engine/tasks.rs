//! Tests of each task queue feature in isolation, at its documented scale.

use danube_core::delivery::{
    ConsumerKind, EngineEvent, EventOutcome, Extension, ParkOptions, Settlement, TaskHeartbeat,
};
use danube_core::{ConsumerId, Offset, SubscriptionType};
use danube_sim::engine::{Driver, LEASE_MS, RETRY_MS, Receipt, task_config};
use std::collections::BTreeSet;

fn queue(settings: &str) -> Driver {
    Driver::scripted(task_config(SubscriptionType::Shared, settings))
}

/// What the consumers of these tests do.
trait Consumers {
    fn next(&mut self) -> Receipt;
    /// Acknowledges up to `max` deliveries and returns their offsets.
    fn work(&mut self, max: usize) -> Vec<u64>;
    /// Acknowledges up to `max` deliveries and returns their keys, concatenated.
    fn keys(&mut self, max: usize) -> String;
    fn key(&self, offset: u64) -> &str;
    fn why(&self) -> String;
    fn join_prefetching(&mut self, consumer: u64);
}

impl Consumers for Driver {
    fn next(&mut self) -> Receipt {
        self.env.received.pop_front().expect("a delivery")
    }

    fn work(&mut self, max: usize) -> Vec<u64> {
        let one = || {
            self.env
                .received
                .pop_front()
                .inspect(|held| assert_eq!(self.ack(*held), EventOutcome::Applied))
        };
        std::iter::from_fn(one).take(max).map(|held| held.offset.0).collect()
    }

    fn keys(&mut self, max: usize) -> String {
        self.work(max).into_iter().map(|offset| self.key(offset)).collect()
    }

    fn why(&self) -> String {
        self.engine.wait_reason(self.env.now()).to_string()
    }

    fn key(&self, offset: u64) -> &str {
        &self.env.log[offset as usize].as_ref().expect("a task").key
    }

    fn join_prefetching(&mut self, consumer: u64) {
        let consumer = ConsumerId(consumer);
        self.send([
            EngineEvent::UsesLeases,
            EngineEvent::Opened { consumer, capacity: 32, kind: ConsumerKind::ReadsAhead },
        ]);
    }
}

#[test]
fn a_twenty_minute_task_runs_once_across_three_broker_restarts() {
    let mut queue = queue("");
    queue.join(1, 1);
    queue.publish("k", "", 1);
    let held = queue.next();
    for renewal in 1..=120 {
        queue.wait(LEASE_MS / 3);
        if renewal % 35 == 0 {
            queue.restart(2 * LEASE_MS);
            queue.join(2, 1);
            queue.wait(14_000);
            queue.join(1, 1);
        }
        assert_eq!(queue.extend(held, LEASE_MS), EventOutcome::Extended { for_ms: LEASE_MS });
    }
    assert_eq!((queue.ack(held), queue.env.received.len()), (EventOutcome::Applied, 0));
}

#[test]
fn a_restart_does_not_reset_the_total_lease_limit() {
    let mut queue = queue("lease_total_max=60s");
    queue.join(1, 1);
    queue.publish("k", "", 1);
    let held = queue.next();
    queue.restart(49_999);
    assert_eq!(queue.extend(held, LEASE_MS), EventOutcome::Extended { for_ms: 10_000 });
}

#[test]
fn a_delivery_lost_in_transit_is_repeated_at_once_with_the_same_attempt_number() {
    let mut queue = queue("");
    queue.join(1, 2);
    queue.publish("k", "", 2);
    let held = queue.next();
    let lost = queue.next();
    queue.restart(0);
    queue.join(1, 2);
    queue.extend(held, LEASE_MS);
    queue.send([EngineEvent::LeasesReclaimed { consumer: ConsumerId(1) }]);
    let again = queue.next();
    assert_eq!((again.offset, again.attempt.number, queue.env.received.len()), (lost.offset, 1, 0));
    assert_eq!(
        [lost, again, held].map(|lease| queue.ack(lease)),
        [EventOutcome::Stale, EventOutcome::Applied, EventOutcome::Applied]
    );
}

#[test]
fn a_plain_consumer_keeps_extended_leases_across_a_restart() {
    let mut queue = queue("");
    let open = || {
        [EngineEvent::Opened {
            consumer: ConsumerId(1),
            capacity: 9,
            kind: ConsumerKind::Unbuffered,
        }]
    };
    queue.send(open());
    queue.publish("k", "", 2);
    queue.publish("k", "", 1);
    for (offset, by_ms) in [(2, 5_000), (1, 300_000)] {
        let report = Box::new(TaskHeartbeat { by_ms, ..TaskHeartbeat::default() });
        queue.send([Settlement::Extend(Extension::Heartbeat(report)).event(Offset(offset), None)]);
    }
    queue.env.received.clear();
    queue.restart(99_999);
    queue.send(open());
    assert_eq!(queue.work(9), [0]);
    queue.wait(16_000);
    assert_eq!(queue.work(9), [2], "the holder had 15 s to renew the lease");
    queue.wait(184_999);
    assert!(queue.work(9).is_empty());
    queue.wait(1);
    assert_eq!(queue.work(9), [1]);
}

#[test]
fn an_urgent_message_overtakes_a_million_bulk_messages() {
    let mut queue = queue("");
    queue.publish("b", "", 1_000_000);
    queue.publish("u", "priority=urgent", 1);
    queue.join(1, 1);
    assert_eq!(queue.keys(3), "ubb");
    queue.publish("u", "priority=urgent", 1);
    assert_eq!(queue.keys(3), "bub", "the first was already in flight");
}

#[test]
fn weighted_priorities_starve_no_level() {
    let mut queue = queue("priorities=weighted");
    for priority in ["bulk", "normal", "high", "urgent"] {
        queue.publish(&priority[..1], &format!("priority={priority}"), 100);
    }
    queue.join(1, 1);
    let turns = queue.keys(150);
    assert_eq!(['u', 'h', 'n', 'b'].map(|level| turns.matches(level).count()), [80, 40, 20, 10]);
}

#[test]
fn none_of_ten_thousand_keys_waits_more_than_two_rounds() {
    const KEYS: usize = 10_000;
    let mut queue = queue("concurrency_per_key=8");
    queue.publish("0", "", 50_000);
    (1..KEYS).for_each(|key| queue.publish(&key.to_string(), "", 4));
    queue.join(1, 1);
    let round: BTreeSet<_> =
        queue.work(KEYS).into_iter().map(|offset| queue.key(offset).to_owned()).collect();
    assert_eq!(round.len(), KEYS);
    queue.publish("late", "", 1);
    assert!(queue.keys(2 * KEYS + 1).contains("late"));
}

#[test]
fn short_lived_keys_do_not_starve_a_long_lived_key() {
    let mut queue = queue("concurrency_per_key=8");
    queue.publish("s", "", 100);
    queue.join(1, 1);
    let turn = |key: u32| {
        queue.publish(&key.to_string(), "", 1);
        queue.keys(1)
    };
    assert!((0..100).map(turn).skip(50).any(|key| key == "s"));
}

#[test]
fn shares_follow_weight_and_cost_and_topic_weights_take_precedence() {
    let mut queue = queue("weights=g=3");
    queue.publish("g", "fairness-weight=100", 200);
    queue.publish("w", "fairness-weight=2", 200);
    queue.publish("p", "", 200);
    queue.publish("c", "compute-cost-units=4", 200);
    queue.join(1, 1);
    let turns = queue.keys(250);
    assert_eq!(['g', 'w', 'p', 'c'].map(|key| turns.matches(key).count()), [120, 80, 40, 10]);
}

#[test]
fn a_rate_limit_affects_only_its_key_and_persists_while_the_key_is_idle() {
    let mut queue = queue("rate_per_key=2/10s");
    queue.join(1, 9);
    queue.publish("a", "", 2);
    assert_eq!(queue.keys(9), "aa");
    queue.publish("a", "compute-cost-units=3", 2);
    queue.publish("b", "", 1);
    assert_eq!(queue.keys(9), "b");
    assert_eq!(
        queue.why(),
        "a task with key `a` waits for the key's rate limit, which allows it in 5.0 s"
    );
    for (ms, keys) in [(4_999, ""), (1, "a"), (14_999, ""), (1, "a"), (20_000, "")] {
        queue.wait(ms);
        assert_eq!(queue.keys(9), keys);
    }
    assert_eq!(queue.engine.next_deadline(), None, "a full bucket needs no timer");
}

#[test]
fn overdue_tasks_are_paced_after_a_restart_and_do_not_block_others() {
    let mut queue = queue("overdue_per_second=10");
    queue.publish("o", "in=1000", 100);
    queue.publish("t", "in=60500", 1);
    queue.restart(60_000);
    queue.join(1, 200);
    assert_eq!(queue.keys(200), "oooooooooo");
    queue.wait(1_000);
    assert_eq!(queue.keys(200), "oooootooooo");
}

#[test]
fn overdue_messages_keep_their_place_in_an_ordered_subscription() {
    for kind in [SubscriptionType::Exclusive, SubscriptionType::KeyShared] {
        let mut queue = Driver::scripted(task_config(kind, ""));
        queue.publish("k", "in=1000", 3);
        queue.wait(2_000);
        queue.publish("k", "", 1);
        queue.restart(1_000);
        queue.join(1, 10);
        assert_eq!(queue.work(10), [0, 1, 2, 3], "{kind:?}");
    }
}

#[test]
fn overdue_tasks_do_not_pile_up_while_no_worker_is_connected() {
    let mut queue = queue("overdue_per_second=10 read_ahead=always");
    queue.join(1, 200);
    queue.publish("t", "", 1);
    assert_eq!(queue.keys(200), "t");
    queue.publish("o", "in=1000", 100);
    queue.restart(60_000);
    queue.engine.allow_unattended_reads();
    assert!(queue.engine.reads_unattended());
    queue.publish("t", "in=600000", 1);
    queue.wait(60_000);
    queue.join(1, 200);
    assert_eq!(
        queue.work(200).len(),
        20,
        "one second's tasks were ready, and the limit was unused"
    );
}

#[test]
fn a_delay_follows_a_clock_that_is_set_back() {
    let mut queue = queue("");
    queue.join(1, 1);
    queue.publish("k", "in=5000", 1);
    assert_eq!(queue.why(), "nothing is due: offset 0 is next, in 5.0 s");
    queue.env.wall -= 60_000;
    queue.env.started -= 60_000;
    queue.wait(64_999);
    assert!(queue.work(1).is_empty());
    queue.wait(1);
    assert_eq!(queue.work(1), [0]);
}

#[test]
fn each_dedup_keep_mode_holds_across_a_restart() {
    for (keep, runs) in [("first", &[][..]), ("latest", &[3]), ("once_more", &[1])] {
        let mut queue = queue("");
        let job = format!("dedup-key=j dedup-keep={keep}");
        queue.join(1, 9);
        queue.publish("k", &job, 1);
        let running = queue.next();
        queue.publish("k", &job, 2);
        queue.restart(0);
        queue.join(1, 9);
        queue.publish("k", &job, 1);
        assert!(queue.env.received.is_empty(), "{keep}");
        queue.ack(running);
        assert_eq!(queue.work(9), runs, "{keep}");
        assert_eq!(queue.env.progress.cursor(), Offset(4));
    }
}

#[test]
fn the_dedup_window_expires_and_does_not_apply_to_cancelled_tasks() {
    let mut queue = queue("dedup_window=10s");
    queue.join(1, 9);
    for (ms, runs) in [(0, 1), (9_999, 0), (1, 1)] {
        queue.wait(ms);
        queue.publish("k", "dedup-key=j", 1);
        assert_eq!(queue.work(9).len(), runs);
    }
    queue.wait(10_000);
    queue.publish("k", "dedup-key=c root-msg-id=r in=5000", 1);
    queue.cancel("r");
    queue.publish("k", "dedup-key=c", 1);
    assert_eq!((queue.work(9), queue.env.progress.tasks().keys.len()), (vec![4], 1));
    assert_eq!(queue.engine.next_deadline(), None);
}

#[test]
fn a_dedup_key_is_kept_for_its_window_however_many_follow() {
    const KEYS: usize = 101_000;
    let mut queue = queue("");
    for job in (0..KEYS).chain([0]) {
        queue.publish("k", &format!("dedup-key={job}"), 1);
    }
    queue.join(1, 1);
    assert_eq!(queue.env.progress.tasks().keys.len(), KEYS);
    assert!(queue.env.progress.is_finished(Offset(KEYS as u64)), "the repeat is dropped");
}

#[test]
fn a_parked_task_resumes_with_the_default_on_timeout_and_rejects_a_late_answer() {
    let mut queue = queue("");
    queue.join(1, 1);
    queue.publish("k", "", 2);
    let Receipt { offset, attempt } = queue.next();
    let park = Box::new(ParkOptions {
        timeout_ms: Some(3_600_000),
        default: (*b"no").into(),
        ..ParkOptions::default()
    });
    queue.send([Settlement::Park(park).event(offset, Some(attempt))]);
    assert_eq!((queue.work(9), &*queue.why()), (vec![1], "offset 0 is parked until it is resumed"));
    queue.restart(3_600_000);
    assert_eq!(
        queue.send([EngineEvent::Resumed { offset, answer: (*b"yes").into() }]),
        EventOutcome::Stale
    );
    queue.join(1, 1);
    assert_eq!(queue.next().attempt.number, 1);
    let saved = queue.env.progress.tasks().saved.get(&offset).expect("it has an answer");
    assert_eq!(saved.answer.as_deref(), Some(&b"no"[..]));
}

#[test]
fn a_prefetching_client_keeps_its_deliveries_across_a_restart() {
    let mut queue = queue("");
    queue.join_prefetching(1);
    queue.publish("k", "", 5);
    assert_eq!(queue.env.received.drain(..).count(), 5);
    for offset in (0..5).map(Offset) {
        if offset.0 < 2 {
            queue.restart(LEASE_MS);
            queue.join_prefetching(2);
            queue.join_prefetching(1);
        }
        queue.wait(LEASE_MS - 1);
        assert_eq!(queue.send([Settlement::ACK.event(offset, None)]), EventOutcome::Applied);
    }
    assert_eq!(queue.env.received, []);
}

#[test]
fn deliveries_that_never_reached_a_prefetching_client_are_repeated_after_one_timeout() {
    let mut queue = queue("");
    queue.join_prefetching(1);
    queue.publish("k", "", 3);
    queue.env.received.clear();
    queue.restart(0);
    queue.join_prefetching(1);
    queue.wait(LEASE_MS + RETRY_MS);
    let again: Vec<_> =
        queue.env.received.iter().map(|held| (held.offset.0, held.attempt.number)).collect();
    assert_eq!(again, [(1, 1), (2, 1), (0, 2)]);
}

#[test]
fn a_long_extension_of_a_worker_outlasts_a_restart() {
    let mut queue = queue("");
    queue.join(1, 1);
    queue.publish("k", "", 1);
    let held = queue.next();
    queue.extend(held, 10 * LEASE_MS);
    queue.restart(LEASE_MS);
    queue.join(1, 1);
    queue.wait(8 * LEASE_MS);
    assert_eq!(queue.ack(held), EventOutcome::Applied);
}
