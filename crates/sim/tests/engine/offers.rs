//! Leases that are journaled with their tasks.

use danube_core::delivery::{
    ConsumerKind, EngineEvent, EventOutcome, LeaseToken, TakenOffer, WaitingPull,
};
use danube_core::task::{TaskOptions, attribute};
use danube_core::{ConsumerId, Offset, SubscriptionType, WallMs};
use danube_sim::engine::{Driver, LEASE_MS, Receipt, pull_demand, task_config};

const WORKER: ConsumerId = ConsumerId(1);
const TOKEN: LeaseToken = LeaseToken { subject_hash: 7, issued_at: WallMs(8) };

/// Returns a queue whose only worker has finished the first task, and waits for the next.
fn idle_queue(kind: SubscriptionType, settings: &str) -> Driver {
    let mut queue = Driver::scripted(task_config(kind, settings));
    queue.join(WORKER.0, 1);
    assert_eq!(queue.engine.lease_offer(|| None), None, "the first lease needs another record");
    queue.publish("", "", 1);
    let first = next(&mut queue);
    queue.ack(first);
    queue
}

fn shared_queue() -> Driver {
    idle_queue(SubscriptionType::Shared, "")
}

fn next(queue: &mut Driver) -> Receipt {
    queue.env.received.pop_front().expect("a delivery")
}

fn leave(queue: &mut Driver) {
    queue.send([EngineEvent::Closed { consumer: WORKER, clean: true }]);
}

fn waiting_pull(lease_ms: u64) -> Option<WaitingPull> {
    Some(WaitingPull { demand: pull_demand(1, lease_ms), token: None })
}

/// Completes a publish, and returns whether its delivery needed a further write.
fn writes_again(queue: &mut Driver, taken: TakenOffer, pull: Option<WaitingPull>) -> bool {
    let before = queue.env.journal_len();
    queue.complete_offer(taken, pull);
    queue.env.journal_len() > before
}

#[test]
fn workers_get_offered_leases_in_turn_and_keep_them_across_a_restart() {
    for settings in ["", "priorities=strict"] {
        let mut queue = idle_queue(SubscriptionType::Shared, settings);
        queue.join(2, 1);
        queue.send([EngineEvent::Authenticated { consumer: WORKER, token: TOKEN }]);
        let receipts = [2, 1].map(|worker| {
            let taken = queue.publish_with_offer(None).expect("a worker waits");
            assert!(queue.env.received.is_empty(), "the task is not durable yet");
            assert!(!writes_again(&mut queue, taken, None));
            let receipt = next(&mut queue);
            assert_eq!((receipt.attempt.consumer.0, receipt.attempt.number), (worker, 1));
            receipt
        });
        assert_eq!(queue.engine.lease_offer(|| None), None, "both are busy");
        queue.restart(0);
        let tokens = &queue.engine.progress().tasks().lease_tokens;
        assert_eq!(Vec::from_iter(tokens), [(&receipts[1].offset, &TOKEN)]);
        queue.join(3, 2);
        assert!(queue.env.received.is_empty());
        assert_eq!(receipts.map(|receipt| queue.ack(receipt)), [EventOutcome::Applied; 2]);
    }
}

#[test]
fn a_pulled_lease_ends_at_its_journaled_deadline_unless_the_write_took_half_of_it() {
    for (write_ms, is_rewritten, left_ms) in [(400, false, 600), (501, true, 1_000)] {
        let mut queue = shared_queue();
        leave(&mut queue);
        let pull = waiting_pull(1_000);
        let taken = queue.publish_with_offer(pull).expect("a pull waits");
        queue.wait(write_ms);
        assert_eq!(writes_again(&mut queue, taken, pull), is_rewritten);
        let offset = next(&mut queue).offset;
        assert_eq!(queue.engine.lease(offset).unwrap().until.0, queue.env.wall + left_ms);
        queue.wait(left_ms - 1);
        assert!(queue.engine.lease(offset).is_some());
        queue.wait(1);
        assert_eq!(queue.engine.lease(offset), None);
    }
}

