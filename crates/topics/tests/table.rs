//! Tests the topic table under many thread interleavings.
//!
//! The table's source is compiled here against shuttle's locks and tasks, so that shuttle controls
//! the scheduling. The mock actors respond to calls until they are stopped. The tests check that a
//! topic has at most one actor and that every call gets a response.

#[path = "../src/topics/table.rs"]
mod table;

/// Replaces the `crate::sync` module that the table imports with shuttle's primitives.
mod sync {
    use shuttle::sync::{RwLockReadGuard, RwLockWriteGuard};
    pub(crate) use tokio::sync::Notify;

    pub(crate) struct RwLock<T>(shuttle::sync::RwLock<T>);

    impl<T> RwLock<T> {
        pub(crate) fn new(value: T) -> RwLock<T> {
            RwLock(shuttle::sync::RwLock::new(value))
        }

        pub(crate) fn read(&self) -> RwLockReadGuard<'_, T> {
            self.0.read().expect("not poisoned")
        }

        pub(crate) fn write(&self) -> RwLockWriteGuard<'_, T> {
            self.0.write().expect("not poisoned")
        }
    }

    pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) {
        drop(shuttle::future::spawn(task));
    }
}

use danube_core::TopicId;
use danube_core::ownership::{DrainReason, LifecycleEvent, LifecycleState};
use shuttle::future::{self, JoinHandle};
use shuttle::sync::Mutex;
use std::sync::Arc;
use sync::Notify;
use table::{Handle, Table, Unavailable};
use test_limit as _;
use tokio::sync::oneshot;

/// Number of interleavings explored per scenario and scheduler.
/// `DANUBE_TEST_INTERLEAVINGS` overrides it.
const INTERLEAVINGS: usize = 500;
/// The topic that is never deleted.
const KEPT: TopicId = TopicId(0);
/// The topic that the scenarios delete.
const DELETED: TopicId = TopicId(1);

/// A mock topic actor, which also serves as its own handle.
#[derive(Clone)]
struct Actor {
    mailbox: Arc<Mutex<Mailbox>>,
    wakeup: Arc<Notify>,
    topic: Arc<Mutex<Topic>>,
}

#[derive(Default)]
struct Mailbox {
    calls: Vec<oneshot::Sender<()>>,
    is_stop_requested: bool,
    is_closed: bool,
}

#[derive(Default)]
struct Topic {
    is_deleted: bool,
    actors: u32,
}

impl Handle for Actor {
    fn stop(&self, _: DrainReason) {
        self.mailbox.lock().expect("not poisoned").is_stop_requested = true;
        self.wakeup.notify_one();
    }
}

impl Actor {
    /// Queues a call and returns the receiver of its response, or `None` if the mailbox is closed.
    fn send_call(&self) -> Option<oneshot::Receiver<()>> {
        let (reply, response) = oneshot::channel();
        let mut mailbox = self.mailbox.lock().expect("not poisoned");
        if mailbox.is_closed {
            return None;
        }
        mailbox.calls.push(reply);
        self.wakeup.notify_one();
        Some(response)
    }

    fn begin(&self) {
        let mut topic = self.topic.lock().expect("not poisoned");
        topic.actors += 1;
        assert_eq!(topic.actors, 1, "two actors serve one topic");
    }

    /// Responds to all queued calls. Returns whether the actor must now stop.
    fn turn(&self) -> bool {
        let mut mailbox = self.mailbox.lock().expect("not poisoned");
        mailbox.is_closed = mailbox.is_stop_requested;
        for call in std::mem::take(&mut mailbox.calls) {
            call.send(()).expect("the caller is waiting");
        }
        mailbox.is_closed
    }

    async fn run(self) {
        self.begin();
        while !self.turn() {
            self.wakeup.notified().await;
        }
        // Simulate waiting for the log to confirm the last write.
        future::yield_now().await;
        self.topic.lock().expect("not poisoned").actors -= 1;
    }
}

struct Harness {
    table: Table<Actor>,
    topics: [Arc<Mutex<Topic>>; 2],
}

impl Harness {
    fn new() -> Arc<Harness> {
        Arc::new(Harness { table: Table::new(), topics: Default::default() })
    }

    fn load(&self, id: TopicId) -> Result<(Actor, impl Future<Output = ()> + Send + 'static), ()> {
        let topic = Arc::clone(&self.topics[id.0 as usize]);
        if topic.lock().expect("not poisoned").is_deleted {
            return Err(());
        }
        let actor = Actor { mailbox: Arc::default(), wakeup: Arc::default(), topic };
        Ok((actor.clone(), actor.run()))
    }

    /// Calls the topic's actor, retrying across reloads. Returns `false` if the topic is deleted or
    /// the table is closed.
    async fn call(&self, id: TopicId) -> bool {
        loop {
            match self.table.get(id, || self.load(id)).await {
                Ok(actor) => {
                    if let Some(response) = actor.send_call() {
                        response.await.expect("an actor responds to every call that it accepted");
                        return true;
                    }
                }
                Err(Unavailable::NotYet(_)) => {
                    panic!("`get` must wait instead of returning `NotYet`")
                }
                Err(
                    Unavailable::Refused(LifecycleState::Draining(_)) | Unavailable::Failed(()),
                ) => {
                    return false;
                }
                Err(Unavailable::Refused(state)) => panic!("refused while {state:?}"),
            }
        }
    }

