//! Topics go to another broker with all they have.
//!
//! Their owner sends what they have while it goes on to serve them; only for the last part nobody does, and calls wait. Then it
//! releases the topic, which belongs to the other broker from that moment on. What this leaves to others: which topic goes
//! where (the catalog), and what a log takes over (the store).
//!
//! Law: an owner serves its topic until the catalog says that another one has it. Whoever fails in between leaves the topic
//! where it was.

use super::{blocking, peers};
use crate::clock::Clock;
use crate::topic::retention;
use crate::topics::Topics;
use bytes::Bytes;
use danube_catalog::Topic;
use danube_catalog::change::{HANDOVER_LEVEL, Handover, ReleaseTopic};
use danube_core::{Delivery, Epoch, Fault, NodeId, Offset, TopicId, TopicName};
use danube_store::{Copied, ReadError, TopicLog};
use danube_wire::peer::{Letter, LogPart, TAKE};
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

/// Topics that move at a time.
const MOVES_MAX: usize = 16;
/// Bytes of a log that are sent at once.
const PART_BYTES: usize = 4 << 20;
/// A topic stops for what is left once that is less, in bytes.
const LAST_BYTES: usize = 256 << 10;
/// Parts that are sent while a topic is served: whoever writes faster than that is stopped for the rest.
const PARTS_MAX: usize = 10_000;
/// Pauses before a move that failed is tried again: the first, and the longest.
const AGAIN: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(10)];

/// The topics of this broker that go or come.
pub(crate) struct Transfers {
    /// Those that are to go.
    going: Mutex<BTreeSet<TopicId>>,
    /// Those of them that nobody may use any more.
    stopped: Mutex<BTreeSet<TopicId>>,
    /// Those of which something has come. Whoever forgets a log decides so under this lock, by the catalog of that moment, so
    /// that he never hits a newer copy.
    coming: Mutex<HashMap<TopicId, TopicLog>>,
    places: Semaphore,
}

impl Default for Transfers {
    fn default() -> Transfers {
        Transfers {
            going: Mutex::default(),
            stopped: Mutex::default(),
            coming: Mutex::default(),
            places: Semaphore::new(MOVES_MAX),
        }
    }
}

impl Transfers {
    /// Whether nobody may use the topic, as it is about to be another broker's.
    pub(crate) fn has_stopped(&self, id: TopicId) -> bool {
        self.stopped.lock().contains(&id)
    }

    /// Forgets what has come of a topic that is this broker's now, or nobody's.
    pub(crate) fn has_come(&self, id: TopicId) {
        self.coming.lock().remove(&id);
    }
}

/// Sees to it that a topic which is to move does so, whatever fails meanwhile.
pub(crate) fn send(topics: &Arc<Topics>, id: TopicId) {
    if !topics.transfers.going.lock().insert(id) {
        return;
    }
    let topics = Arc::clone(topics);
    tokio::spawn(async move {
        let stopping = topics.stopping.clone();
        tokio::select! {
            () = stopping.cancelled() => {}
            () = keep_sending(&topics, id) => {}
        }
        topics.transfers.going.lock().remove(&id);
        // It may have been sent on again while this was about to end.
        if !stopping.is_cancelled() && Going::of(&topics, id).is_some() {
            send(&topics, id);
        }
    });
}

async fn keep_sending(topics: &Arc<Topics>, id: TopicId) {
    let mut revisions = topics.meta.watch();
    let mut pause = AGAIN[0];
    loop {
        let Some(going) = Going::of(topics, id) else { return };
        let Ok(_place) = topics.transfers.places.acquire().await else { return };
        match going.send().await {
            Ok(()) => pause = AGAIN[0],
            Err(fault) => {
                let Going { name, to, .. } = &going;
                tracing::warn!(topic = %name, %to, %fault, "a topic cannot move yet; it is tried again");
                // Somebody may call it off.
                let until = Instant::now() + pause;
                while let Ok(Ok(())) = timeout_at(until, revisions.changed()).await {
                    if !going.is_pending() {
                        break;
                    }
                }
                pause = (pause * 2).min(AGAIN[1]);
            }
        }
    }
}

