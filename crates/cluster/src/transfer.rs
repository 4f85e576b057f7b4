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
use danube_store::{ExportedFrames, ReadError, TopicLog};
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
const PART_BYTES: [usize; 2] = [FINAL_PART_BYTES, 4 << 20];
/// A moving topic is suspended for the final copy once a catch-up part is no larger than this many
/// bytes.
const FINAL_PART_BYTES: usize = 256 << 10;
/// Maximum number of parts sent while a topic is still served. If producers outpace the copy for
/// that long, the topic is suspended for the rest.
const PARTS_MAX: usize = 10_000;
/// Initial and maximum backoff before a failed move is retried.
const RETRY_BACKOFF: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(10)];

/// Sends topics to other brokers and receives topics from them.
pub struct Transfers {
    catalog: CatalogClient,
    store: Arc<Store>,
    topics: Arc<Topics>,
    peers: Arc<Peers>,
    incarnation: Incarnation,
    stopping: CancellationToken,

    /// Topics for which a sending task is running.
    outgoing: Mutex<BTreeSet<TopicId>>,

    /// Topics being received. A log is discarded only under this lock and after checking the
    /// current catalog, so that a newer copy is never discarded by mistake.
    incoming: Mutex<HashMap<TopicId, IncomingTransfer>>,
    move_permits: Semaphore,
    attempts: AtomicU32,
}

/// The partial copy of a topic that this broker does not own yet.
struct IncomingTransfer {
    log: TopicLog,
    epoch: Epoch,
    /// The only attempt whose parts are accepted; see [`LogPart::attempt`].
    attempt: u64,
    /// Whether the copy holds only complete message parts, so that a later attempt can resume it.
    /// Locked while a part is written.
    resumable: Arc<tokio::sync::Mutex<bool>>,
}

/// One attempt to send a topic to another broker.
struct OutgoingTransfer<'a> {
    transfers: &'a Transfers,
    name: TopicName,
    topic: Topic,
    to: NodeId,
    attempt: u64,
    /// The first offset that the target broker does not have yet.
    next: Offset,
    part_bytes: usize,
}

impl OutgoingTransfer<'_> {
    /// Returns a new attempt if this broker owns the topic and the catalog has scheduled it to
    /// move.
    fn for_topic(transfers: &Transfers, id: TopicId) -> Option<OutgoingTransfer<'_>> {
        let view = transfers.catalog.view();
        let (name, topic) = view.topic_by_id(id)?;
        let to = topic.moving_to.filter(|_| topic.owner == transfers.catalog.node())?;
        let (name, topic) = (name.clone(), topic.clone());
        let (next, part_bytes) = (Offset(0), PART_BYTES[0]);
        Some(OutgoingTransfer { transfers, name, topic, to, attempt: 0, next, part_bytes })
    }

    /// Returns whether the catalog still schedules this move, with the same epoch, assignment time
    /// and target.
    fn is_pending(&self) -> bool {
        let identity = |transfer: &OutgoingTransfer<'_>| {
            (transfer.topic.epoch, transfer.topic.assigned_at, transfer.to)
        };
        OutgoingTransfer::for_topic(self.transfers, self.topic.id)
            .is_some_and(|current| identity(&current) == identity(self))
    }

    async fn send(&mut self) -> Result<(), Fault> {
        let (transfers, id) = (self.transfers, self.topic.id);
        let is_reliable = self.topic.delivery == Delivery::Reliable;
        let log = transfers.store.topic(id, self.topic.epoch);
        if is_reliable {
            transfers.topics.branch(id).await?;
            let count = transfers.attempts.fetch_add(1, Ordering::Relaxed);
            self.attempt = u64::from(transfers.incarnation.0) << 32 | u64::from(count);
            self.next = self.send_part(LogPart { is_first: true, ..LogPart::default() }).await?;
            self.send_remaining(&log, true).await?;
        }
        if !self.is_pending() {
            return Ok(());
        }
        let suspended = transfers.topics.suspend(id);
        transfers.topics.assign(id, self.to).await;
        if is_reliable {
            self.send_remaining(&log, false).await?;
            let frames = log.export_state().into();
            self.send_part(LogPart { frames, is_last: true, ..LogPart::default() }).await?;
        }
        self.release().await;
        drop(suspended);
        transfers.topics.notify_moved(id);
        Ok(())
    }

    /// Sends the messages that the target lacks. While the topic `is_served`, stops once the copy
    /// has nearly caught up or `PARTS_MAX` parts have been sent.
    async fn send_remaining(&mut self, log: &TopicLog, is_served: bool) -> Result<(), Fault> {
        for parts in 1.. {
            let bounds = log.bounds();
            let from = self.next.max(bounds.start);
            if from >= bounds.next {
                break;
            }
            let ExportedFrames { frames, next } = read_frames(log, from, self.part_bytes).await?;
            let len = frames.len();
            if len > 0 {
                self.send_part(LogPart { frames: frames.into(), ..LogPart::default() }).await?;
            }
            (self.next, self.part_bytes) = (next, PART_BYTES[1].min(2 * self.part_bytes));
            let is_caught_up = next >= bounds.next && len <= FINAL_PART_BYTES;
            if is_served && (is_caught_up || parts == PARTS_MAX) {
                break;
            }
        }
        Ok(())
    }

    /// Sends one part and returns the next offset that the target broker expects.
    async fn send_part(&self, part: LogPart) -> Result<Offset, Fault> {
        let OutgoingTransfer { transfers, topic, to, attempt, .. } = self;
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
        let OutgoingTransfer { transfers, name, topic, to, .. } = self;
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
            let _ = timeout(RETRY_BACKOFF[0], revisions.changed()).await;
        }
    }
}