    fn callers(self: &Arc<Harness>, id: TopicId) -> Vec<JoinHandle<bool>> {
        let call = |_| {
            let harness = Arc::clone(self);
            future::spawn(async move { harness.call(id).await && harness.call(id).await })
        };
        (0..2).map(call).collect()
    }

    fn unloads(self: &Arc<Harness>) -> JoinHandle<()> {
        let harness = Arc::clone(self);
        future::spawn(async move {
            for id in [KEPT, DELETED, KEPT] {
                harness.table.handle_event(id, LifecycleEvent::Drain(DrainReason::Unload)).await;
                harness.table.unload_idle(|_| true);
            }
        })
    }

    fn deletion(self: &Arc<Harness>) -> JoinHandle<()> {
        let harness = Arc::clone(self);
        future::spawn(async move {
            harness.topics[DELETED.0 as usize].lock().expect("not poisoned").is_deleted = true;
            harness.table.handle_event(DELETED, LifecycleEvent::Drain(DrainReason::Delete)).await;
            // Once the drain has returned, the topic has no actor.
            assert_eq!(harness.topics[DELETED.0 as usize].lock().expect("not poisoned").actors, 0);
        })
    }

    /// Simulates expiry: holds each topic that is not in use, and deletes `DELETED` while it is
    /// held.
    fn expiry(self: &Arc<Harness>) -> JoinHandle<()> {
        let harness = Arc::clone(self);
        future::spawn(async move {
            for id in [KEPT, DELETED] {
                harness.table.while_unloaded(id, || {
                    let topic = harness.topics[id.0 as usize].lock().expect("not poisoned");
                    assert_eq!(topic.actors, 0, "{id} is served while it counts as unloaded");
                });
                if !harness.table.hold(id) {
                    continue;
                }
                future::yield_now().await;
                let mut topic = harness.topics[id.0 as usize].lock().expect("not poisoned");
                assert_eq!(topic.actors, 0, "{id} is served while it is held");
                topic.is_deleted |= id == DELETED;
                drop(topic);
                harness.table.release(id);
            }
        })
    }

    async fn close(&self) {
        self.table.close().await;
        assert_eq!(self.table.len(), 0);
        assert!(self.table.if_served(KEPT).await.is_none());
        assert!(!self.table.ids().contains(&KEPT));
        assert!(!self.table.contains(KEPT));
        for topic in &self.topics {
            assert_eq!(
                topic.lock().expect("not poisoned").actors,
                0,
                "an actor outlives the table"
            );
        }
        assert!(!self.call(KEPT).await, "a closed table loads no topic");
    }
}

async fn join<T>(task: JoinHandle<T>) -> T {
    task.await.expect("no task panics")
}

/// Runs `scenario` under shuttle's random scheduler and its PCT scheduler, which targets bugs that
/// need only a few preemptions.
fn explore_interleavings(scenario: fn()) {
    let count = std::env::var("DANUBE_TEST_INTERLEAVINGS")
        .map_or(INTERLEAVINGS, |text| text.parse().expect("a number"));
    shuttle::check_random(scenario, count);
    shuttle::check_pct(scenario, count, 3);
}

#[test]
fn calls_survive_unloads_and_fail_after_deletion() {
    explore_interleavings(|| {
        future::block_on(async {
            let harness = Harness::new();
            let kept = harness.callers(KEPT);
            let deleted = harness.callers(DELETED);
            let unloads = harness.unloads();
            let deletion = harness.deletion();
            for call in kept {
                assert!(join(call).await, "a call to a topic that was not deleted failed");
            }
            for call in deleted {
                join(call).await;
            }
            join(unloads).await;
            join(deletion).await;
            assert!(!harness.call(DELETED).await, "a deleted topic must not be loaded again");
            harness.close().await;
        });
    });
}

#[test]
fn calls_wait_while_a_topic_is_held() {
    explore_interleavings(|| {
        future::block_on(async {
            let harness = Harness::new();
            let kept = harness.callers(KEPT);
            let deleted = harness.callers(DELETED);
            let unloads = harness.unloads();
            let expiry = harness.expiry();
            for call in kept {
                assert!(join(call).await, "a call to a topic that was not deleted failed");
            }
            for call in deleted {
                join(call).await;
            }
            join(unloads).await;
            join(expiry).await;
            harness.close().await;
        });
    });
}

#[test]
fn a_shutdown_ends_every_actor_and_every_call() {
    explore_interleavings(|| {
        future::block_on(async {
            let harness = Harness::new();
            let calls = [harness.callers(KEPT), harness.callers(DELETED)];
            let unloads = harness.unloads();
            let deletion = harness.deletion();
            let expiry = harness.expiry();
            harness.close().await;
            for call in calls.into_iter().flatten() {
                join(call).await;
            }
            join(unloads).await;
            join(deletion).await;
            join(expiry).await;
            harness.close().await;
        });
    });
}