/// A topic on its way.
struct Going<'a> {
    topics: &'a Arc<Topics>,
    name: TopicName,
    topic: Topic,
    to: NodeId,
}

/// Nobody may use the topic for as long as this is there.
struct Stopped<'a>(&'a Transfers, TopicId);

impl Drop for Stopped<'_> {
    fn drop(&mut self) {
        self.0.stopped.lock().remove(&self.1);
    }
}

impl Going<'_> {
    /// The topic, if it is this broker's and is to be another one's.
    fn of(topics: &Arc<Topics>, id: TopicId) -> Option<Going<'_>> {
        let view = topics.meta.view();
        let (name, topic) = view.topic_by_id(id)?;
        let to = topic.moving_to.filter(|_| topic.owner == topics.meta.node())?;
        Some(Going { topics, name: name.clone(), topic: topic.clone(), to })
    }

    /// Whether the catalog still has this very move.
    fn is_pending(&self) -> bool {
        let which = |it: &Going<'_>| (it.topic.epoch, it.topic.assigned_at, it.to);
        Going::of(self.topics, self.topic.id).is_some_and(|now| which(&now) == which(self))
    }

    async fn send(&self) -> Result<(), Fault> {
        let Going { topics, topic, to, .. } = self;
        let keeps = topic.delivery == Delivery::Reliable;
        let log = topics.store.topic(topic.id, topic.epoch);
        let mut next = Offset(0);
        if keeps {
            topics.branch(topic.id).await?;
            self.part(true, Vec::new()).await?;
            next = self.rest(&log, log.bounds().start, true).await?;
        }
        if !self.is_pending() {
            return Ok(());
        }
        topics.transfers.stopped.lock().insert(topic.id);
        let stopped = Stopped(&topics.transfers, topic.id);
        topics.assign(topic.id, *to).await;
        if keeps {
            self.rest(&log, next, false).await?;
            self.part(false, log.copy_state()).await?;
        }
        self.release().await;
        drop(stopped);
        topics.has_gone(topic.id);
        Ok(())
    }

    /// Sends what the log has from `next` on; where to go on. All of it, unless the topic `is_served`: then until little
    /// comes while a part is sent, or whoever writes is too fast.
    async fn rest(
        &self,
        log: &TopicLog,
        mut next: Offset,
        is_served: bool,
    ) -> Result<Offset, Fault> {
        let mut parts = 0;
        while next < log.bounds().next {
            let end = log.bounds().next;
            let Copied { frames, next: after } = copy(log, next, PART_BYTES).await?;
            let len = frames.len();
            if len > 0 {
                self.part(false, frames).await?;
            }
            (next, parts) = (after, parts + 1);
            let little_comes = next >= end && len <= LAST_BYTES;
            if is_served && (little_comes || parts == PARTS_MAX) {
                break;
            }
        }
        Ok(next)
    }

    async fn part(&self, is_first: bool, frames: Vec<u8>) -> Result<(), Fault> {
        let Going { topics, topic, to, .. } = self;
        let epoch = topic.epoch.0.saturating_add(1);
        let part = LogPart { topic: topic.id.0, epoch, is_first, frames: frames.into() };
        peers::call(topics, *to, TAKE, part).await.map(|_: Letter| ())
    }

    /// Gives the topic up. Nobody may use it before it is known whether the other broker has it.
    async fn release(&self) {
        let Going { topics, name, topic, to } = self;
        let mut revisions = topics.meta.watch();
        let handover = Handover { assigned_at: topic.assigned_at, incarnation: topics.incarnation };
        let handover = (topics.meta.view().level() >= HANDOVER_LEVEL).then_some(handover);
        loop {
            let release =
                ReleaseTopic { topic: topic.id, epoch: topic.epoch, to: Some(*to), handover };
            let Err(fault) = topics.meta.propose(release, Clock::wall()).await else { return };
            if !self.is_pending() {
                return;
            }
            tracing::warn!(topic = %name, %fault, "a topic waits until more than half of the brokers that vote are there");
            let _ = timeout(AGAIN[0], revisions.changed()).await;
        }
    }
}