#[test]
fn an_offered_lease_that_is_not_granted_costs_no_attempt() {
    let changes: [fn(&mut Driver); 2] = [leave, |queue| queue.set_paused(true)];
    for change in changes {
        let mut queue = shared_queue();
        let taken = queue.publish_with_offer(None).expect("a worker waits");
        change(&mut queue);
        queue.complete_offer(taken, None);
        assert!(queue.env.received.is_empty());
        queue.restart(0);
        queue.set_paused(false);
        queue.join(2, 1);
        assert_eq!(next(&mut queue).attempt.number, 1);
    }
}

#[test]
fn a_lease_is_journaled_again_if_the_offer_no_longer_fits() {
    let changes: [fn(&mut Driver); 3] = [
        |queue| _ = queue.send([EngineEvent::Authenticated { consumer: WORKER, token: TOKEN }]),
        |queue| queue.join(2, 1),
        leave,
    ];
    for change in changes {
        let mut queue = shared_queue();
        let taken = queue.publish_with_offer(None).expect("a worker waits");
        change(&mut queue);
        assert!(writes_again(&mut queue, taken, waiting_pull(LEASE_MS)));
        let receipt = next(&mut queue);
        assert_eq!(receipt.attempt.number, 1);
        queue.restart(0);
        assert_eq!(queue.ack(receipt), EventOutcome::Applied);
    }
}

#[test]
fn a_seek_erases_an_offered_lease() {
    let mut queue = shared_queue();
    let taken = queue.publish_with_offer(None).expect("a worker waits");
    queue.send([EngineEvent::Seek { to: Offset(1) }]);
    // The read from before the seek is discarded, and repeated.
    assert!(writes_again(&mut queue, taken, None));
    let receipt = next(&mut queue);
    assert_eq!(queue.env.progress.tasks().leases[&Offset(1)].epoch, receipt.attempt.epoch);
}

#[test]
fn nothing_is_offered_where_more_than_a_free_worker_decides() {
    let has_offer = |queue: &Driver| queue.engine.lease_offer(|| None).is_some();
    assert!(!has_offer(&idle_queue(SubscriptionType::KeyShared, "")));
    assert!(!has_offer(&idle_queue(SubscriptionType::Shared, "concurrency_per_key=1")));
    for event in [
        EngineEvent::PauseChanged { is_paused: true },
        EngineEvent::RateChanged(100),
        // A plain consumer is next in turn.
        EngineEvent::Opened {
            consumer: ConsumerId(2),
            capacity: 1,
            kind: ConsumerKind::Unbuffered,
        },
    ] {
        let mut queue = shared_queue();
        assert!(has_offer(&queue));
        queue.send([event]);
        assert!(!has_offer(&queue));
    }
}

#[test]
fn only_a_task_that_nothing_holds_back_takes_an_offer() {
    let offer = shared_queue().engine.lease_offer(|| None).unwrap();
    let now = danube_core::WallMs(1_000);
    let accepts = |name: &str, value: &str| {
        let mut task = TaskOptions::default();
        task.apply_attribute(name, value).unwrap();
        offer.accepts(Some(&task), "", now)
    };
    assert!(accepts(attribute::REPLY_TO, "/default/replies"));
    assert!(accepts(attribute::EXPIRES_AT, "1500") && !accepts(attribute::EXPIRES_AT, "1499"));
    for (name, value) in [
        (attribute::DELIVER_AT, "1"),
        (attribute::PRIORITY, "high"),
        (attribute::CONCURRENCY, "1"),
        (attribute::DEDUP_KEY, "1"),
    ] {
        let mut task = TaskOptions::default();
        task.apply_attribute(attribute::EXPIRES_AT, "60000").unwrap();
        assert!(!offer.accepts(Some(&task), "key", now));
        task.apply_attribute(name, value).unwrap();
        assert!(!offer.accepts(Some(&task), "", now), "{name}");
    }
    for name in [
        attribute::DELIVER_AT,
        attribute::EXPIRES_AT,
        attribute::DEDUP_KEY,
        attribute::CONCURRENCY,
        attribute::FAIRNESS_KEY,
        attribute::ROOT,
    ] {
        assert!(!accepts(name, "1"), "{name}");
    }
    assert!(offer.accepts(None, "key", now));
    let fair = idle_queue(SubscriptionType::Shared, "priorities=strict");
    assert!(!fair.engine.lease_offer(|| None).unwrap().accepts(None, "key", now));
}
