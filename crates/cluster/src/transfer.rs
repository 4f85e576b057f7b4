//! Moves a topic, with its messages and subscription state, to the broker that the catalog has
//! chosen.
//!
//! This module does the I/O. `danube_protocol::outgoing` and `danube_protocol::incoming` make the
//! decisions.

use crate::background::blocking;
use crate::client::Peers;
use crate::snapshot_pause::SnapshotPause;
use bytes::Bytes;
use danube_broker_access::push::PushActivity;
use danube_broker_node::CatalogClient;
use danube_broker_node::fault_points;
use danube_broker_node::storage::{RemoteStorage, wait_until_uploaded};
use danube_broker_topics::Topics;
use danube_broker_topics::cluster_hooks::TopicMover;
use danube_broker_topics::topic::FeatureMark;
use danube_catalog::Topic;
use danube_core::Incarnation;
use danube_core::delivery::Progress;
use danube_core::{Epoch, Fault, Offset, TopicId, WalSyncMode};
use danube_protocol::incoming::{Attempt, IncomingTopics};
use danube_protocol::outgoing::{Backoff, Effect, Event, OutgoingMove, RETRY_BACKOFF_MIN};
use danube_store::Store;
use danube_store::{ExportedFrames, ReadError, TopicLog, take_frames};
use danube_wire::peer::{LogPart, PartTaken};
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

/// How often, and at what interval, a part of a moving topic asks for disk space.
const SPACE_ATTEMPTS: u32 = 30;
const SPACE_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Maximum number of topics that this broker sends concurrently. Concurrent moves share their
/// fsyncs, Raft entries and uploads, and each upload at the target includes the whole catalog.
const MOVES_MAX: usize = 512;
/// Maximum number of those moves that go on beyond their first, small part while the topic is
/// served. It bounds the memory of parts in flight.
const LARGE_MOVES_MAX: usize = 16;
/// Maximum number of received parts that are written at once. Each blocks a thread until its fsync.
const IMPORTS_MAX: usize = 64;
/// The size of the parts in which a large state is sent and written.
const STATE_PART_BYTES: usize = 8 << 20;

/// Sends topics to other brokers and receives topics from them.
pub struct Transfers {
    catalog: CatalogClient,
    store: Arc<Store>,
    storage: Arc<RemoteStorage>,
    topics: Arc<Topics>,
    peers: Arc<Peers>,
    webhooks: Arc<PushActivity>,
    incarnation: Incarnation,
    stopping: CancellationToken,

    /// Topics for which a sending task is running.
    outgoing: Mutex<BTreeSet<TopicId>>,

    /// Topics being received. A log is discarded only under this lock and after checking the
    /// current catalog, so that a newer copy is never discarded by mistake.
    incoming: Arc<Mutex<IncomingTopics<TopicLog>>>,
    move_permits: Semaphore,
    large_move_permits: Semaphore,
    import_permits: Arc<Semaphore>,
    attempts: AtomicU32,
    pause: Arc<SnapshotPause>,
}

/// The largest part that the target of a move has last asked for, if it has a limit.
#[derive(Default)]
struct TargetLimit(Option<usize>);

impl TargetLimit {
    fn update(&mut self, taken: &PartTaken) {
        self.0 = usize::try_from(taken.part_bytes_max).ok().filter(|bytes| *bytes > 0);
    }

    fn limit(&self, bytes: usize) -> usize {
        self.0.map_or(bytes, |limit| limit.min(bytes))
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

/// Encodes a topic's state for another log. A large one would hold up a serving thread.
pub(crate) async fn read_state(log: &TopicLog, sync: WalSyncMode) -> Result<Vec<u8>, Fault> {
    let log = log.clone();
    blocking(move || log.export_state(sync)).await
}

impl TopicMover for Transfers {
    fn start_sending(self: Arc<Self>, id: TopicId) {
        self.send(id);
    }

    fn finish_receiving(&self, id: TopicId) {
        self.incoming.lock().finish(id);
    }

    fn forget_foreign(&self, id: TopicId) -> BoxFuture<'_, Result<(), Fault>> {
        self.forget_foreign_log(id).boxed()
    }
}

impl Transfers {
    pub fn new(
        catalog: CatalogClient,
        store: Arc<Store>,
        storage: Arc<RemoteStorage>,
        topics: Arc<Topics>,
        peers: Arc<Peers>,
        incarnation: Incarnation,
        stopping: CancellationToken,
    ) -> Transfers {
        Transfers {
            incoming: Arc::new(Mutex::new(IncomingTopics::new(catalog.node()))),
            pause: Arc::clone(&peers.pause),
            catalog,
            store,
            storage,
            topics,
            peers,
            webhooks: Arc::default(),
            incarnation,
            stopping,
            outgoing: Mutex::default(),
            move_permits: Semaphore::new(MOVES_MAX),
            large_move_permits: Semaphore::new(LARGE_MOVES_MAX),
            import_permits: Arc::new(Semaphore::new(IMPORTS_MAX)),
            attempts: AtomicU32::new(1),
        }
    }

