//! The table of topic actors. It runs the [`ownership`] state machine to start and stop them.
//!
//! Invariant: each topic has at most one actor at a time. No lock is held while an actor is built,
//! so topics load independently.

use crate::sync::{Notify, RwLock, spawn};
use danube_core::TopicId;
use danube_core::ownership::{self, DrainReason, LifecycleEffect, LifecycleEvent, LifecycleState};
use futures::FutureExt;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::futures::OwnedNotified;

/// Maximum number of busy topics that one search for idle topics examines. The next search resumes
/// where it stopped.
const BUSY_TOPICS_PER_SEARCH: usize = 4_096;

/// A handle to a topic actor.
pub trait Handle: Clone + Send + Sync + 'static {
    /// Asks the actor to stop, without waiting for it.
    fn stop(&self, why: DrainReason);

    /// Returns the handle that the table keeps, which must not count as a use of the topic.
    fn unpinned(&self) -> Self {
        self.clone()
    }
}

/// The lifecycle state and actor handle of each topic on this broker.
#[derive(Clone)]
pub(crate) struct Table<H> {
    topics: Arc<RwLock<Topics<H>>>,
}

/// The topics that are loading, loaded, held or draining on this broker.
struct Topics<H> {
    by_id: BTreeMap<TopicId, Topic<H>>,
    /// Set at shutdown, after which no topic is loaded.
    is_closed: bool,
    /// Where the next search for idle topics begins.
    search_from: TopicId,
}

struct Topic<H> {
    state: LifecycleState,
    /// The actor's handle, present only while the topic is being served.
    handle: Option<H>,
    /// Notified on each state change and on removal. Each load of a topic gets a new one, which
    /// identifies that load.
    changed: Arc<Notify>,
}

/// The reason why a topic's handle cannot be returned.
pub enum Unavailable<E> {
    /// The topic is changing state; retry when this future resolves.
    NotYet(OwnedNotified),
    /// The topic is being stopped permanently, or another broker serves it.
    Refused(LifecycleState),
    /// Building the topic's actor failed.
    Failed(E),
}

impl<H: Handle> Table<H> {
    pub(crate) fn new() -> Table<H> {
        let topics = Topics { by_id: BTreeMap::new(), is_closed: false, search_from: TopicId(0) };
        Table { topics: Arc::new(RwLock::new(topics)) }
    }

    /// Returns the topic's handle if it is being served now.
    pub(crate) fn serving(&self, id: TopicId) -> Option<H> {
        self.topics.read().by_id.get(&id)?.handle.clone()
    }

    /// Like [`serving`](Self::serving), but waits for a load in progress, which may be using
    /// catalog state from before the caller's change.
    pub(crate) async fn if_served(&self, id: TopicId) -> Option<H> {
        let loading = self.topics.read().loading(id);
        if let Some(changed) = loading {
            changed.await;
        }
        self.serving(id)
    }

    /// Returns whether the topic is loaded, loading or unloading.
    pub(crate) fn contains(&self, id: TopicId) -> bool {
        self.topics.read().by_id.contains_key(&id)
    }

    /// Returns the topics that are loaded, loading or unloading.
    pub(crate) fn ids(&self) -> Vec<TopicId> {
        self.ids_where(|_| true)
    }

    /// Like [`ids`](Self::ids), without the loaded topics whose handle `is_selected` rejects.
    pub(crate) fn ids_where(&self, is_selected: impl Fn(&H) -> bool) -> Vec<TopicId> {
        let topics = self.topics.read();
        let all = topics.by_id.iter();
        let selected = all.filter(|(_, topic)| topic.handle.as_ref().is_none_or(&is_selected));
        selected.map(|(id, _)| *id).collect()
    }

    /// Runs `act` unless the table [contains](Self::contains) the topic, and returns whether it has
    /// run. No topic can be loaded meanwhile, so `act` must be brief and must not use the table.
    pub(crate) fn while_unloaded(&self, id: TopicId, act: impl FnOnce()) -> bool {
        let topics = self.topics.read();
        let is_unloaded = !topics.by_id.contains_key(&id);
        if is_unloaded {
            act();
        }
        is_unloaded
    }

    /// Returns the number of topics that are loaded, loading or unloading.
    pub(crate) fn len(&self) -> usize {
        self.topics.read().by_id.len()
    }

