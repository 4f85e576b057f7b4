//! Tests of deferred tasks, from their entry to the end of their parent.

use super::*;
use crate::delivery::records::{EndReason, TaskStep};
use crate::delivery::task_log::{Deferral, DeferralTerms, EndSet, ParentEnd};
use crate::delivery::{ProgressStep, Settlement};
use crate::task::{DiscardReason, KeyHash};

const ENDS: [&str; 5] = ["done", "failed", "cancelled", "expired", "purged"];

fn only(end: &str) -> EndSet {
    EndSet::parse(&[end]).expect("it is an end")
}

impl Queue {
    fn defer(&mut self, lease: AttemptId, data: &str, on: &str) {
        let mut draft = self.draft(Some(lease));
        assert_eq!(draft.add_step(self.log().counts.recorded, EntryRole::Step, 10), Ok(true));
        let id = SpawnId { producer: 1, first_sequence: self.next_record.0 };
        draft.add_deferral(id, DeferralTerms { on: only(on), count: 1, digest: KeyHash::of(data) });
        assert_eq!(self.commit(draft), EventOutcome::Applied);
    }

    fn deferrals(&self) -> Vec<Deferral> {
        self.engine.deferrals().iter().map(|(_, deferral)| deferral).collect()
    }
}

/// Defers a task on each end. Returns those that `end` makes due, with the parent's state.
fn due_after(policy: &str, end: impl FnOnce(&mut Queue, AttemptId)) -> Vec<String> {
    let mut queue = Queue::with_policy(&format!("0,1000,0,0,{policy}"));
    let lease = queue.lease();
    ENDS.into_iter().for_each(|on| queue.defer(lease, on, on));
    end(&mut queue, lease);
    queue.restart();
    let has_armed = queue.deferrals().iter().any(Deferral::is_armed);
    assert_ne!(has_armed, queue.journaled.is_finished(TASK));
    let describe = |deferral: Deferral| {
        let state = deferral.spawn.parent_end?.state();
        Some(format!("{} {state}", ENDS[deferral.spawn.index as usize]))
    };
    queue.deferrals().into_iter().filter_map(describe).collect()
}

#[test]
fn each_end_of_a_parent_releases_the_tasks_that_name_it() {
    let ack = |queue: &mut Queue, lease| {
        queue.send(Settlement::ACK.event(TASK, Some(lease)));
    };
    assert_eq!(due_after("block", ack), ["done done"]);
    assert_eq!(due_after("drop", Queue::nack), ["failed dropped"]);
    assert!(due_after("block", Queue::nack).is_empty());
    let dead_letter = |queue: &mut Queue, lease| {
        queue.nack(lease);
        queue.send(EngineEvent::DeadLettered { offset: TASK });
    };
    assert_eq!(due_after("dlq", dead_letter), ["failed dead_lettered"]);

    let while_parked = |event| {
        due_after("block", |queue, lease| {
            queue.park(lease, waiting(StepWait::default()));
            queue.restart();
            queue.send(event);
        })
    };
    let to = TASK.next();
    let cancel = EngineEvent::Cancelled { root: "r".into(), offset: Some(TASK) };
    assert_eq!(while_parked(cancel), ["cancelled cancelled"]);
    assert_eq!(
        while_parked(EngineEvent::Purged { to }),
        ["cancelled discarded", "purged discarded"]
    );
    assert_eq!(
        while_parked(EngineEvent::Outlived { to }),
        ["failed discarded", "expired discarded"]
    );
    assert_eq!(while_parked(EngineEvent::Seek { to }), ["cancelled discarded"]);
    assert!(while_parked(EngineEvent::Seek { to: TASK }).is_empty());
}

