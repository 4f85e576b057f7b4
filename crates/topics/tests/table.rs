//! The table of topics under one order of events after the other.
//!
//! The table's own source runs here with locks and tasks that a scheduler switches between, at random
//! and where it hurts. Actors are simple: they answer calls until they are told to end. Law: at most
//! one of them per topic, and every call is answered.

#[path = "../src/topics/table.rs"]
mod table;

/// What the table takes for `crate::sync` here.
mod sync {
    use shuttle::sync::{RwLockReadGuard, RwLockWriteGuard};
    pub(crate) use tokio::sync::Notify;

    pub(crate) struct RwLock<T>(shuttle::sync::RwLock<T>);

    impl<T> RwLock<T> {
        pub(crate) fn new(value: T) -> RwLock<T> {
            RwLock(shuttle::sync::RwLock::new(value))
        }

        pub(crate) fn read(&self) -> RwLockReadGuard<'_, T> {
            self.0.read().expect("nobody panics with it")
        }

        pub(crate) fn write(&self) -> RwLockWriteGuard<'_, T> {
            self.0.write().expect("nobody panics with it")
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
use tokio::sync::oneshot;

/// Orders of events that are tried.
const ORDERS: usize = 2_000;
/// Stays there.
const KEPT: TopicId = TopicId(0);
/// Is deleted.
const DELETED: TopicId = TopicId(1);

/// An actor's mailbox, and what there is of its topic.
#[derive(Clone)]
struct Actor {
    mailbox: Arc<Mutex<Mailbox>>,
    bell: Arc<Notify>,
    topic: Arc<Mutex<Topic>>,
}

#[derive(Default)]
struct Mailbox {
    calls: Vec<oneshot::Sender<()>>,
    is_told_to_end: bool,
    is_closed: bool,
}

#[derive(Default)]
struct Topic {
    is_deleted: bool,
    actors: u32,
}

impl Handle for Actor {
    fn stop(&self, _: DrainReason) {
        self.mailbox.lock().expect("whole").is_told_to_end = true;
        self.bell.notify_one();
    }
}

impl Actor {
    /// Asks the actor; `None` when it takes no more calls.
    fn ask(&self) -> Option<oneshot::Receiver<()>> {
        let (reply, answer) = oneshot::channel();
        let mut mailbox = self.mailbox.lock().expect("whole");
        if mailbox.is_closed {
            return None;
        }
        mailbox.calls.push(reply);
        self.bell.notify_one();
        Some(answer)
    }

    fn begin(&self) {
        let mut topic = self.topic.lock().expect("whole");
        topic.actors += 1;
        assert_eq!(topic.actors, 1, "two actors serve one topic");
    }

    /// Answers all calls; whether that was the last time.
    fn turn(&self) -> bool {
        let mut mailbox = self.mailbox.lock().expect("whole");
        mailbox.is_closed = mailbox.is_told_to_end;
        for call in std::mem::take(&mut mailbox.calls) {
            call.send(()).expect("somebody waits");
        }
        mailbox.is_closed
    }

    async fn run(self) {
        self.begin();
        while !self.turn() {
            self.bell.notified().await;
        }
        // Now the log answers what was written last.
        future::yield_now().await;
        self.topic.lock().expect("whole").actors -= 1;
    }
}

struct World {
    table: Table<Actor>,
    topics: [Arc<Mutex<Topic>>; 2],
}

impl World {
    fn new() -> Arc<World> {
        Arc::new(World { table: Table::new(), topics: Default::default() })
    }

    fn load(&self, id: TopicId) -> Result<(Actor, impl Future<Output = ()> + Send + 'static), ()> {
        let topic = Arc::clone(&self.topics[id.0 as usize]);
        if topic.lock().expect("whole").is_deleted {
            return Err(());
        }
        let actor = Actor { mailbox: Arc::default(), bell: Arc::default(), topic };
        Ok((actor.clone(), actor.run()))
    }

    /// Asks until it is answered; whether the topic could be had.
    async fn call(&self, id: TopicId) -> bool {
        loop {
            match self.table.get(id, || self.load(id)).await {
                Ok(actor) => {
                    if let Some(answer) = actor.ask() {
                        answer.await.expect("an actor answers what it takes");
                        return true;
                    }
                }
                Err(Unavailable::NotYet(_)) => panic!("`get` waits by itself"),
                Err(
                    Unavailable::Refused(LifecycleState::Draining(_)) | Unavailable::Failed(()),
                ) => {
                    return false;
                }
                Err(Unavailable::Refused(state)) => panic!("refused while {state:?}"),
            }
        }
    }

