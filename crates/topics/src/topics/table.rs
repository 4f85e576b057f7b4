//! The actors of a broker by topic: [`ownership`] put into practice.
//!
//! What this leaves to others: what an actor is and how it is made, and what the catalog says.
//!
//! Law: actors start and end here and nowhere else, at most one per topic at a time; and no lock is
//! held while one is made, so that topics do not wait for each other.

use crate::sync::{Notify, RwLock, spawn};
use danube_core::TopicId;
use danube_core::ownership::{self, Drain, Effect, Event, State};
use futures::FutureExt;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::futures::OwnedNotified;

/// The way to an actor.
pub trait Handle: Clone + Send + Sync + 'static {
    /// Tells the actor to end, and returns at once.
    fn stop(&self, why: Drain);

    /// Returns the handle that the table keeps, which must not count as a use of the topic.
    fn unpinned(&self) -> Self {
        self.clone()
    }
}

/// Where the topics of a broker stand.
pub(crate) struct Table<H> {
    topics: Arc<RwLock<Topics<H>>>,
}

/// Topics that are neither absent nor elsewhere.
struct Topics<H> {
    known: BTreeMap<TopicId, Topic<H>>,
    /// Nothing is loaded any more.
    is_closed: bool,
}

struct Topic<H> {
    state: State,
    /// There while it is served.
    handle: Option<H>,
    /// Rings at each new state, and at the end. Each life of a topic has its own.
    changed: Arc<Notify>,
}

/// Why there is no handle to a topic.
pub enum Unavailable<E> {
    /// There may be one once this rings.
    NotYet(OwnedNotified),
    /// The topic is drained for good, or served elsewhere.
    Refused(State),
    /// Its actor could not be made.
    Failed(E),
}

impl<H: Handle> Table<H> {
    pub(crate) fn new() -> Table<H> {
        let topics = Topics { known: BTreeMap::new(), is_closed: false };
        Table { topics: Arc::new(RwLock::new(topics)) }
    }

    /// The handle of a topic that is served now.
    pub(crate) fn serving(&self, id: TopicId) -> Option<H> {
        self.topics.read().known.get(&id)?.handle.clone()
    }

    /// As [`serving`](Self::serving), but waits for a topic that is just being loaded: it may be made
    /// from what was so before the caller changed it.
    pub(crate) async fn if_served(&self, id: TopicId) -> Option<H> {
        let loading = self.topics.read().loading(id);
        if let Some(changed) = loading {
            changed.await;
        }
        self.serving(id)
    }

    /// How many topics are served, come or go.
    pub(crate) fn len(&self) -> usize {
        self.topics.read().known.len()
    }

    /// The handle of a topic, which is loaded if need be: `load` makes the way to its actor, and
    /// what the actor does until it ends. Waits while the topic is loaded by somebody else, or
    /// unloaded.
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

    /// As [`get`](Self::get), without waiting.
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
            return Err(Unavailable::Refused(State::Draining(Drain::Shutdown)));
        }
        let (state, effect) = topics.apply(id, Event::Needed);
        let known = topics.known.get(&id);
        match (effect, known) {
            (Effect::Load, _) => {}
            (Effect::Serve, Some(Topic { handle: Some(handle), .. })) => return Ok(handle.clone()),
            (Effect::Wait, Some(Topic { changed, .. })) => {
                return Err(Unavailable::NotYet(Arc::clone(changed).notified_owned()));
            }
            _ => return Err(Unavailable::Refused(state)),
        }
        drop(topics);
        let loading = Loading { table: self, id };
        let (handle, actor) = load().map_err(Unavailable::Failed)?;
        loading.finish(handle, actor)
    }

    /// Tells what has happened to a topic; answers once that is over where its actor has to end.
    pub(crate) async fn tell(&self, id: TopicId, event: Event) {
        let ending = self.topics.write().tell(id, event);
        if let Some(life) = ending {
            self.end_of(id, &life).await;
        }
    }

    /// Begins to end the actors that nobody needs, as `is_idle` says; answers how many.
    pub(crate) fn unload_idle(&self, is_idle: impl Fn(&H) -> bool) -> usize {
        let idle = self.topics.read().idle(&is_idle);
        let count = idle.len();
        for id in idle {
            let mut topics = self.topics.write();
            // Somebody may have asked for it meanwhile; from here on nobody can.
            let known = topics.known.get(&id).and_then(|topic| topic.handle.as_ref());
            if known.is_some_and(&is_idle) {
                topics.tell(id, Event::Drain(Drain::Idle));
            }
        }
        count
    }

    /// Keeps everybody from a topic that nobody uses: calls wait until it is released. Whether that is so.
    pub(crate) fn hold(&self, id: TopicId) -> bool {
        let mut topics = self.topics.write();
        !topics.is_closed && topics.apply(id, Event::Hold).0 == State::Held
    }

    pub(crate) fn release(&self, id: TopicId) {
        self.topics.write().apply(id, Event::Release);
    }

    /// Loads nothing any more, and ends every actor.
    pub(crate) async fn close(&self) {
        // All of them at once, so that they wait for the log together.
        let ending = self.topics.write().close();
        for (id, life) in ending {
            self.end_of(id, &life).await;
        }
    }

    /// Waits until this life of a topic is over.
    async fn end_of(&self, id: TopicId, life: &Arc<Notify>) {
        loop {
            let changed = match self.topics.read().known.get(&id) {
                Some(topic) if Arc::ptr_eq(&topic.changed, life) => {
                    Arc::clone(life).notified_owned()
                }
                _ => return,
            };
            changed.await;
        }
    }
}

