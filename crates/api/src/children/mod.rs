//! Publishes the children that tasks spawn, and appends their outcomes to the tasks' step logs. See
//! `docs/design/steps.md`.
//!
//! A *spawn* is a step log entry that asks for children to be published. A child is *open* until
//! its outcome is in its parent's step log. Each partition with pending spawns or open children has
//! one *supervisor*, an async task on its owner. `lanes`, `watches` and `outcome` make its
//! decisions, and have no I/O.
//!
//! Invariant: a new supervisor can rebuild all of the previous one's state from the queue's logs.

mod cancel;
mod dead_parents;
mod deferred;
mod family;
mod lanes;
mod lost_steps;
mod outcome;
mod owner;
mod publish;
mod shared;
mod supervisor;
mod watch;
mod watches;

use crate::queues::QueueService;
use crate::tasks::TaskDeps;
use danube_broker_cluster::ChildCalls;
use danube_broker_node::{AffectedTopics, TopicChanges};
use danube_broker_topics::spawn_board::SpawnNews;
use danube_catalog::Companion;
use danube_core::TopicId;
use family::Family;
use futures::future::BoxFuture;
use owner::ChildOwner;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::{JoinError, JoinSet};
use tokio_util::sync::CancellationToken;

/// Runs a supervisor of child tasks for each local partition that needs one, and serves the
/// requests of all brokers' supervisors. Dropping the future stops all of this.
pub fn run(queues: &QueueService, deps: Arc<TaskDeps>) -> BoxFuture<'static, ()> {
    let owner = ChildOwner { queues: queues.internal(), tasks: Arc::clone(&deps) };
    let owner: Arc<dyn ChildCalls> = Arc::new(owner);
    deps.partitions.children.get_or_init(|| Arc::downgrade(&owner));
    Box::pin(async move {
        let _owner = owner;
        let mut changes = TopicChanges::new(deps.catalog.clone());
        let mut all =
            Supervisors { deps: Arc::clone(&deps), running: HashMap::new(), tasks: JoinSet::new() };
        let mut dead_parents = std::pin::pin!(dead_parents::run(&deps));
        loop {
            tokio::select! {
                () = &mut dead_parents => return,
                change = changes.next_change() => match change {
                    Some(change) => all.on_change(change).await,
                    None => return,
                },
                news = deps.topics.spawn_board().take_news() => all.on_news(news),
                Some(ended) = all.tasks.join_next() => all.on_ended(ended),
            }
        }
    })
}

/// A supervisor that has ended, and its unread notifications of changes to its queue.
struct Ended {
    queue: TopicId,
    inbox: UnboundedReceiver<Vec<SpawnNews>>,
}

/// The handles of a running supervisor.
struct Running {
    family: Arc<Family>,
    inbox: UnboundedSender<Vec<SpawnNews>>,
    /// Cancelled when the partition leaves this broker.
    left: CancellationToken,
}

struct Supervisors {
    deps: Arc<TaskDeps>,
    running: HashMap<TopicId, Running>,
    tasks: JoinSet<Ended>,
}

impl Supervisors {
    async fn on_change(&mut self, AffectedTopics { view, ids }: AffectedTopics) {
        let has_steps = |id| view.companion(id, Companion::Steps).is_some();
        for id in ids {
            tokio::task::consume_budget().await;
            if let Some(running) = self.running.get(&id) {
                // Check the partition's owner in the current catalog, because its supervisor task
                // may have started after the snapshot `view` was taken.
                if !running.family.is_owned(&self.deps.catalog.view()) {
                    running.left.cancel();
                }
            } else if self.deps.topics.has_log(id) && has_steps(id) {
                // Starting a supervisor loads the queue, which then applies the task cancellations
                // that it has missed.
                self.start(id, |family| family.has_work() || family.needs_actor());
            }
        }
    }

    fn on_news(&mut self, news: BTreeMap<TopicId, Vec<SpawnNews>>) {
        for (queue, news) in news {
            self.start(queue, |_| true);
            if let Some(Running { inbox, .. }) = self.running.get(&queue) {
                // The send cannot fail, because the channel's receiver outlives its supervisor.
                let _ = inbox.send(news);
            }
        }
    }

    fn on_ended(&mut self, ended: Result<Ended, JoinError>) {
        match ended {
            Ok(Ended { queue, inbox }) => {
                self.running.remove(&queue);
                self.start(queue, |family| !inbox.is_empty() || family.has_work());
            }
            Err(error) => {
                tracing::error!(%error, "the supervisor of a queue's children has failed");
                self.running.retain(|_, running| !running.inbox.is_closed());
            }
        }
    }

    /// Starts the supervisor of `queue`, unless it has one or belongs to another broker.
    fn start(&mut self, queue: TopicId, is_needed: impl FnOnce(&Family) -> bool) {
        if self.running.contains_key(&queue) {
            return;
        }
        let Some(family) = Family::of(&self.deps, queue).filter(is_needed) else { return };
        #[expect(clippy::disallowed_methods, reason = "the queue's saved state limits its spawns")]
        let (sender, mut inbox) = unbounded_channel();
        let family = Arc::new(family);
        let left = CancellationToken::new();
        let running = Running { family: Arc::clone(&family), inbox: sender, left: left.clone() };
        self.running.insert(queue, running);
        self.tasks.spawn(async move {
            supervisor::run(family, &mut inbox, &left).await;
            Ended { queue, inbox }
        });
    }
}
