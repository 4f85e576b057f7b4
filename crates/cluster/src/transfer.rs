//! Moves a topic, with its messages and subscription state, to the broker that the catalog has
//! chosen.
//!
//! The owner copies the log while it keeps serving the topic, suspends the topic for the last part
//! only, and then releases it in the catalog. A failed move leaves the topic with its owner. The
//! next attempt resumes from what has arrived, and parts of earlier attempts are rejected from then
//! on.
//!
//! Invariant: ownership changes only when the catalog commits the release.

use crate::background::blocking;
use crate::client::Peers;
use bytes::Bytes;
use danube_broker_node::CatalogClient;
use danube_broker_node::storage::wait_until_uploaded;
use danube_broker_topics::Topics;
use danube_broker_topics::cluster_hooks::TopicMover;
use danube_broker_topics::topic::retention;
use danube_catalog::Topic;
use danube_catalog::change::{HANDOVER_LEVEL, Handover, ReleaseTopic};
use danube_core::Incarnation;
use danube_core::{Delivery, Epoch, Fault, NodeId, Offset, TopicId, TopicName};
use danube_store::Store;
use danube_store::{Copied, ReadError, TopicLog};
use danube_wire::peer::{LogPart, PartTaken};
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

/// Maximum number of topics that this broker sends concurrently.
const MOVES_MAX: usize = 16;
/// Initial and maximum size of a transferred part, in bytes. The size starts small and doubles with
/// each part, so that a slow or lossy link still makes progress.
const PART_BYTES: [usize; 2] = [LAST_BYTES, 4 << 20];
/// A moving topic is suspended for the final copy once a catch-up part is no larger than this many
/// bytes.
const LAST_BYTES: usize = 256 << 10;
/// Maximum number of parts sent while a topic is still served. If producers outpace the copy for
/// that long, the topic is suspended for the rest.
const PARTS_MAX: usize = 10_000;
/// Initial and maximum backoff before a failed move is retried.
const AGAIN: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(10)];

/// Sends topics to other brokers and receives topics from them.
pub struct Transfers {
    catalog: CatalogClient,
    store: Arc<Store>,
    topics: Arc<Topics>,
    peers: Arc<Peers>,
    incarnation: Incarnation,
    stopping: CancellationToken,

    /// Topics for which a sending task is running.
    going: Mutex<BTreeSet<TopicId>>,

    /// Topics being received. A log is discarded only under this lock and after checking the
    /// current catalog, so that a newer copy is never discarded by mistake.
    coming: Mutex<HashMap<TopicId, Coming>>,
    places: Semaphore,
    attempts: AtomicU32,
}

/// The partial copy of a topic that this broker does not own yet.
struct Coming {
    log: TopicLog,
    epoch: Epoch,
    /// The only attempt whose parts are accepted; see [`LogPart::attempt`].
    attempt: u64,
    /// Whether the copy holds only complete message parts, so that a later attempt can resume it.
    /// Locked while a part is written.
    may_go_on: Arc<tokio::sync::Mutex<bool>>,
}

/// One attempt to send a topic to another broker.
struct Going<'a> {
    transfers: &'a Transfers,
    name: TopicName,
    topic: Topic,
    to: NodeId,
    attempt: u64,
    /// The first offset that the target broker does not have yet.
    next: Offset,
    part_bytes: usize,
}

