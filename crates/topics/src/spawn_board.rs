//! State shared between each queue's actor and its supervisor, the background job that publishes
//! and watches the children of the queue's tasks.
//!
//! A `SpawnNews` notification is only a hint. A supervisor checks it against the queue's log, and
//! scans that log when it starts.

use danube_core::delivery::records::TaskStep;
use danube_core::delivery::task_log::{PendingSpawn, SpawnId};
use danube_core::delivery::{ProgressRecord, ProgressStep};
use danube_core::{Offset, SubscriptionId, TopicId, TopicName};
use danube_store::TopicLog;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;
use tokio::sync::Notify;

/// Notifies a queue's supervisor of a change, which may not be durable yet.
#[derive(Debug, Clone, Copy)]
pub enum SpawnNews {
    Spawn {
        subscription: SubscriptionId,
        id: SpawnId,
        spawn: PendingSpawn,
    },
    /// While the queue was unloaded, a task that has deferred tasks may have been cancelled.
    Cancelled,
    /// The step log of a task that still lacks the outcomes of some children was replaced.
    Rewritten {
        subscription: SubscriptionId,
        task: Offset,
    },
}

/// Why the children of some tasks cannot be published or watched.
pub struct Obstacle {
    pub reason: String,
    pub tasks: BTreeSet<Offset>,
}

/// The work on a queue's child tasks that cannot proceed, such as publishing them to their queue.
/// An [`Obstacle`] gives the reason.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Obstructed {
    Publish {
        producer: u64,
        target: TopicName,
    },
    Watch {
        partition: TopicName,
    },
    /// Recording child outcomes for a retried parent, which waits until its dead-lettered children
    /// are retried too.
    DeadChildren,
}

#[derive(Default)]
pub struct SpawnBoard {
    /// The notifications of each queue, in commit order. The only reader of this map never waits
    /// for anything else.
    news: Mutex<BTreeMap<TopicId, Vec<SpawnNews>>>,
    posted: Notify,
    obstacles: Mutex<BTreeMap<TopicId, BTreeMap<Obstructed, Obstacle>>>,
    /// The queues that had deferred tasks when they arrived at this broker or were last unloaded.
    deferring: Mutex<BTreeSet<TopicId>>,
    /// The queues to search for dead-lettered parent tasks, whose children's outcomes may still
    /// need to be archived for a retry.
    dead_parents: Mutex<BTreeSet<TopicId>>,
}

/// Returns whether a task of `queue` has deferred tasks.
pub(crate) fn has_deferrals(queue: &TopicLog) -> bool {
    let mut has_any = false;
    queue.visit_subscriptions(|_, progress| {
        has_any |= !progress.tasks().logs.deferrals.is_empty();
    });
    has_any
}

impl SpawnBoard {
    /// Records whether the unloaded `queue` has deferred tasks, in which case a cancellation must
    /// load it.
    pub(crate) fn note_deferrals(&self, queue: &TopicLog) {
        if has_deferrals(queue) {
            self.deferring.lock().insert(queue.id());
        } else {
            self.forget_deferrals(queue.id());
        }
    }

    pub(crate) fn forget_deferrals(&self, queue: TopicId) {
        self.deferring.lock().remove(&queue);
    }

    pub(crate) fn deferring_queues(&self) -> BTreeSet<TopicId> {
        self.deferring.lock().clone()
    }

    /// Requests a search of the step logs of the dead-lettered tasks of `queue`, for children whose
    /// outcomes a retry would need.
    pub fn post_dead_parents(&self, queue: TopicId) {
        self.dead_parents.lock().insert(queue);
    }

    /// Takes the queues for which a search for dead-lettered parent tasks was
    /// [requested](Self::post_dead_parents).
    pub fn take_dead_parents(&self) -> BTreeSet<TopicId> {
        std::mem::take(&mut *self.dead_parents.lock())
    }

    pub(crate) fn post(&self, queue: TopicId, news: SpawnNews) {
        self.news.lock().entry(queue).or_default().push(news);
        self.posted.notify_one();
    }

    /// Notifies the supervisor of `queue` of each spawn that the progress `records` make pending.
    pub(crate) fn post_spawns(&self, queue: TopicId, records: &[ProgressRecord]) {
        for record in records {
            if let ProgressStep::Task(step) = &record.step
                && let TaskStep::Spawning(id, Some(spawn)) = **step
            {
                self.post(queue, SpawnNews::Spawn { subscription: record.subscription, id, spawn });
            }
        }
    }

    /// Waits for notifications and removes them from the board. Cancelling the wait loses none.
    pub async fn take_news(&self) -> BTreeMap<TopicId, Vec<SpawnNews>> {
        self.posted.notified().await;
        std::mem::take(&mut *self.news.lock())
    }

    pub fn set_obstacle(&self, queue: TopicId, work: Obstructed, obstacle: Obstacle) {
        self.obstacles.lock().entry(queue).or_default().insert(work, obstacle);
    }

    /// Clears the recorded errors of the supervisor of `queue`, except for the work that still
    /// fails.
    pub fn retain_obstacles(&self, queue: TopicId, is_failing: impl Fn(&Obstructed) -> bool) {
        let mut all = self.obstacles.lock();
        let Some(obstacles) = all.get_mut(&queue) else { return };
        obstacles.retain(|work, _| is_failing(work));
        if obstacles.is_empty() {
            all.remove(&queue);
        }
    }

    /// Returns the first task of `queue` among `tasks` whose children or deferred tasks cannot be
    /// published, with the reason.
    pub fn failing_publish(
        &self,
        queue: TopicId,
        tasks: impl RangeBounds<Offset> + Clone,
    ) -> Option<(Offset, String)> {
        let all = self.obstacles.lock();
        let publishes =
            all.get(&queue)?.iter().filter(|(work, _)| matches!(work, Obstructed::Publish { .. }));
        let firsts = publishes.filter_map(|(_, obstacle)| {
            Some((*obstacle.tasks.range(tasks.clone()).next()?, obstacle.reason.clone()))
        });
        firsts.min()
    }

    /// Returns why the children of a task cannot be published or watched, if something prevents it.
    pub fn obstacle(&self, queue: TopicId, task: Offset) -> Option<String> {
        let all = self.obstacles.lock();
        let found = all.get(&queue)?.values().find(|obstacle| obstacle.tasks.contains(&task))?;
        Some(found.reason.clone())
    }
}