    /// Returns the topic's handle, calling `load` to build the handle and the actor's future if
    /// needed. Waits while another caller loads or unloads the topic.
    pub(crate) async fn get<A, E>(
        &self,
        id: TopicId,
        load: impl Fn() -> Result<(H, A), E>,
    ) -> Result<H, Unavailable<E>>
    where
        A: Future<Output = ()> + Send + 'static,
    {
        loop {
            match self.get_now(id, &load) {
                Err(Unavailable::NotYet(changed)) => changed.await,
                found => return found,
            }
        }
    }

    /// Like [`get`](Self::get), but returns `NotYet` instead of waiting.
    pub(crate) fn get_now<A, E>(
        &self,
        id: TopicId,
        load: impl FnOnce() -> Result<(H, A), E>,
    ) -> Result<H, Unavailable<E>>
    where
        A: Future<Output = ()> + Send + 'static,
    {
        if let Some(handle) = self.serving(id) {
            return Ok(handle);
        }
        let mut topics = self.topics.write();
        if topics.is_closed {
            return Err(Unavailable::Refused(LifecycleState::Draining(DrainReason::Shutdown)));
        }
        let (state, effect) = topics.apply(id, LifecycleEvent::Needed);
        let entry = topics.by_id.get(&id);
        match (effect, entry) {
            (LifecycleEffect::Load, _) => {}
            (LifecycleEffect::Serve, Some(Topic { handle: Some(handle), .. })) => {
                return Ok(handle.clone());
            }
            (LifecycleEffect::Wait, Some(Topic { changed, .. })) => {
                return Err(Unavailable::NotYet(Arc::clone(changed).notified_owned()));
            }
            _ => return Err(Unavailable::Refused(state)),
        }
        drop(topics);
        let loading = Loading { table: self, id };
        let (handle, actor) = load().map_err(Unavailable::Failed)?;
        loading.finish(handle, actor)
    }

    /// Applies a lifecycle event to a topic. If the event stops its actor, waits until the actor
    /// has ended.
    pub(crate) async fn handle_event(&self, id: TopicId, event: LifecycleEvent) {
        let ending = self.topics.write().handle_event(id, event);
        if let Some(load_notifier) = ending {
            self.wait_until_ended(id, &load_notifier).await;
        }
    }

    /// Starts stopping the actors for which `is_idle` holds. Returns the number found idle.
    pub(crate) fn unload_idle(&self, is_idle: impl Fn(&H) -> bool) -> usize {
        let (idle, search_from) = self.topics.read().idle(&is_idle);
        self.topics.write().search_from = search_from;
        let count = idle.len();
        for id in idle {
            let mut topics = self.topics.write();
            // Check again under the write lock: a request may have taken the handle since the scan.
            let handle = topics.by_id.get(&id).and_then(|topic| topic.handle.as_ref());
            if handle.is_some_and(&is_idle) {
                topics.handle_event(id, LifecycleEvent::Drain(DrainReason::Idle));
            }
        }
        count
    }

    /// Blocks loading of an unloaded topic, so that requests wait until it is released. Returns
    /// whether the caller now holds the topic. Only one caller can.
    pub(crate) fn hold(&self, id: TopicId) -> bool {
        let mut topics = self.topics.write();
        !topics.is_closed
            && !topics.by_id.contains_key(&id)
            && topics.apply(id, LifecycleEvent::Hold).0 == LifecycleState::Held
    }

    pub(crate) fn release(&self, id: TopicId) {
        self.topics.write().apply(id, LifecycleEvent::Release);
    }

    /// Rejects further loads, stops every actor and waits for them to end.
    pub(crate) async fn close(&self) {
        // Stop all actors first, so that they wait for their last log writes concurrently.
        let ending = self.topics.write().close();
        for (id, load_notifier) in ending {
            self.wait_until_ended(id, &load_notifier).await;
        }
    }

    /// Waits until the actor of one load of the topic has ended. `load_notifier` identifies that
    /// load.
    async fn wait_until_ended(&self, id: TopicId, load_notifier: &Arc<Notify>) {
        loop {
            let changed = match self.topics.read().by_id.get(&id) {
                Some(topic) if Arc::ptr_eq(&topic.changed, load_notifier) => {
                    Arc::clone(load_notifier).notified_owned()
                }
                _ => return,
            };
            changed.await;
        }
    }
}

