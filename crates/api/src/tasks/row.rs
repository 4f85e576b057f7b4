//! Converts a task's message and delivery state into a row of a task listing.

use danube_broker_topics::topic::SeenTask;
use danube_catalog::Tombstones;
use danube_core::delivery::records::Ending;
use danube_core::delivery::{Phase, Standing};
use danube_core::task::{KEY_LEN_MAX, TaskId, attribute};
use danube_core::{TopicName, WallMs};
use danube_wire::proto::task as proto;
use danube_wire::record::Record;

/// Builds a task row from the message alone. The row's `until` is the scheduled delivery time.
pub(super) fn of_message(record: &Record) -> proto::Task {
    let task = record.task().unwrap_or_default();
    let parent = record.attribute(attribute::PARENT).filter(|it| it.len() <= KEY_LEN_MAX);
    proto::Task {
        root: task.root.as_deref().unwrap_or_default().to_owned(),
        parent: parent.unwrap_or_default().to_owned(),
        key: record.fairness_key().to_owned(),
        priority: task.priority.as_str().to_owned(),
        published: record.publish_time().0,
        until: task.deliver_at.unwrap_or_default().0,
        ..proto::Task::default()
    }
}

/// Completes the row in `message` with the task's ID and its state at `now`.
pub(super) fn of_task(
    topic: &TopicName,
    cancelled: &Tombstones,
    now: WallMs,
    message: proto::Task,
    seen: SeenTask,
) -> proto::Task {
    let Standing { phase, attempts, failure, saved } = seen.standing;
    let id = TaskId { topic: topic.clone(), offset: seen.offset }.to_string();
    let (published, due, never) = (WallMs(message.published), WallMs(message.until), WallMs(0));
    let failed = failure.map(|why| format!("failed: {why}")).unwrap_or_default();
    let waiting = |what: String| ("waiting", format!("for {what}"), published, never);
    let ended = |state| (state, String::new(), never, never);
    let (state, detail, since, until) =
        match (phase, cancelled.get(&message.root).or(cancelled.get(&id))) {
            (Phase::Finished(None), _) => ended("done"),
            (Phase::Finished(Some(Ending::Duplicate)), _) => ended("duplicate"),
            (Phase::Finished(Some(Ending::DeadLettered)), _) => ended("dead_lettered"),
            (Phase::Finished(Some(Ending::Dropped)), _) => ended("dropped"),
            // A tombstone also cancels tasks that no subscription has read yet.
            (_, Some(tombstone)) => ("cancelled", tombstone.reason.clone(), tombstone.at, never),
            (Phase::Finished(Some(Ending::Cancelled)), _) => ended("cancelled"),
            (Phase::Running { lease: Some((since, until)), .. }, _) => {
                ("running", failed, since, until)
            }
            (Phase::Running { lease: None, .. }, _) => waiting("its worker to take it".to_owned()),
            (Phase::Parked(it), _) => {
                ("parked", it.reason.to_string(), it.since, it.until.unwrap_or(never))
            }
            (Phase::Blocked, _) => ("blocked", failed, never, never),
            (Phase::Retrying(at), _) => ("retrying", failed, never, at),
            (Phase::Limited(limit), _) => waiting(limit.to_string()),
            (Phase::Following(offset), _) => {
                waiting(format!("{topic}@{offset}, the same job, to end"))
            }
            (Phase::Waiting, _) if now < due => ("delayed", String::new(), published, due),
            (Phase::Waiting, _) => waiting("a worker".to_owned()),
        };
    proto::Task {
        id,
        subscription: seen.subscription.map(|it| it.to_string()).unwrap_or_default(),
        state: state.to_owned(),
        detail,
        worker: seen.worker.unwrap_or_default(),
        since: since.0,
        until: until.0,
        attempts,
        status: saved.status.to_string(),
        reported: saved.reported.0,
        checkpoint_bytes: saved.checkpoint.len() as u32,
        ..message
    }
}
