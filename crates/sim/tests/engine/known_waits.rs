//! Tests of a restart with many tasks that wait for their step logs or their delivery times.

use danube_core::delivery::task_log::StepWait;
use danube_core::delivery::{
    Depth, EngineConfig, EngineEvent, InputFilter, MANY_WAITS, ParkOptions, Settlement, Survey,
    TaskFilter, TaskScan,
};
use danube_core::task::StateFilter;
use danube_core::{Offset, SubscriptionType, WallMs};
use danube_sim::engine::{Driver, Receipt, task_config};

const TASKS: usize = 3_000;
const HOUR_MS: u64 = 3_600_000;

fn queue(many_waits: u32) -> Driver {
    let config = EngineConfig { many_waits, ..task_config(SubscriptionType::Shared, "") };
    let mut queue = Driver::scripted(config);
    queue.join(1, 1);
    queue
}

/// Lets every other task finish, and the rest wait.
fn add_waiting(queue: &mut Driver, wait: StepWait, timeout_ms: Option<u64>) {
    queue.publish("k", "", 2 * TASKS);
    while let Some(receipt @ Receipt { offset, attempt }) = queue.env.received.pop_front() {
        if offset.0 % 2 == 1 {
            queue.ack(receipt);
        } else {
            let park = Box::new(ParkOptions { wait: Some(wait), timeout_ms, ..Default::default() });
            queue.send([Settlement::Park(park).event(offset, Some(attempt))]);
        }
    }
}

fn restart(queue: &mut Driver) {
    queue.restart(0);
    queue.env.messages_read = 0;
    queue.join(1, 1);
}

fn finish_ready(queue: &mut Driver) -> usize {
    let mut finished = 0;
    while let Some(receipt) = queue.env.received.pop_front() {
        queue.ack(receipt);
        finished += 1;
    }
    finished
}

#[test]
fn a_new_task_runs_without_a_read_of_the_waiting_ones_and_those_wake_on_time() {
    let mut queue = queue(1);
    queue.publish("k", &format!("in={HOUR_MS}"), TASKS);
    add_waiting(&mut queue, StepWait::default(), Some(HOUR_MS));
    add_waiting(&mut queue, StepWait::default(), None);
    let due = queue.env.wall + HOUR_MS;
    restart(&mut queue);
    queue.publish("k", "", 1);
    assert_eq!(finish_ready(&mut queue), 1);
    assert_eq!(queue.env.messages_read, 1);

    queue.wait(due - 1 - queue.env.wall);
    assert_eq!(finish_ready(&mut queue), 0);
    queue.wait(1);
    assert_eq!(finish_ready(&mut queue), 2 * TASKS);
    queue.send([EngineEvent::Resumed { offset: Offset(4 * TASKS as u64), answer: [].into() }]);
    assert_eq!(finish_ready(&mut queue), 1);
}

#[test]
fn tasks_whose_waits_have_ended_are_not_passed_over() {
    let mut queue = queue(1);
    add_waiting(&mut queue, StepWait::default(), None);
    queue.publish("k", "in=20000", 1);
    queue.publish("k", &format!("in={HOUR_MS}"), TASKS);
    queue.restart(20_000);
    queue.send([EngineEvent::Resumed { offset: Offset(100), answer: [].into() }]);
    queue.join(1, 1);
    assert_eq!(finish_ready(&mut queue), 2);
}

#[test]
fn unread_tasks_that_wait_do_not_count_as_ready() {
    let mut queue = queue(1);
    queue.publish("k", &format!("in={HOUR_MS}"), TASKS);
    add_waiting(&mut queue, StepWait { outcomes: 1, ..StepWait::default() }, None);
    add_waiting(&mut queue, StepWait::default(), None);
    queue.restart(0);
    queue.publish("k", "", 1);

    let each = TASKS as u64;
    let expected = Depth {
        ready: 1,
        delayed: each,
        parked: 2 * each,
        self_resuming: each,
        ..Depth::default()
    };
    let end = queue.env.tail();
    let count = queue.engine.depth(queue.env.now(), &mut Survey::default(), end);
    assert_eq!(count.depth, Depth { unattended: 1, ..expected });
    assert_eq!(count.first_ready, Some(Offset(end.0 - 1)));
    let estimate = Depth::estimate(&queue.env.progress, end, WallMs(queue.env.wall));
    assert_eq!(estimate, Depth { is_estimate: true, ..expected });
}

#[test]
fn only_the_distant_times_of_many_tasks_that_cannot_expire_are_journaled() {
    for (many_waits, attributes, journaled) in [
        (8, "in=60000", 3),
        (8, "in=500", 0),
        (8, "in=60000 expires=90000", 0),
        (MANY_WAITS, "in=60000", 0),
    ] {
        let mut queue = queue(many_waits);
        queue.publish("k", attributes, 10);
        restart(&mut queue);
        assert_eq!(queue.env.journal_len(), journaled, "{many_waits}, {attributes}");
    }
}

#[test]
fn one_scan_finds_the_tasks_that_need_an_answer_behind_many_that_wait_for_a_signal() {
    let mut queue = queue(1);
    for _ in 0..3 {
        add_waiting(&mut queue, StepWait::default(), None);
    }
    let first = queue.env.tail();
    let question = r#"waiting for signal "x-danube-ask-0"; asks "Refund 20 EUR?""#;
    for (reason, wait) in [(question, Some(StepWait::default())), ("may I?", None)] {
        queue.publish("k", "", 1);
        let Receipt { offset, attempt } = queue.env.received.pop_front().expect("delivered");
        let park = Box::new(ParkOptions { wait, reason: reason.into(), ..Default::default() });
        queue.send([Settlement::Park(park).event(offset, Some(attempt))]);
    }
    let end = queue.env.tail();
    let input = Some(InputFilter::Answer);
    let scan = TaskScan {
        filter: TaskFilter { state: StateFilter::Any, input, includes_finished: false },
        offsets: Offset(0)..end,
        recorded: [].into(),
        includes_unread: false,
        len_max: 50,
    };
    let mut expected = vec![first, first.next()];
    while !expected.is_empty() {
        let scanned = queue.engine.scan_tasks(queue.env.now(), Offset(0), &scan);
        assert_eq!(scanned.matches, expected);
        assert!(scanned.rest.is_empty());
        assert!(queue.engine.unfinished(1).any(|task| task == expected[0]));
        let count = queue.engine.depth(queue.env.now(), &mut Survey::default(), end);
        assert_eq!(count.depth.needs_answer, expected.len() as u64);
        queue.restart(0);
        queue.send([EngineEvent::Resumed { offset: expected.remove(0), answer: [].into() }]);
    }
}