    fn callers(self: &Arc<World>, id: TopicId) -> Vec<JoinHandle<bool>> {
        let call = |_| {
            let world = Arc::clone(self);
            future::spawn(async move { world.call(id).await && world.call(id).await })
        };
        (0..2).map(call).collect()
    }

    fn unloads(self: &Arc<World>) -> JoinHandle<()> {
        let world = Arc::clone(self);
        future::spawn(async move {
            for id in [KEPT, DELETED, KEPT] {
                world.table.tell(id, LifecycleEvent::Drain(DrainReason::Unload)).await;
                world.table.unload_idle(|_| true);
            }
        })
    }

    fn deletion(self: &Arc<World>) -> JoinHandle<()> {
        let world = Arc::clone(self);
        future::spawn(async move {
            world.topics[DELETED.0 as usize].lock().expect("whole").is_deleted = true;
            world.table.tell(DELETED, LifecycleEvent::Drain(DrainReason::Delete)).await;
            // From the end of this call on nobody serves it.
            assert_eq!(world.topics[DELETED.0 as usize].lock().expect("whole").actors, 0);
        })
    }

    /// Holds each topic, if nobody uses it, and deletes one of them meanwhile.
    fn expiry(self: &Arc<World>) -> JoinHandle<()> {
        let world = Arc::clone(self);
        future::spawn(async move {
            for id in [KEPT, DELETED] {
                if !world.table.hold(id) {
                    continue;
                }
                future::yield_now().await;
                let mut topic = world.topics[id.0 as usize].lock().expect("whole");
                assert_eq!(topic.actors, 0, "{id} is served while it is held");
                topic.is_deleted |= id == DELETED;
                drop(topic);
                world.table.release(id);
            }
        })
    }

    async fn close(&self) {
        self.table.close().await;
        assert_eq!(self.table.len(), 0);
        assert!(self.table.if_served(KEPT).await.is_none());
        for topic in &self.topics {
            assert_eq!(topic.lock().expect("whole").actors, 0, "an actor outlives the table");
        }
        assert!(!self.call(KEPT).await, "nothing is loaded any more");
    }
}

async fn ended<T>(task: JoinHandle<T>) -> T {
    task.await.expect("no task panics")
}

/// Tries `scenario` in many orders: evenly spread ones, and ones with few switches at bad moments.
fn try_orders(scenario: fn()) {
    shuttle::check_random(scenario, ORDERS);
    shuttle::check_pct(scenario, ORDERS, 3);
}

#[test]
fn calls_outlast_unloads_and_a_deletion_ends_them() {
    try_orders(|| {
        future::block_on(async {
            let world = World::new();
            let (kept, deleted) = (world.callers(KEPT), world.callers(DELETED));
            let (unloads, deletion) = (world.unloads(), world.deletion());
            for call in kept {
                assert!(ended(call).await, "a call is refused though its topic stays");
            }
            for call in deleted {
                ended(call).await;
            }
            ended(unloads).await;
            ended(deletion).await;
            assert!(!world.call(DELETED).await, "deleted is deleted");
            world.close().await;
        });
    });
}

#[test]
fn calls_wait_while_a_topic_is_held() {
    try_orders(|| {
        future::block_on(async {
            let world = World::new();
            let (kept, deleted) = (world.callers(KEPT), world.callers(DELETED));
            let (unloads, expiry) = (world.unloads(), world.expiry());
            for call in kept {
                assert!(ended(call).await, "a call is refused though its topic stays");
            }
            for call in deleted {
                ended(call).await;
            }
            ended(unloads).await;
            ended(expiry).await;
            world.close().await;
        });
    });
}

#[test]
fn a_shutdown_ends_every_actor_and_every_call() {
    try_orders(|| {
        future::block_on(async {
            let world = World::new();
            let calls = [world.callers(KEPT), world.callers(DELETED)];
            let (unloads, deletion) = (world.unloads(), world.deletion());
            let expiry = world.expiry();
            world.close().await;
            for call in calls.into_iter().flatten() {
                ended(call).await;
            }
            ended(unloads).await;
            ended(deletion).await;
            ended(expiry).await;
            world.close().await;
        });
    });
}