/// Reads about `bytes` of a log, for another one.
pub(super) async fn copy(log: &TopicLog, from: Offset, bytes: usize) -> Result<Copied, Fault> {
    let (tell, told) = oneshot::channel();
    log.copy(from, bytes, move |copied: Result<_, ReadError>| drop(tell.send(copied)));
    let copied = told.await.map_err(|_| Fault::retry("the log is closing"))?;
    Ok(copied?)
}

/// Adds what was copied of another log.
pub(super) async fn paste(log: &TopicLog, frames: Bytes) -> Result<(), Fault> {
    let log = log.clone();
    blocking(move || log.take(&frames)).await?.map_err(|error| Fault::retry(error.to_string()))
}

/// The first offset that is worth a copy: a topic that drops what is finished needs nothing below its cursors.
pub(super) fn first_needed(topics: &Topics, log: &TopicLog) -> Offset {
    let (view, start) = (topics.meta.view(), log.bounds().start);
    let Some((name, topic)) = view.topic_by_id(log.id()) else { return start };
    let cursors = topic.subscriptions.values().map(|it| log.subscription(it.id, it.start).cursor());
    let drops = retention(&topics.settings(&view, name, topic), log, true).drop_finished;
    cursors.min().filter(|_| drops).map_or(start, |cursor| cursor.max(start))
}

/// Takes what another broker sends of its topic.
pub(super) async fn take(topics: &Topics, part: LogPart) -> Result<(), Fault> {
    let (id, node) = (TopicId(part.topic), topics.meta.node());
    if part.is_first {
        // Who sends may have slept since the topic was his.
        topics.meta.catch_up().await?;
        let comes = |topic: &Topic| {
            topic.moving_to == Some(node) && topic.epoch.0.saturating_add(1) == part.epoch
        };
        return begin(topics, id, comes).map(drop);
    }
    let coming = topics.transfers.coming.lock().get(&id).cloned();
    let view = topics.meta.view();
    // During a failover the log that comes is the copy from the store.
    let topic = view.topic_by_id(id).filter(|(_, topic)| topic.moving_to == Some(node));
    let (Some(log), Some((_, topic))) = (coming, topic) else {
        return Err(Fault::retry("it has restarted, or the move was called off; begin anew"));
    };
    paste(&log, part.frames).await?;
    // The sender is about to forget the topic, and this machine may be lost right after that.
    if topic.persistence().needs_store() { topics.shipped().await } else { Ok(()) }
}

/// The empty log of a topic that `comes` here, in the epoch that begins with this broker.
pub(super) fn begin(
    topics: &Topics,
    id: TopicId,
    comes: impl Fn(&Topic) -> bool,
) -> Result<TopicLog, Fault> {
    let mut coming = topics.transfers.coming.lock();
    let view = topics.meta.view();
    let Some((name, topic)) = view.topic_by_id(id).filter(|(_, topic)| comes(topic)) else {
        return Err(Fault::retry(format!("topic number {id} is not to come here")));
    };
    if view.tail(topics.meta.node(), id).is_some() {
        return Err(Fault::retry(format!("it still recovers what its disk has of `{name}`")));
    }
    topics.store.forget_topic(id);
    let log = topics.store.topic(id, Epoch(topic.epoch.0.saturating_add(1)));
    coming.insert(id, log.clone());
    Ok(log)
}

/// Forgets what the log has of a topic that is another broker's, unless it is on its way here or has a tail to recover.
pub(crate) async fn forget_foreign(topics: &Topics, id: TopicId) -> Result<(), Fault> {
    if !topics.store.has(id) {
        return Ok(());
    }
    // Branches that were made until now share what is here.
    topics.finish_branches_of(id).await?;
    let mut coming = topics.transfers.coming.lock();
    let (view, node) = (topics.meta.view(), topics.meta.node());
    let is_foreign = view.topic_by_id(id).is_some_and(|(_, topic)| {
        let heir = topic.failover.map(|failover| failover.heir);
        ![Some(topic.owner), topic.moving_to, heir].contains(&Some(node))
    });
    if is_foreign && view.tail(node, id).is_none() {
        coming.remove(&id);
        topics.store.forget_topic(id);
    }
    Ok(())
}