impl Going<'_> {
    /// Returns a new attempt if this broker owns the topic and the catalog has scheduled it to
    /// move.
    fn of(transfers: &Transfers, id: TopicId) -> Option<Going<'_>> {
        let view = transfers.catalog.view();
        let (name, topic) = view.topic_by_id(id)?;
        let to = topic.moving_to.filter(|_| topic.owner == transfers.catalog.node())?;
        let (name, topic) = (name.clone(), topic.clone());
        let (next, part_bytes) = (Offset(0), PART_BYTES[0]);
        Some(Going { transfers, name, topic, to, attempt: 0, next, part_bytes })
    }

    /// Returns whether the catalog still schedules this move, with the same epoch, assignment time
    /// and target.
    fn is_pending(&self) -> bool {
        let which = |it: &Going<'_>| (it.topic.epoch, it.topic.assigned_at, it.to);
        Going::of(self.transfers, self.topic.id).is_some_and(|now| which(&now) == which(self))
    }

    async fn send(&mut self) -> Result<(), Fault> {
        let (transfers, id) = (self.transfers, self.topic.id);
        let keeps = self.topic.delivery == Delivery::Reliable;
        let log = transfers.store.topic(id, self.topic.epoch);
        if keeps {
            transfers.topics.branch(id).await?;
            let count = transfers.attempts.fetch_add(1, Ordering::Relaxed);
            self.attempt = u64::from(transfers.incarnation.0) << 32 | u64::from(count);
            self.next = self.part(LogPart { is_first: true, ..LogPart::default() }).await?;
            self.rest(&log, true).await?;
        }
        if !self.is_pending() {
            return Ok(());
        }
        let stopped = transfers.topics.suspend(id);
        transfers.topics.assign(id, self.to).await;
        if keeps {
            self.rest(&log, false).await?;
            let frames = log.copy_state().into();
            self.part(LogPart { frames, is_last: true, ..LogPart::default() }).await?;
        }
        self.release().await;
        drop(stopped);
        transfers.topics.has_gone(id);
        Ok(())
    }

    /// Sends the messages that the target lacks. While the topic `is_served`, stops once the copy
    /// has nearly caught up or `PARTS_MAX` parts have been sent.
    async fn rest(&mut self, log: &TopicLog, is_served: bool) -> Result<(), Fault> {
        for parts in 1.. {
            let bounds = log.bounds();
            let from = self.next.max(bounds.start);
            if from >= bounds.next {
                break;
            }
            let Copied { frames, next } = copy(log, from, self.part_bytes).await?;
            let len = frames.len();
            if len > 0 {
                self.part(LogPart { frames: frames.into(), ..LogPart::default() }).await?;
            }
            (self.next, self.part_bytes) = (next, PART_BYTES[1].min(2 * self.part_bytes));
            let little_comes = next >= bounds.next && len <= LAST_BYTES;
            if is_served && (little_comes || parts == PARTS_MAX) {
                break;
            }
        }
        Ok(())
    }

    /// Sends one part and returns the next offset that the target broker expects.
    async fn part(&self, part: LogPart) -> Result<Offset, Fault> {
        let Going { transfers, topic, to, attempt, .. } = self;
        let epoch = topic.epoch.0.saturating_add(1);
        let part = LogPart { topic: topic.id.0, epoch, attempt: *attempt, ..part };
        transfers
            .peers
            .call(*to, |mut peer| async move { peer.take(part).await })
            .await
            .map(|taken| Offset(taken.next))
    }

    /// Commits the handover to the catalog, retrying until the outcome is known. The topic must
    /// stay suspended until then, because the target may already own it.
    async fn release(&self) {
        let Going { transfers, name, topic, to, .. } = self;
        let mut revisions = transfers.catalog.watch();
        let handover =
            Handover { assigned_at: topic.assigned_at, incarnation: transfers.incarnation };
        let handover = (transfers.catalog.view().level() >= HANDOVER_LEVEL).then_some(handover);
        loop {
            let release =
                ReleaseTopic { topic: topic.id, epoch: topic.epoch, to: Some(*to), handover };
            let Err(fault) = transfers.catalog.commit(release).await else { return };
            if !self.is_pending() {
                return;
            }
            tracing::warn!(topic = %name, %fault, "a topic move is waiting for a majority of the voting brokers to be reachable");
            let _ = timeout(AGAIN[0], revisions.changed()).await;
        }
    }
}

/// Reads about `bytes` of encoded frames from a topic's log, for appending to another log.
pub(crate) async fn copy(log: &TopicLog, from: Offset, bytes: usize) -> Result<Copied, Fault> {
    let (tell, told) = oneshot::channel();
    log.copy(from, bytes, move |copied: Result<_, ReadError>| drop(tell.send(copied)));
    let copied = told.await.map_err(|_| Fault::retry("the log is closing"))?;
    Ok(copied?)
}