impl<H: Handle> Topics<H> {
    /// Applies an event to a topic's state machine, and wakes its waiters if the state changed.
    fn apply(&mut self, id: TopicId, event: LifecycleEvent) -> (LifecycleState, LifecycleEffect) {
        let before = self.by_id.get(&id).map_or(LifecycleState::Absent, |topic| topic.state);
        let (state, effect) = ownership::step(before, event);
        if state == before {
            return (state, effect);
        }
        if let LifecycleState::Absent | LifecycleState::Elsewhere(_) = state {
            if let Some(topic) = self.by_id.remove(&id) {
                topic.changed.notify_waiters();
            }
            return (state, effect);
        }
        let topic = self.by_id.entry(id).or_insert_with(|| Topic {
            state,
            handle: None,
            changed: Arc::default(),
        });
        topic.state = state;
        topic.changed.notify_waiters();
        (state, effect)
    }

    /// Returns a future that resolves when the topic's load ends, or `None` if it is not loading.
    fn loading(&self, id: TopicId) -> Option<OwnedNotified> {
        let loading = self.by_id.get(&id).filter(|topic| topic.state == LifecycleState::Loading);
        loading.map(|topic| Arc::clone(&topic.changed).notified_owned())
    }

    /// Returns the next loaded topics that are idle, and where to continue.
    fn idle(&self, is_idle: impl Fn(&H) -> bool) -> (Vec<TopicId>, TopicId) {
        let mut idle = Vec::new();
        let ring = self.by_id.range(self.search_from..).chain(self.by_id.range(..self.search_from));
        for (visited, (id, topic)) in ring.enumerate() {
            if visited - idle.len() == BUSY_TOPICS_PER_SEARCH {
                return (idle, *id);
            }
            if topic.handle.as_ref().is_some_and(&is_idle) {
                idle.push(*id);
            }
        }
        (idle, self.search_from)
    }

    /// Asks all actors to stop. Returns each draining topic with its state-change notifier.
    fn close(&mut self) -> Vec<(TopicId, Arc<Notify>)> {
        self.is_closed = true;
        let ids: Vec<TopicId> = self.by_id.keys().copied().collect();
        let shutdown = LifecycleEvent::Drain(DrainReason::Shutdown);
        ids.into_iter().filter_map(|id| Some((id, self.handle_event(id, shutdown)?))).collect()
    }

    /// Like [`apply`](Self::apply), but also stops the actor if required. Returns the topic's
    /// state-change notifier if it is draining.
    fn handle_event(&mut self, id: TopicId, event: LifecycleEvent) -> Option<Arc<Notify>> {
        let (state, effect) = self.apply(id, event);
        let LifecycleState::Draining(why) = state else { return None };
        let topic = self.by_id.get_mut(&id)?;
        if effect == LifecycleEffect::Stop
            && let Some(handle) = topic.handle.take()
        {
            handle.stop(why);
        }
        Some(Arc::clone(&topic.changed))
    }
}

/// Guard for a topic whose actor is being built. Dropping it records a failed load.
struct Loading<'a, H: Handle> {
    table: &'a Table<H>,
    id: TopicId,
}

impl<H: Handle> Loading<'_, H> {
    /// Starts the actor, unless the topic was drained during the load.
    fn finish<A, E>(self, handle: H, actor: A) -> Result<H, Unavailable<E>>
    where
        A: Future<Output = ()> + Send + 'static,
    {
        let table = self.table;
        let id = self.id;
        // Disarm the guard: the load succeeded, and a later drop could affect the topic's next
        // load.
        std::mem::forget(self);
        let mut topics = table.topics.write();
        let (_, effect) = topics.apply(id, LifecycleEvent::Loaded);
        let Some(topic) = topics.by_id.get_mut(&id).filter(|_| effect == LifecycleEffect::Start)
        else {
            // The topic was drained during the load, so make the caller retry immediately.
            let changed = Arc::new(Notify::new());
            changed.notify_one();
            return Err(Unavailable::NotYet(changed.notified_owned()));
        };
        topic.handle = Some(handle.unpinned());
        drop(topics);
        let topics = Arc::clone(&table.topics);
        spawn(actor.map(move |()| _ = topics.write().apply(id, LifecycleEvent::Ended)));
        Ok(handle)
    }
}

impl<H: Handle> Drop for Loading<'_, H> {
    fn drop(&mut self) {
        self.table.topics.write().apply(self.id, LifecycleEvent::LoadFailed);
    }
}