#[test]
fn the_records_of_a_purge_are_known_in_advance() {
    let mut queue = Queue::new();
    let lease = queue.lease();
    ENDS.into_iter().for_each(|on| queue.defer(lease, on, on));
    assert_eq!(queue.engine.left_by_purge(TASK).count(), 0);

    let to = TASK.next();
    let mut expected = queue.engine.progress().clone();
    for (task, step) in queue.engine.left_by_purge(to) {
        assert_eq!(task, TASK);
        expected.apply(&step.into());
    }
    queue.send(EngineEvent::Purged { to });
    assert_eq!(*queue.engine.deferrals(), expected.tasks().logs.deferrals);
    assert_eq!(queue.engine.left_by_purge(to).count(), 0);
}

#[test]
fn every_end_is_done_failed_or_cancelled() {
    let single =
        [EndReason::Cancelled, EndReason::Duplicate, EndReason::DeadLettered, EndReason::Dropped];
    let reasons = single.into_iter().chain(DiscardReason::ALL.map(EndReason::from));
    for end in reasons.map(ParentEnd::Unacked).chain([ParentEnd::Done]) {
        assert_eq!(ENDS[..3].iter().filter(|on| only(on).contains(end)).count(), 1, "{end:?}");
    }
}

#[test]
fn an_end_that_only_the_journal_has_releases_them_too() {
    let finished = ProgressStep::Finished { first: TASK, end: TASK.next() };
    let crash_after_dead_letter = |queue: &mut Queue, lease| {
        queue.nack(lease);
        queue.journaled.apply(&TaskStep::Ended(TASK, EndReason::DeadLettered).into());
        queue.journaled.apply(&finished);
    };
    assert_eq!(due_after("dlq", crash_after_dead_letter), ["failed dead_lettered"]);
    let gap = |queue: &mut Queue, _| queue.journaled.apply(&finished);
    assert_eq!(due_after("dlq", gap), ["failed discarded"]);
}

#[test]
fn a_parent_that_starts_again_keeps_what_it_does_not_defer_again() {
    for is_seek in [true, false] {
        let mut queue = Queue::new();
        let lease = queue.lease();
        queue.defer(lease, "refund", "failed");
        queue.defer(lease, "sandbox 1", "failed");
        queue.park(lease, waiting(StepWait::default()));
        let cut = LogRewrite::new(TASK, queue.log().heads().steps);
        queue.send(if is_seek {
            EngineEvent::Seek { to: TASK }
        } else {
            EngineEvent::LogRewritten(Box::new(cut))
        });
        queue.restart();
        let lease = queue.lease();
        queue.defer(lease, "refund", "failed");
        queue.defer(lease, "sandbox 2", "failed");
        let digests = Vec::from_iter(queue.deferrals().iter().map(|one| one.terms.digest));
        assert_eq!(digests, ["sandbox 1", "refund", "sandbox 2"].map(KeyHash::of));

        let (id, old) = queue.engine.deferrals().iter().next().expect("there are three");
        let from = old.spawn.record;
        assert_eq!(queue.journaled.tasks().logs.oldest_record(), Some(from));
        queue.send(EngineEvent::DeferralCopied { id, from, to: Offset(50) });
        assert_eq!(queue.journaled.tasks().logs.oldest_record(), Some(from.next()));
    }
}

#[test]
fn a_deferral_becomes_one_spawn_that_no_seek_or_cancellation_drops() {
    let mut queue = Queue::new();
    let lease = queue.lease();
    queue.defer(lease, "release", "cancelled");
    let (id, _) = queue.engine.deferrals().iter().next().expect("it is armed");
    let number = |queue: &mut Queue, first_sequence| {
        let spawn = SpawnId { producer: 2, first_sequence };
        queue.send(EngineEvent::DeferralNumbered { id, spawn });
    };
    number(&mut queue, 1);
    for first_sequence in [2, 3] {
        queue.send(EngineEvent::Cancelled { root: "r".into(), offset: Some(TASK) });
        queue.send(EngineEvent::Seek { to: TASK });
        queue.restart();
        number(&mut queue, first_sequence);
    }
    let spawns = queue.journaled.tasks().logs.spawns();
    assert_eq!(Vec::from_iter(spawns.map(|(id, _)| id.first_sequence)), [2]);
    assert!(queue.deferrals().is_empty());
}