/// Appends frames read from another log.
pub(crate) async fn paste(log: &TopicLog, frames: Bytes) -> Result<(), Fault> {
    let log = log.clone();
    blocking(move || log.take(&frames)).await?.map_err(|error| Fault::retry(error.to_string()))
}

impl TopicMover for Transfers {
    fn start_sending(self: Arc<Self>, id: TopicId) {
        self.send(id);
    }

    fn finish_receiving(&self, id: TopicId) {
        self.coming.lock().remove(&id);
    }

    fn forget_foreign(&self, id: TopicId) -> BoxFuture<'_, Result<(), Fault>> {
        self.forget_foreign_log(id).boxed()
    }
}

impl Transfers {
    pub fn new(
        catalog: CatalogClient,
        store: Arc<Store>,
        topics: Arc<Topics>,
        peers: Arc<Peers>,
        incarnation: Incarnation,
        stopping: CancellationToken,
    ) -> Transfers {
        Transfers {
            catalog,
            store,
            topics,
            peers,
            incarnation,
            stopping,
            going: Mutex::default(),
            coming: Mutex::default(),
            places: Semaphore::new(MOVES_MAX),
            attempts: AtomicU32::new(1),
        }
    }

    /// Starts a task that retries the topic's move until it completes or is cancelled, unless one
    /// is already running.
    fn send(self: &Arc<Self>, id: TopicId) {
        if !self.going.lock().insert(id) {
            return;
        }
        let transfers = Arc::clone(self);
        tokio::spawn(async move {
            let stopping = transfers.stopping.clone();
            tokio::select! {
                () = stopping.cancelled() => {}
                () = transfers.keep_sending(id) => {}
            }
            transfers.going.lock().remove(&id);
            // Another move may have been scheduled while this task was finishing.
            if !stopping.is_cancelled() && Going::of(&transfers, id).is_some() {
                transfers.send(id);
            }
        });
    }

