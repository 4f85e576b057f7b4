//! Decides whether a request for a task name starts a new task or gets the existing one, and when a
//! name is free again.
//!
//! Invariant: a name passes to a new task only from one that has finished.

use crate::delivery::ProgressRecord;
use crate::delivery::records::{DedupEntry, TaskStep};
use crate::ids::{Offset, SubscriptionId, WallMs};
use crate::task::KeyHash;

/// Maximum number of task names and chains of successor tasks that one partition tracks.
pub const NAMES_MAX: usize = 2_000_000;

/// An entry of a partition's table of task names: the latest task with a name, the last task of a
/// chain of successors, or the retry of a named task that continues no other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NameEntry {
    pub task: Offset,
    /// A hash of the id of the request that has started the task or its chain.
    pub request: Option<u64>,
    /// When the periodic clean-up of names first found the task finished.
    pub ended_at: Option<WallMs>,
}

impl NameEntry {
    pub fn from_stored(stored: &DedupEntry) -> NameEntry {
        NameEntry {
            task: stored.offset,
            request: stored.after.map(|hash| hash.0),
            ended_at: Some(stored.until).filter(|at| at.0 > 0),
        }
    }

    /// Returns the journal record that stores `entry` under `key`, or forgets the key.
    pub fn record(key: KeyHash, entry: Option<NameEntry>) -> ProgressRecord {
        let stored = entry.map(|entry| DedupEntry {
            offset: entry.task,
            after: entry.request.map(Offset),
            until: entry.ended_at.unwrap_or_default(),
        });
        let step = TaskStep::Dedup(key, stored).into();
        ProgressRecord { subscription: SubscriptionId::NAMES, step }
    }

    /// Returns the entry at the time `now`, or `None` once its task has been kept for `kept_ms`.
    pub fn aged(self, is_finished: bool, now: WallMs, kept_ms: u64) -> Option<NameEntry> {
        let ended_at = is_finished.then(|| self.ended_at.unwrap_or(now));
        let is_kept = ended_at.is_none_or(|at| now.0 < at.0.saturating_add(kept_ms));
        is_kept.then_some(NameEntry { ended_at, ..self })
    }
}

/// The task that currently has a name. It counts as finished only once its successor and unconsumed
/// signals have been dealt with too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NameHolder {
    pub task: Offset,
    pub is_finished: bool,
    /// A hash of the id of the request that started the task or its chain of successors, as in
    /// [`NameEntry`].
    pub request: Option<u64>,
}

/// The kind of request that wants to start a task under a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ask {
    Submit {
        restart: bool,
    },
    SignalWithStart,
    Retry {
        failed: Offset,
    },
    /// An operator's retry that may also replace a later task. It is for a failed task that has no
    /// retry yet, because a second one would fork its chain.
    TakeName,
}

/// The result of a request to start a task under a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    /// A new task takes the name.
    Start,
    /// The request is a duplicate of one that has already started this task or one of its
    /// predecessors.
    Repeated(Offset),
    /// The existing task keeps the name. A submit returns that task's id, a signal is sent to it,
    /// and a retry of a failed task is refused.
    Held(Offset),
}

impl Ask {
    /// Returns the request of a retry of the task `failed`. `continued_by` is the task that an
    /// earlier retry has led to, if there is one.
    pub fn retry(failed: Offset, take_name: bool, continued_by: Option<Offset>) -> Ask {
        if take_name && continued_by.is_none() { Ask::TakeName } else { Ask::Retry { failed } }
    }

    /// Decides whether a request starts a new task under a name. `request` is the hash of its id,
    /// and `holder` the task that has the name now.
    pub fn decide(self, request: Option<u64>, holder: Option<NameHolder>) -> Decision {
        let Some(holder) = holder else { return Decision::Start };
        let may_replace = match self {
            Ask::Submit { restart } => restart,
            Ask::SignalWithStart | Ask::TakeName => true,
            Ask::Retry { failed } => failed == holder.task,
        };
        if request.is_some() && request == holder.request {
            Decision::Repeated(holder.task)
        } else if may_replace && holder.is_finished {
            Decision::Start
        } else {
            Decision::Held(holder.task)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_finished_task_is_replaced_and_never_by_its_own_request() {
        let task = Offset(3);
        let holder = |is_finished| Some(NameHolder { task, is_finished, request: Some(1) });
        for (ask, when_finished) in [
            (Ask::Submit { restart: false }, Decision::Held(task)),
            (Ask::Submit { restart: true }, Decision::Start),
            (Ask::SignalWithStart, Decision::Start),
            (Ask::Retry { failed: task }, Decision::Start),
            (Ask::Retry { failed: Offset(2) }, Decision::Held(task)),
            (Ask::TakeName, Decision::Start),
        ] {
            assert_eq!(ask.decide(None, None), Decision::Start);
            assert_eq!(ask.decide(Some(2), holder(false)), Decision::Held(task));
            assert_eq!(ask.decide(Some(2), holder(true)), when_finished);
            assert_eq!(ask.decide(Some(1), holder(true)), Decision::Repeated(task));
        }
    }

    #[test]
    fn a_retry_takes_a_later_tasks_name_only_on_request_and_only_once() {
        let task = Offset(9);
        let later = Some(NameHolder { task, is_finished: true, request: None });
        for (take_name, continued_by, decision) in [
            (false, None, Decision::Held(task)),
            (true, None, Decision::Start),
            (true, Some(Offset(5)), Decision::Held(task)),
            (true, Some(task), Decision::Held(task)),
        ] {
            let ask = Ask::retry(Offset(3), take_name, continued_by);
            assert_eq!(ask.decide(None, later), decision);
        }
    }

    #[test]
    fn a_name_ages_only_from_the_end_of_its_task() {
        let entry = NameEntry { task: Offset(3), request: None, ended_at: None };
        assert_eq!(entry.aged(false, WallMs(u64::MAX), 10), Some(entry));
        let ended = entry.aged(true, WallMs(100), 10).unwrap();
        assert_eq!(ended.aged(true, WallMs(109), 10), Some(ended));
        assert_eq!(ended.aged(true, WallMs(110), 10), None);
    }
}