/// Reads about `bytes` of encoded frames from a topic's log, for appending to another log.
pub(crate) async fn read_frames(
    log: &TopicLog,
    from: Offset,
    bytes: usize,
) -> Result<ExportedFrames, Fault> {
    let (tx, rx) = oneshot::channel();
    log.export_messages(from, bytes, move |copied: Result<_, ReadError>| drop(tx.send(copied)));
    let copied = rx.await.map_err(|_| Fault::retry("the log is closing"))?;
    Ok(copied?)
}

/// Appends frames read from another log.
pub(crate) async fn append_frames(log: &TopicLog, frames: Bytes) -> Result<(), Fault> {
    let log = log.clone();
    blocking(move || log.import_frames(&frames))
        .await?
        .map_err(|error| Fault::retry(error.to_string()))
}

impl TopicMover for Transfers {
    fn start_sending(self: Arc<Self>, id: TopicId) {
        self.send(id);
    }

    fn finish_receiving(&self, id: TopicId) {
        self.incoming.lock().remove(&id);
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
            outgoing: Mutex::default(),
            incoming: Mutex::default(),
            move_permits: Semaphore::new(MOVES_MAX),
            attempts: AtomicU32::new(1),
        }
    }

    /// Starts a task that retries the topic's move until it completes or is cancelled, unless one
    /// is already running.
    fn send(self: &Arc<Self>, id: TopicId) {
        if !self.outgoing.lock().insert(id) {
            return;
        }
        let transfers = Arc::clone(self);
        tokio::spawn(async move {
            let stopping = transfers.stopping.clone();
            tokio::select! {
                () = stopping.cancelled() => {}
                () = transfers.keep_sending(id) => {}
            }
            transfers.outgoing.lock().remove(&id);
            // Another move may have been scheduled while this task was finishing.
            if !stopping.is_cancelled() && OutgoingTransfer::for_topic(&transfers, id).is_some() {
                transfers.send(id);
            }
        });
    }

    async fn keep_sending(self: &Arc<Self>, id: TopicId) {
        let mut revisions = self.catalog.watch();
        let (mut backoff, mut furthest) = (RETRY_BACKOFF[0], Offset(0));
        loop {
            let Some(mut transfer) = OutgoingTransfer::for_topic(self, id) else { return };
            let Ok(_permit) = self.move_permits.acquire().await else { return };
            match transfer.send().await {
                Ok(()) => backoff = RETRY_BACKOFF[0],
                Err(fault) => {
                    if transfer.next > furthest {
                        (backoff, furthest) = (RETRY_BACKOFF[0], transfer.next);
                    }
                    let OutgoingTransfer { name, to, .. } = &transfer;
                    tracing::warn!(topic = %name, %to, %fault, "cannot move a topic yet; retrying");
                    // Back off, but wake early if the move is cancelled.
                    let until = Instant::now() + backoff;
                    while let Ok(Ok(())) = timeout_at(until, revisions.changed()).await {
                        if !transfer.is_pending() {
                            break;
                        }
                    }
                    backoff = (backoff * 2).min(RETRY_BACKOFF[1]);
                }
            }
        }
    }

    /// Returns the first offset that must be copied. A topic that deletes finished messages needs
    /// nothing below its lowest cursor.
    pub(crate) fn first_needed(&self, log: &TopicLog) -> Offset {
        let (view, start) = (self.catalog.view(), log.bounds().start);
        let Some((name, topic)) = view.topic_by_id(log.id()) else { return start };
        let cursors = topic
            .subscriptions
            .values()
            .map(|subscription| log.subscription(subscription.id, subscription.start).cursor());
        let drops_finished =
            retention(&self.catalog.settings(&view, name, topic), log, true).drop_finished;
        cursors.min().filter(|_| drops_finished).map_or(start, |cursor| cursor.max(start))
    }

    /// Stores one part of a topic that another broker is moving here.
    pub(crate) async fn receive_part(&self, part: LogPart) -> Result<PartTaken, Fault> {
        let (id, node) = (TopicId(part.topic), self.catalog.node());
        let taken = |log: &TopicLog| PartTaken { next: log.bounds().next.0 };
        if part.is_first {
            // The sender may have been paused and lost the topic, so check against an up-to-date
            // catalog.
            self.catalog.meta().catch_up().await?;
            let is_expected = |topic: &Topic| {
                topic.moving_to == Some(node) && topic.epoch.0.saturating_add(1) == part.epoch
            };
            return self.begin_receiving(id, part.attempt, is_expected).map(|log| taken(&log));
        }
        let incoming = self.incoming.lock().get(&id).and_then(|transfer| {
            let is_current = (transfer.epoch.0, transfer.attempt) == (part.epoch, part.attempt);
            let writing = is_current.then(|| Arc::clone(&transfer.resumable).try_lock_owned());
            Some((transfer.log.clone(), writing?.ok()?))
        });
        let view = self.catalog.view();
        // Reject parts once the move is no longer scheduled: during a failover the incoming log is
        // filled from remote storage.
        let topic = view.topic_by_id(id).filter(|(_, topic)| topic.moving_to == Some(node));
        let (Some((log, mut resumable)), Some((_, topic))) = (incoming, topic) else {
            return Err(Fault::retry(
                "the target broker restarted or the move was cancelled; restart the transfer",
            ));
        };
        // Move the lock into the closure, because the write continues even if the RPC is cancelled.
        let write = move || {
            let written = log.import_frames(&part.frames);
            *resumable &= written.is_ok() && !part.is_last;
            written.map(|()| taken(&log))
        };
        let taken = blocking(write).await?.map_err(|error| Fault::retry(error.to_string()))?;
        // The sender is about to delete its copy, so upload this one in case this machine is lost
        // right afterwards.
        if topic.persistence().needs_object_store() {
            wait_until_uploaded(&self.store).await?;
        }
        Ok(taken)
    }

    /// Returns the local log for an incoming topic, in the topic's next epoch. Fails unless
    /// `is_expected` accepts the topic's catalog entry.
    ///
    /// The log is empty unless it resumes an earlier attempt by the same incarnation of the sender;
    /// a restarted sender may have lost the end of its log. Attempt 0 never resumes.
    pub(crate) fn begin_receiving(
        &self,
        id: TopicId,
        attempt: u64,
        is_expected: impl Fn(&Topic) -> bool,
    ) -> Result<TopicLog, Fault> {
        let mut incoming = self.incoming.lock();
        let view = self.catalog.view();
        let Some((name, topic)) = view.topic_by_id(id).filter(|(_, topic)| is_expected(topic))
        else {
            return Err(Fault::retry(format!(
                "topic number {id} is not being moved to this broker"
            )));
        };
        if view.unreplicated_suffix(self.catalog.node(), id).is_some() {
            return Err(Fault::retry(format!(
                "the target broker is still recovering messages of `{name}` from its disk"
            )));
        }
        let epoch = Epoch(topic.epoch.0.saturating_add(1));
        if let Some(earlier) =
            incoming.get_mut(&id).filter(|transfer| attempt > 0 && transfer.epoch == epoch)
        {
            let idle_guard =
                earlier.resumable.try_lock().ok().filter(|_| attempt > earlier.attempt);
            let Some(resumable) = idle_guard.map(|guard| *guard) else {
                return Err(Fault::retry(format!("another attempt to send `{name}` is under way")));
            };
            if resumable && earlier.attempt >> 32 == attempt >> 32 {
                earlier.attempt = attempt;
                return Ok(earlier.log.clone());
            }
        }
        self.store.delete_topic(id);
        let (log, resumable) = (self.store.topic(id, epoch), Arc::new(true.into()));
        incoming.insert(id, IncomingTransfer { log: log.clone(), epoch, attempt, resumable });
        Ok(log)
    }

    /// Discards the local log of a topic that another broker owns, unless the topic is coming to
    /// this broker or has an unreplicated suffix to recover.
    pub(crate) async fn forget_foreign_log(&self, id: TopicId) -> Result<(), Fault> {
        if !self.store.has_topic(id) {
            return Ok(());
        }
        // Existing branches share this log's data, so complete them first.
        self.topics.finish_branches_of(id).await?;
        let mut incoming = self.incoming.lock();
        let (view, node) = (self.catalog.view(), self.catalog.node());
        let is_foreign = view.topic_by_id(id).is_some_and(|(_, topic)| {
            let successor = topic.failover.map(|failover| failover.successor);
            ![Some(topic.owner), topic.moving_to, successor].contains(&Some(node))
        });
        if is_foreign && view.unreplicated_suffix(node, id).is_none() {
            incoming.remove(&id);
            self.store.delete_topic(id);
        }
        Ok(())
    }
}