    async fn keep_sending(self: &Arc<Self>, id: TopicId) {
        let mut revisions = self.catalog.watch();
        let (mut pause, mut furthest) = (AGAIN[0], Offset(0));
        loop {
            let Some(mut going) = Going::of(self, id) else { return };
            let Ok(_place) = self.places.acquire().await else { return };
            match going.send().await {
                Ok(()) => pause = AGAIN[0],
                Err(fault) => {
                    if going.next > furthest {
                        (pause, furthest) = (AGAIN[0], going.next);
                    }
                    let Going { name, to, .. } = &going;
                    tracing::warn!(topic = %name, %to, %fault, "cannot move a topic yet; retrying");
                    // Back off, but wake early if the move is cancelled.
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

    /// Returns the first offset that must be copied. A topic that deletes finished messages needs
    /// nothing below its lowest cursor.
    pub(crate) fn first_needed(&self, log: &TopicLog) -> Offset {
        let (view, start) = (self.catalog.view(), log.bounds().start);
        let Some((name, topic)) = view.topic_by_id(log.id()) else { return start };
        let cursors =
            topic.subscriptions.values().map(|it| log.subscription(it.id, it.start).cursor());
        let drops = retention(&self.catalog.settings(&view, name, topic), log, true).drop_finished;
        cursors.min().filter(|_| drops).map_or(start, |cursor| cursor.max(start))
    }

    /// Stores one part of a topic that another broker is moving here.
    pub(crate) async fn take(&self, part: LogPart) -> Result<PartTaken, Fault> {
        let (id, node) = (TopicId(part.topic), self.catalog.node());
        let taken = |log: &TopicLog| PartTaken { next: log.bounds().next.0 };
        if part.is_first {
            // The sender may have been paused and lost the topic, so check against an up-to-date
            // catalog.
            self.catalog.meta().catch_up().await?;
            let comes = |topic: &Topic| {
                topic.moving_to == Some(node) && topic.epoch.0.saturating_add(1) == part.epoch
            };
            return self.begin(id, part.attempt, comes).map(|log| taken(&log));
        }
        let coming = self.coming.lock().get(&id).and_then(|it| {
            let is_meant = (it.epoch.0, it.attempt) == (part.epoch, part.attempt);
            let writing = is_meant.then(|| Arc::clone(&it.may_go_on).try_lock_owned());
            Some((it.log.clone(), writing?.ok()?))
        });
        let view = self.catalog.view();
        // Reject parts once the move is no longer scheduled: during a failover the incoming log is
        // filled from remote storage.
        let topic = view.topic_by_id(id).filter(|(_, topic)| topic.moving_to == Some(node));
        let (Some((log, mut may_go_on)), Some((_, topic))) = (coming, topic) else {
            return Err(Fault::retry("the target broker restarted or the move was cancelled; restart the transfer"));
        };
        // Move the lock into the closure, because the write continues even if the RPC is cancelled.
        let write = move || {
            let written = log.take(&part.frames);
            *may_go_on &= written.is_ok() && !part.is_last;
            written.map(|()| taken(&log))
        };
        let taken = blocking(write).await?.map_err(|error| Fault::retry(error.to_string()))?;
        // The sender is about to delete its copy, so upload this one in case this machine is lost
        // right afterwards.
        if topic.persistence().needs_store() {
            wait_until_uploaded(&self.store).await?;
        }
        Ok(taken)
    }

    /// Returns the local log for an incoming topic, in the topic's next epoch. Fails unless
    /// `is_expected` accepts the topic's catalog entry.
    ///
    /// The log is empty unless it resumes an earlier attempt by the same incarnation of the sender;
    /// a restarted sender may have lost the end of its log. Attempt 0 never resumes.
    pub(crate) fn begin(
        &self,
        id: TopicId,
        attempt: u64,
        comes: impl Fn(&Topic) -> bool,
    ) -> Result<TopicLog, Fault> {
        let mut coming = self.coming.lock();
        let view = self.catalog.view();
        let Some((name, topic)) = view.topic_by_id(id).filter(|(_, topic)| comes(topic)) else {
            return Err(Fault::retry(format!("topic number {id} is not being moved to this broker")));
        };
        if view.tail(self.catalog.node(), id).is_some() {
            return Err(Fault::retry(format!("the target broker is still recovering messages of `{name}` from its disk")));
        }
        let epoch = Epoch(topic.epoch.0.saturating_add(1));
        if let Some(earlier) = coming.get_mut(&id).filter(|it| attempt > 0 && it.epoch == epoch) {
            let is_written =
                earlier.may_go_on.try_lock().ok().filter(|_| attempt > earlier.attempt);
            let Some(may_go_on) = is_written.map(|it| *it) else {
                return Err(Fault::retry(format!("another attempt to send `{name}` is under way")));
            };
            if may_go_on && earlier.attempt >> 32 == attempt >> 32 {
                earlier.attempt = attempt;
                return Ok(earlier.log.clone());
            }
        }
        self.store.forget_topic(id);
        let (log, may_go_on) = (self.store.topic(id, epoch), Arc::new(true.into()));
        coming.insert(id, Coming { log: log.clone(), epoch, attempt, may_go_on });
        Ok(log)
    }

    /// Discards the local log of a topic that another broker owns, unless the topic is coming to
    /// this broker or has an unreplicated suffix to recover.
    pub(crate) async fn forget_foreign_log(&self, id: TopicId) -> Result<(), Fault> {
        if !self.store.has(id) {
            return Ok(());
        }
        // Existing branches share this log's data, so complete them first.
        self.topics.finish_branches_of(id).await?;
        let mut coming = self.coming.lock();
        let (view, node) = (self.catalog.view(), self.catalog.node());
        let is_foreign = view.topic_by_id(id).is_some_and(|(_, topic)| {
            let heir = topic.failover.map(|failover| failover.heir);
            ![Some(topic.owner), topic.moving_to, heir].contains(&Some(node))
        });
        if is_foreign && view.tail(node, id).is_none() {
            coming.remove(&id);
            self.store.forget_topic(id);
        }
        Ok(())
    }
}