impl<H: Handle> Topics<H> {
    /// Takes a step with a topic; whoever waits for it looks again.
    fn apply(&mut self, id: TopicId, event: Event) -> (State, Effect) {
        let before = self.known.get(&id).map_or(State::Absent, |topic| topic.state);
        let (state, effect) = ownership::step(before, event);
        if state == before {
            return (state, effect);
        }
        if let State::Absent | State::Elsewhere(_) = state {
            if let Some(topic) = self.known.remove(&id) {
                topic.changed.notify_waiters();
            }
            return (state, effect);
        }
        let topic = self.known.entry(id).or_insert_with(|| Topic {
            state,
            handle: None,
            changed: Arc::default(),
        });
        topic.state = state;
        topic.changed.notify_waiters();
        (state, effect)
    }

    /// What rings when the topic is loaded, if it is just being made.
    fn loading(&self, id: TopicId) -> Option<OwnedNotified> {
        let loading = self.known.get(&id).filter(|topic| topic.state == State::Loading);
        loading.map(|topic| Arc::clone(&topic.changed).notified_owned())
    }

    /// The topics that are served and idle.
    fn idle(&self, is_idle: impl Fn(&H) -> bool) -> Vec<TopicId> {
        let served = self.known.iter().filter_map(|(id, topic)| Some((id, topic.handle.as_ref()?)));
        served.filter(|(_, handle)| is_idle(handle)).map(|(id, _)| *id).collect()
    }

    /// Ends all actors; the lives that are being ended.
    fn close(&mut self) -> Vec<(TopicId, Arc<Notify>)> {
        self.is_closed = true;
        let ids: Vec<TopicId> = self.known.keys().copied().collect();
        let shutdown = Event::Drain(Drain::Shutdown);
        ids.into_iter().filter_map(|id| Some((id, self.tell(id, shutdown)?))).collect()
    }

    /// As [`apply`](Self::apply), and ends the actor where the step says so. The life that is being
    /// ended, if there is one.
    fn tell(&mut self, id: TopicId, event: Event) -> Option<Arc<Notify>> {
        let (state, effect) = self.apply(id, event);
        let State::Draining(why) = state else { return None };
        let topic = self.known.get_mut(&id)?;
        if effect == Effect::Stop
            && let Some(handle) = topic.handle.take()
        {
            handle.stop(why);
        }
        Some(Arc::clone(&topic.changed))
    }
}

/// A topic whose actor is being made. Dropped without one, the topic is absent again.
struct Loading<'a, H: Handle> {
    table: &'a Table<H>,
    id: TopicId,
}

impl<H: Handle> Loading<'_, H> {
    /// Starts the actor, if the topic is still wanted.
    fn finish<A, E>(self, handle: H, actor: A) -> Result<H, Unavailable<E>>
    where
        A: Future<Output = ()> + Send + 'static,
    {
        let (table, id) = (self.table, self.id);
        // It did not fail, and from here on the topic may be in its next life.
        std::mem::forget(self);
        let mut topics = table.topics.write();
        let (_, effect) = topics.apply(id, Event::Loaded);
        let Some(topic) = topics.known.get_mut(&id).filter(|_| effect == Effect::Start) else {
            // Somebody drained it meanwhile, and that is over: look again at once.
            let changed = Arc::new(Notify::new());
            changed.notify_one();
            return Err(Unavailable::NotYet(changed.notified_owned()));
        };
        topic.handle = Some(handle.unpinned());
        drop(topics);
        let topics = Arc::clone(&table.topics);
        spawn(actor.map(move |()| _ = topics.write().apply(id, Event::Ended)));
        Ok(handle)
    }
}

impl<H: Handle> Drop for Loading<'_, H> {
    fn drop(&mut self) {
        self.table.topics.write().apply(self.id, Event::LoadFailed);
    }
}
