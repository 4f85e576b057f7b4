//! Tests that a message which leaves without an ack never looks acknowledged.

use super::super::records::EndReason;
use super::super::*;
use super::script::config;
use crate::delivery::{ConsumerKind, Settlement, TaskFilter, TaskScan};
use crate::task::StateFilter;
use crate::task::TaskState;

/// An engine on a log of ten messages, and the progress that its journal gives.
struct Queue {
    engine: DeliveryEngine,
    journal: Progress,
    missing: MissingOffsets,
}

impl Queue {
    /// Returns a queue whose offsets 0 and 4 are acknowledged, and whose offset 1 is cancelled.
    fn new() -> Queue {
        let engine = DeliveryEngine::new(config("shared"), Progress::default(), Offset(10));
        let missing = MissingOffsets::default();
        let mut queue = Queue { engine, journal: Progress::default(), missing };
        for offset in [0, 4].map(Offset) {
            queue.send(Settlement::ACK.event(offset, None));
        }
        queue.send(EngineEvent::Cancelled { root: "id".into(), offset: Some(Offset(1)) });
        queue
    }

    fn send(&mut self, event: EngineEvent) {
        let mut effects = Vec::new();
        self.engine.step(Tick(0), event, &mut effects);
        for effect in effects {
            if let EngineEffect::Record(step) = effect {
                self.journal.apply(&step);
            }
        }
        assert_eq!(self.journal, *self.engine.progress());
    }

    /// Describes the first six messages of a subscription that began at `start`.
    fn states(&self, start: u64) -> String {
        let describe = |offset| {
            let status = self.engine.true_status(Tick(0), offset, Offset(start), &self.missing);
            match status.phase {
                TaskPhase::Finished(Some(EndReason::Discarded(reason))) => reason.error_type(),
                TaskPhase::Finished(Some(reason)) => reason.state().as_str(),
                TaskPhase::Finished(None) if status.is_acked => "done",
                TaskPhase::Finished(None) => "unknown",
                _ => "waiting",
            }
        };
        [0, 1, 2, 3, 4, 5].map(Offset).map(describe).join(" ")
    }
}

#[test]
fn only_the_unfinished_messages_are_discarded() {
    let to = Offset(5);
    for (event, reason) in [
        (EngineEvent::Purged { to }, "Purged"),
        (EngineEvent::Outlived { to }, "TooOld"),
        (EngineEvent::Seek { to }, "Skipped"),
    ] {
        let mut queue = Queue::new();
        queue.send(event);
        assert_eq!(queue.states(0), format!("done cancelled {reason} {reason} done waiting"));
        assert_eq!(queue.engine.latest_in(TaskState::Done, Offset(0), &[], 9), [4, 0].map(Offset));
        assert_eq!(
            queue.engine.latest_in(TaskState::Discarded, Offset(0), &[], 9),
            [3, 2].map(Offset)
        );
    }
}

#[test]
fn a_seek_back_forgets_only_the_reasons_of_what_runs_again() {
    let mut queue = Queue::new();
    queue.send(EngineEvent::Seek { to: Offset(6) });
    queue.send(EngineEvent::Seek { to: Offset(3) });
    assert_eq!(queue.states(0), "done cancelled Skipped waiting waiting waiting");
    assert_eq!(queue.engine.first_covered(Offset(5)), Offset(3));
}

#[test]
fn a_message_that_retention_deleted_is_discarded_before_and_after_the_read() {
    let mut queue = Queue::new();
    queue.missing.log_start = Offset(4);
    assert_eq!(queue.states(0), "done cancelled Deleted Deleted done waiting");
    queue.send(EngineEvent::Opened {
        consumer: ConsumerId(1),
        capacity: 1,
        kind: ConsumerKind::Unbuffered,
    });
    queue.send(EngineEvent::Fetched { items: Vec::new(), next: Offset(4) });
    assert_eq!(queue.engine.progress().cursor(), Offset(5));
    assert_eq!(queue.states(0), "done cancelled Deleted Deleted done waiting");
}

#[test]
fn a_seek_back_over_deleted_messages_does_not_make_failures_of_them() {
    let mut queue = Queue::new();
    queue.send(EngineEvent::Seek { to: Offset(2) });
    queue.send(EngineEvent::Opened {
        consumer: ConsumerId(1),
        capacity: 1,
        kind: ConsumerKind::Unbuffered,
    });
    queue.send(EngineEvent::Fetched { items: Vec::new(), next: Offset(6) });
    assert_eq!(queue.states(0), "unknown cancelled unknown unknown unknown Deleted");
}

#[test]
fn a_purge_that_was_journaled_without_its_reason_leaves_the_outcome_unknown() {
    let mut queue = Queue::new();
    queue.journal.apply(&ProgressStep::Finished { first: Offset(2), end: Offset(3) });
    queue.engine = DeliveryEngine::new(config("shared"), queue.journal.clone(), Offset(10));
    queue.missing.purged_to = Offset(3);
    assert_eq!(queue.journal.tasks().outcomes, Default::default());
    assert_eq!(queue.states(0), "unknown cancelled unknown waiting done waiting");
}

#[test]
fn a_scan_finds_each_task_once_however_often_it_stops() {
    let mut queue = Queue::new();
    queue.send(EngineEvent::Purged { to: Offset(3) });
    let only = StateFilter::Only;
    for (state, includes_finished, expected) in [
        (StateFilter::Any, false, vec![3, 5]),
        (StateFilter::Any, true, vec![5, 4, 3, 0]),
        (only(TaskState::Parked), false, vec![]),
        (only(TaskState::Done), true, vec![4, 0]),
        (only(TaskState::Cancelled), true, vec![1]),
        (only(TaskState::Discarded), true, vec![2]),
    ] {
        for len_max in 1..4 {
            let mut scan = TaskScan {
                filter: TaskFilter { state, input: None, includes_finished },
                offsets: Offset(0)..Offset(6),
                recorded: [Offset(0)..Offset(1), Offset(3)..Offset(6)].into(),
                includes_unread: false,
                len_max,
            };
            let mut found = Vec::new();
            while !scan.offsets.is_empty() {
                let scanned = queue.engine.scan_tasks(Tick(0), Offset(0), &scan);
                assert!(scanned.matches.len() <= len_max);
                found.extend(scanned.matches.iter().map(|offset| offset.0));
                scan.offsets = scanned.rest;
            }
            assert_eq!(found, expected, "{state:?}");
        }
    }
}
