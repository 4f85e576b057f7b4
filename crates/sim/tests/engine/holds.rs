//! Tests of held tasks, and of what continuing after a wait costs.

use danube_core::delivery::task_log::{EntryRole, LogDraft, LogKind, StepWait};
use danube_core::delivery::{EngineEvent, EventOutcome, ParkOptions, Settlement};
use danube_core::{Offset, SubscriptionType};
use danube_sim::engine::{Driver, RETRY_MS, Receipt, task_config};

const TASK: Offset = Offset(0);

/// Returns a queue with one worker, which runs one task at a time.
fn queue(settings: &str) -> Driver {
    let mut queue = Driver::scripted(task_config(SubscriptionType::Shared, settings));
    queue.join(1, 1);
    queue
}

fn next(queue: &mut Driver) -> Receipt {
    queue.env.received.pop_front().expect("a delivery")
}

fn park(queue: &mut Driver, Receipt { offset, attempt }: Receipt, options: ParkOptions) {
    let park = Box::new(ParkOptions { wait: Some(StepWait::default()), ..options });
    let event = Settlement::Park(park).event(offset, Some(attempt));
    assert_eq!(queue.send([event]), EventOutcome::Applied);
}

fn hold(queue: &mut Driver, task: Receipt) {
    park(queue, task, ParkOptions { is_hold: true, reason: "why".into(), ..Default::default() });
}

fn hold_next(queue: &mut Driver) {
    let task = next(queue);
    assert_eq!(task.attempt.number, 1);
    hold(queue, task);
}

fn sleep(queue: &mut Driver, task: Receipt) {
    park(queue, task, ParkOptions { timeout_ms: Some(100), ..ParkOptions::default() });
}

fn nack(queue: &mut Driver, Receipt { offset, attempt }: Receipt) {
    queue.send([Settlement::nack(None, None).event(offset, Some(attempt))]);
}

fn commit(queue: &mut Driver, mut draft: LogDraft) {
    draft.place(LogKind::Steps, Offset(0));
    assert_eq!(queue.send([EngineEvent::Logged(Box::new(draft))]), EventOutcome::Applied);
}

fn record(queue: &mut Driver, task: Receipt) {
    let mut draft = queue.engine.draft_log(task.offset, Some(task.attempt)).expect("leased");
    draft.add_step(0, EntryRole::Step, 1).expect("it fits");
    commit(queue, draft);
}

fn accept(queue: &mut Driver) {
    let mut draft = queue.engine.draft_log(TASK, None).expect("unfinished");
    draft.add_acceptance("ann", 1).expect("it fits");
    commit(queue, draft);
}

fn with_held_task() -> Driver {
    let mut queue = queue("rate_per_key=1/h");
    queue.publish("k", "", 1);
    hold_next(&mut queue);
    queue
}

#[test]
fn rechecks_come_at_growing_intervals_across_restarts_and_cost_no_attempt() {
    let mut queue = with_held_task();
    let first = queue.engine.hold(TASK).cloned().expect("held");
    for seconds in [1, 1, 2, 4, 8, 16, 32, 64, 120, 120] {
        let mut left_ms = seconds * 1_000;
        if seconds == 8 {
            queue.restart(0);
            // A simulated restart takes 1 ms.
            left_ms -= 1;
            queue.join(1, 1);
        }
        queue.wait(left_ms - 1);
        assert!(queue.env.received.is_empty(), "{seconds}");
        queue.wait(1);
        assert_eq!(queue.engine.hold(TASK), Some(&first));
        hold_next(&mut queue);
    }
}

#[test]
fn an_entry_a_wait_or_a_failure_ends_a_hold() {
    for end in [record, sleep, nack] {
        let mut queue = with_held_task();
        queue.wait(1_000);
        let task = next(&mut queue);
        end(&mut queue, task);
        assert_eq!(queue.engine.hold(TASK), None);
    }
}

#[test]
fn an_acceptance_continues_a_task_at_once_even_during_a_recheck() {
    for is_rechecking in [false, true] {
        let mut queue = with_held_task();
        queue.wait(if is_rechecking { 1_000 } else { 0 });
        accept(&mut queue);
        if is_rechecking {
            hold_next(&mut queue);
        }
        assert_eq!(queue.engine.hold(TASK), None);
        assert_eq!(next(&mut queue).offset, TASK);
    }
}

#[test]
fn rechecks_and_other_tasks_do_not_starve_each_other() {
    for settings in ["", "concurrency_per_key=1"] {
        let mut queue = queue(settings);
        queue.publish("k", "", 1_000);
        (0..1_000).for_each(|_| hold_next(&mut queue));
        queue.publish("k", "", 500);
        queue.restart(60_000);
        queue.join(2, 1);
        let mut are_rechecks = Vec::new();
        while let Some(task) = queue.env.received.pop_front() {
            are_rechecks.push(task.offset < Offset(1_000));
            queue.ack(task);
        }
        assert_eq!(are_rechecks.len(), 1_500, "{settings}");
        let early = are_rechecks[..600].iter().filter(|is_recheck| **is_recheck).count();
        assert!((100..=160).contains(&early), "{settings}: {early}");
    }
}

#[test]
fn continuing_after_a_wait_takes_no_token_but_a_new_attempt_does() {
    let mut queue = queue("rate_per_key=1/h");
    queue.publish("k", "", 2);
    for _ in 0..3 {
        let task = next(&mut queue);
        assert_eq!(task.offset, TASK);
        sleep(&mut queue, task);
        assert!(queue.env.received.is_empty());
        queue.wait(100);
    }
    let task = next(&mut queue);
    nack(&mut queue, task);
    queue.wait(RETRY_MS);
    assert!(queue.env.received.is_empty());
    queue.wait(3_600_000 - 300 - RETRY_MS);
    assert_eq!(next(&mut queue).attempt.number, 2);
}
