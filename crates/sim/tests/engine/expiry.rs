//! Expiry in the cases that random histories do not reach: a send queue that is not read, a
//! consumer without leases, and more tasks than one step discards.

use danube_core::delivery::{
    ConsumerKind, DeliveryEngine, EngineEffect, EngineEvent, FetchedMessage, Progress, TaskPhase,
};
use danube_core::task::{DiscardReason, TaskOptions};
use danube_core::{ConsumerId, Offset, SubscriptionType, Tick, WallMs};
use danube_sim::engine::{Driver, task_config};

const CONSUMER: ConsumerId = ConsumerId(1);

fn queue() -> Driver {
    Driver::scripted(task_config(SubscriptionType::Shared, ""))
}

fn is_discarded(engine: &DeliveryEngine, offset: u64) -> bool {
    let phase = engine.task_status(Tick(0), Offset(offset)).phase;
    phase == TaskPhase::Finished(Some(DiscardReason::NotStartedInTime.into()))
}

#[test]
fn a_task_that_expires_in_a_send_queue_is_discarded_unless_it_was_taken() {
    let config = task_config(SubscriptionType::Shared, "");
    let mut engine = DeliveryEngine::new(config, Progress::default(), Offset(2));
    let task = TaskOptions { expires_at: Some(WallMs(100)), ..TaskOptions::default() };
    let item = |offset| FetchedMessage {
        offset: Offset(offset),
        key: "k".into(),
        len: 1,
        task: Some(Box::new(task.clone())),
    };
    let mut effects = Vec::new();
    for event in [
        EngineEvent::Opened {
            consumer: CONSUMER,
            capacity: 8,
            kind: ConsumerKind::Worker { concurrency: 2, isolates_suspects: false },
        },
        EngineEvent::Fetched { items: vec![item(0), item(1)], next: Offset(2) },
    ] {
        engine.step(Tick(0), event, &mut effects);
    }
    assert_eq!(engine.next_deadline(), Some(Tick(100)));
    engine.step(Tick(100), EngineEvent::Deadline, &mut effects);
    assert!(engine.needs_withdrawal());

    effects.clear();
    let events = [EngineEvent::Drained { consumer: CONSUMER, count: 1 }, EngineEvent::Withdrawn];
    engine.step_all(Tick(100), events, drop, &mut effects);
    assert!(!engine.needs_withdrawal());
    assert!(!effects.iter().any(|effect| matches!(effect, EngineEffect::Deliver { .. })));
    assert_eq!([0, 1].map(|offset| is_discarded(&engine, offset)), [false, true]);
}

#[test]
fn a_delivery_without_a_lease_counts_as_a_start_after_a_crash() {
    let mut queue = queue();
    queue.send([EngineEvent::Opened {
        consumer: CONSUMER,
        capacity: 8,
        kind: ConsumerKind::Unbuffered,
    }]);
    queue.publish("k", "expires=100", 1);
    queue.restart(1_000);
    queue.send([EngineEvent::Opened {
        consumer: CONSUMER,
        capacity: 8,
        kind: ConsumerKind::Unbuffered,
    }]);
    assert_eq!(queue.env.received.len(), 2);
}

#[test]
fn none_of_many_tasks_that_expire_together_is_delivered() {
    let mut queue = queue();
    queue.set_paused(true);
    queue.join(1, 4);
    queue.publish("k", "expires=100", 5_000);
    queue.publish("k", "", 1);
    queue.env.wall += 100;
    queue.set_paused(false);
    for _ in 0..4 {
        assert!(queue.env.received.is_empty());
        queue.send([]);
    }
    let received = Vec::from_iter(queue.env.received.iter().map(|receipt| receipt.offset));
    assert_eq!(received, [Offset(5_000)]);
    assert!((0..5_000).all(|offset| is_discarded(&queue.engine, offset)));
}