    /// Returns the state of this broker's webhooks, whose requests a move lets finish.
    pub fn webhooks(&self) -> Arc<PushActivity> {
        Arc::clone(&self.webhooks)
    }

    /// Returns the pause with which a backup holds back the last step of moves.
    pub fn pause(&self) -> Arc<SnapshotPause> {
        Arc::clone(&self.pause)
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
            if !stopping.is_cancelled() && transfers.next_attempt(id).is_some() {
                transfers.send(id);
            }
        });
    }

    fn next_attempt(&self, id: TopicId) -> Option<OutgoingMove> {
        let view = self.catalog.view();
        let count = self.attempts.fetch_add(1, Ordering::Relaxed);
        OutgoingMove::scheduled(&view, self.catalog.node(), id, self.incarnation, count)
    }

    async fn keep_sending(self: &Arc<Self>, id: TopicId) {
        let mut revisions = self.catalog.watch();
        let mut backoff = Backoff::default();
        loop {
            let Ok(permit) = self.move_permits.acquire().await else { return };
            let Some(mut attempt) = self.next_attempt(id) else { return };
            let Err(fault) = self.run_attempt(&mut attempt).await else { return };
            drop(permit);
            tracing::warn!(
                topic = %attempt.name, to = %attempt.to, %fault, "cannot move a topic yet; retrying"
            );
            // Back off, but wake early if the move is cancelled.
            let until = Instant::now() + backoff.after(&attempt);
            while let Ok(Ok(())) = timeout_at(until, revisions.changed()).await
                && attempt.is_pending(&self.catalog.view())
            {}
        }
    }

    async fn run_attempt(&self, attempt: &mut OutgoingMove) -> Result<(), Fault> {
        let id = attempt.topic.id;
        let log = self.store.topic(id, attempt.topic.epoch);
        let mut suspended = None;
        let mut _drained_webhooks = None;
        let mut large_permit = None;
        let mut has_sent = false;
        let mut target = TargetLimit::default();
        let mut effect = attempt.start(self.storage.is_log_current(), &self.catalog.view());
        loop {
            let event = match effect {
                Effect::Begin => self.begin_sending(attempt, &mut target).await,
                Effect::SendMessages { from, bytes } => {
                    // A stopped topic must not wait for other moves.
                    if has_sent && suspended.is_none() && large_permit.is_none() {
                        large_permit = self.large_move_permits.acquire().await.ok();
                    }
                    has_sent = true;
                    self.send_messages(attempt, &log, from, bytes, &mut target).await
                }
                Effect::StopTopic => {
                    fault_points::reach("move.after_copy").await;
                    _drained_webhooks = self.webhooks.drain(id).await;
                    self.pause.until_moves_resume().await;
                    suspended = Some(self.topics.suspend(id));
                    self.topics.assign(id, attempt.to).await;
                    Ok(Event::TopicStopped)
                }
                Effect::SendState => self.send_state(attempt, &log).await,
                Effect::Release { change, retried } => {
                    if let Some(fault) = retried {
                        tracing::warn!(
                            topic = %attempt.name,
                            %fault,
                            "a topic move is waiting for a majority of the voting brokers to be \
                             reachable"
                        );
                        let mut revisions = self.catalog.watch();
                        revisions.mark_unchanged();
                        let _ = timeout(RETRY_BACKOFF_MIN, revisions.changed()).await;
                    }
                    fault_points::reach("move.before_commit").await;
                    let released = self.catalog.commit(change).await.map(drop);
                    fault_points::reach("move.after_commit").await;
                    Ok(Event::Released(released))
                }
                Effect::Cancel(change) => {
                    tracing::warn!(
                        topic = %attempt.name,
                        to = %attempt.to,
                        "cancelling a topic move because its target is unreachable"
                    );
                    self.catalog.commit(change).await.map(|_| Event::Cancelled)
                }
                Effect::Finish(result) => {
                    if suspended.take().is_some() && result.is_ok() {
                        self.topics.notify_moved(id);
                    }
                    return result;
                }
            };
            let event = event.unwrap_or_else(Event::Failed);
            let bounds = log.bounds();
            effect = attempt.on(event, bounds.start..bounds.next, &self.catalog.view());
        }
    }

    async fn begin_sending(
        &self,
        attempt: &OutgoingMove,
        target: &mut TargetLimit,
    ) -> Result<Event, Fault> {
        if danube_catalog::is_companion_topic(&attempt.name) {
            fault_points::reach("move.before_companion").await;
        }
        self.topics.branch(attempt.topic.id).await?;
        // If uploads have stalled, the attempt fails here, while the topic is still served.
        self.wait_for_related_records(attempt).await?;
        let taken =
            self.send_part(attempt, LogPart { is_first: true, ..LogPart::default() }).await?;
        target.update(&taken);
        Ok(Event::Begun { next: Offset(taken.next) })
    }

    async fn send_messages(
        &self,
        attempt: &OutgoingMove,
        log: &TopicLog,
        from: Offset,
        bytes: usize,
        target: &mut TargetLimit,
    ) -> Result<Event, Fault> {
        let ExportedFrames { frames, next } = read_frames(log, from, target.limit(bytes)).await?;
        let bytes = frames.len();
        if bytes > 0 {
            let part = LogPart { frames: frames.into(), ..LogPart::default() };
            target.update(&self.send_part(attempt, part).await?);
        }
        Ok(Event::MessagesSent { next, bytes })
    }

    async fn send_state(&self, attempt: &OutgoingMove, log: &TopicLog) -> Result<Event, Fault> {
        self.wait_for_related_records(attempt).await?;
        let mut state = Bytes::from(read_state(log, attempt.topic.wal_sync_mode()).await?);
        while !state.is_empty() {
            // Each part counts as the last, so that no later attempt resumes after it.
            let frames = take_frames(&mut state, STATE_PART_BYTES);
            self.send_part(attempt, LogPart { frames, is_last: true, ..LogPart::default() })
                .await?;
        }
        Ok(Event::StateSent)
    }

    /// Waits until the records that the topic's state refers to would survive this broker.
    async fn wait_for_related_records(&self, attempt: &OutgoingMove) -> Result<(), Fault> {
        let is_unneeded = |view: &_| !attempt.needs_upload(self.storage.phase(), view);
        let unneeded = async {
            while timeout(RETRY_BACKOFF_MIN, self.catalog.until(is_unneeded)).await.is_err() {}
        };
        tokio::select! {
            biased;
            () = unneeded => Ok(()),
            uploaded = wait_until_uploaded(&self.store) => uploaded,
        }
    }

    async fn send_part(&self, attempt: &OutgoingMove, part: LogPart) -> Result<PartTaken, Fault> {
        let topic = attempt.topic.id.0;
        let epoch = attempt.next_epoch().0;
        let part = LogPart { topic, epoch, attempt: attempt.attempt, ..part };
        let bytes = part.frames.len();
        let taken = self
            .peers
            .call_with_messages(attempt.to, bytes, |mut peer| async move { peer.take(part).await });
        taken.await
    }

    /// Returns the first offset that must be copied. A topic that deletes finished messages needs
    /// nothing below its lowest cursor.
    pub(crate) fn first_needed(&self, log: &TopicLog) -> Offset {
        let view = self.catalog.view();
        let start = log.bounds().start;
        let Some((name, topic)) = view.topic_by_id(log.id()) else { return start };
        let settings = self.catalog.settings(&view, name, topic);
        if !settings.retention(topic, |_| true, FeatureMark::Trees.is_in(log)).drop_finished {
            return start;
        }
        let cursors = topic.subscriptions.values().map(|subscription| {
            log.read_subscription(subscription.id, subscription.start, Progress::cursor)
        });
        cursors.min().map_or(start, |cursor| cursor.max(start))
    }

    /// Stores one part of a topic that another broker is moving here.
    pub(crate) async fn receive_part(&self, part: LogPart) -> Result<PartTaken, Fault> {
        let id = TopicId(part.topic);
        let attempt = Attempt { topic: id, epoch: Epoch(part.epoch), number: part.attempt };
        let part_bytes_max = self.storage.write_bytes_max().unwrap_or(0) as u64;
        let taken = move |log: &TopicLog| PartTaken { next: log.bounds().next.0, part_bytes_max };
        self.wait_for_space(part.frames.len() as u64).await?;
        if part.is_first {
            self.catalog.current_view().await?;
            let mut incoming = self.incoming.lock();
            let empty_log = |epoch| self.empty_log(id, epoch);
            return incoming
                .begin_move(attempt, &self.catalog.view(), empty_log)
                .map(|log| taken(&log));
        }
        // The last part has only the state, and its topic is stopped.
        if !part.is_last {
            self.topics.pace_copy(part.frames.len()).await;
        }
        let permit = Arc::clone(&self.import_permits).acquire_owned().await;
        let write = self.incoming.lock().begin_write(attempt, &self.catalog.view())?;
        let log = write.log;
        let incoming = Arc::clone(&self.incoming);
        // The closure ends the write, because it continues even if the RPC is cancelled.
        let import = move || {
            let written = log.import_frames(&part.frames);
            drop(permit);
            incoming.lock().end_write(attempt, written.is_ok() && !part.is_last);
            written.map(|()| taken(&log))
        };
        let taken = blocking(import).await?.map_err(|error| Fault::retry(error.to_string()))?;
        if write.waits_for_upload {
            fault_points::reach("move.before_upload").await;
            wait_until_uploaded(&self.store).await?;
        }
        Ok(taken)
    }

    /// Holds back a part of a moving topic like a publish. Fails at the watermark, and the topic
    /// then stays where it is.
    pub(crate) async fn wait_for_space(&self, bytes: u64) -> Result<(), Fault> {
        let space = self.storage.space();
        for _ in 0..SPACE_ATTEMPTS {
            space.check_watermark()?;
            if space.admit_copy(bytes).is_ok() {
                return Ok(());
            }
            tokio::time::sleep(SPACE_RETRY_DELAY).await;
        }
        space.admit_publish(bytes)
    }

    /// Appends frames that a failover has read from another log, at the rate of the upload.
    pub(crate) async fn append_frames(
        &self,
        log: &TopicLog,
        mut frames: Bytes,
    ) -> Result<(), Fault> {
        while !frames.is_empty() {
            let part = take_frames(&mut frames, STATE_PART_BYTES);
            self.topics.pace_copy(part.len()).await;
            let log = log.clone();
            blocking(move || log.import_frames(&part))
                .await?
                .map_err(|error| Fault::retry(error.to_string()))?;
        }
        Ok(())
    }

    /// Returns an empty local log for the failover that the catalog entry `planned` records.
    pub(crate) fn begin_failover(&self, planned: &Topic) -> Result<TopicLog, Fault> {
        let mut incoming = self.incoming.lock();
        let empty_log = |epoch| self.empty_log(planned.id, epoch);
        incoming.begin_failover(planned, &self.catalog.view(), empty_log)
    }

    fn empty_log(&self, id: TopicId, epoch: Epoch) -> TopicLog {
        self.store.delete_topic(id);
        self.store.topic(id, epoch)
    }

    /// Discards the local log of a topic that another broker owns, unless the topic is coming to
    /// this broker or has an unreplicated suffix to recover.
    pub(crate) async fn forget_foreign_log(&self, id: TopicId) -> Result<(), Fault> {
        if self.store.has_topic(id) {
            // Existing branches share this log's data, so complete them first.
            self.topics.finish_branches_of(id).await?;
        }
        // A copy that has written nothing yet is deleted too, or it would go on and then stay.
        let mut incoming = self.incoming.lock();
        if incoming.discard_if_foreign(id, &self.catalog.view()) {
            self.store.delete_topic(id);
        }
        Ok(())
    }
}
