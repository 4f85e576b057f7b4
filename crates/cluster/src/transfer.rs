//! Moves topics, with their messages and subscription state, to the brokers that the catalog has
//! chosen.
//!
//! These modules do the I/O. `danube_protocol::outgoing` and `danube_protocol::incoming` make the
//! decisions.

mod adoption;
pub(crate) mod frames;
mod receive;
mod send;
mod stop;
mod verification;

pub(crate) use frames::{read_frames, read_state};

use crate::client::Peers;
use crate::log_end::LogEndRecorder;
use crate::snapshot_pause::SnapshotPause;
use danube_broker_access::push::PushActivity;
use danube_broker_node::CatalogClient;
use danube_broker_node::storage::RemoteStorage;
use danube_broker_topics::Topics;
use danube_broker_topics::cluster_hooks::TopicMover;
use danube_broker_topics::topic::FeatureMark;
use danube_core::delivery::Progress;
use danube_core::{Fault, Incarnation, Offset, Tick, TopicId};
use danube_protocol::incoming::IncomingTopics;
use danube_protocol::outgoing::{Job, MoveQueue, MovingTopic};
use danube_store::{Store, TopicLog};
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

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
    pause: Arc<SnapshotPause>,

    /// The moving topics that [`run`](Self::run) has not seen yet.
    scheduled: Mutex<BTreeSet<TopicId>>,
    has_scheduled: Notify,

    /// Topics being received. A log is discarded only under this lock and after checking the
    /// current catalog, so that a newer copy is never discarded by mistake.
    incoming: Arc<Mutex<IncomingTopics<TopicLog>>>,
    import_permits: Arc<Semaphore>,
    verifier: Arc<tokio::sync::Mutex<verification::Verifier>>,
}

impl TopicMover for Transfers {
    fn start_sending(self: Arc<Self>, id: TopicId) {
        self.scheduled.lock().insert(id);
        self.has_scheduled.notify_one();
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
            scheduled: Mutex::default(),
            has_scheduled: Notify::new(),
            import_permits: Arc::new(Semaphore::new(receive::IMPORT_PERMITS)),
            verifier: Arc::default(),
        }
    }

    /// Returns the recorder of the end of this broker's log.
    pub fn log_end(&self) -> LogEndRecorder {
        LogEndRecorder {
            catalog: self.catalog.clone(),
            store: Arc::clone(&self.store),
            storage: Arc::clone(&self.storage),
            incarnation: self.incarnation,
        }
    }

    /// Returns the state of this broker's webhooks. A topic move lets their requests in flight
    /// finish.
    pub fn webhooks(&self) -> Arc<PushActivity> {
        Arc::clone(&self.webhooks)
    }

    /// Returns the handle with which a backup keeps topic moves from completing.
    pub fn pause(&self) -> Arc<SnapshotPause> {
        Arc::clone(&self.pause)
    }

    /// Runs the moves away from this broker until each completes or is cancelled. Never returns.
    pub async fn run(self: Arc<Self>, journal_file_bytes: u64) {
        let mut queue = MoveQueue::new(self.catalog.node(), self.incarnation, journal_file_bytes);
        let mut jobs = JoinSet::new();
        let began = Instant::now();
        let now = || Tick(u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX));
        let measure = |topic: &MovingTopic| frames::measure(&self.log_of(topic), Offset(0));
        loop {
            let scheduled = std::mem::take(&mut *self.scheduled.lock());
            scheduled.into_iter().for_each(|id| queue.schedule(id));
            for job in queue.next_jobs(now(), &self.catalog.view(), measure) {
                jobs.spawn(Arc::clone(&self).run_job(job));
            }
            tokio::task::yield_now().await;
            let due = queue.next_due(now()).map(|due| began + Duration::from_millis(due.0));
            tokio::select! {
                // Join errors can be ignored: a spawned move or segment adoption ends early only if
                // the runtime shuts down.
                Some(Ok(job)) = jobs.join_next() => queue.finish(job, now(), measure),
                () = self.has_scheduled.notified() => {}
                () = sleep_until(due.unwrap_or(began)), if due.is_some() => {}
            }
        }
    }

    async fn run_job(self: Arc<Self>, mut job: Job) -> Job {
        // Catch panics, because the queue of moves must get `job` back, or its topics could never
        // move again.
        match &mut job {
            Job::Adopt(adoption) => {
                let offered = AssertUnwindSafe(self.offer_segments(adoption)).catch_unwind().await;
                adoption.has_succeeded = offered.unwrap_or(false);
            }
            Job::Move(attempt) => {
                if AssertUnwindSafe(send::run(&self, attempt)).catch_unwind().await.is_err() {
                    attempt.fail(&Fault::internal("the move has panicked"));
                }
            }
        }
        job
    }

    fn log_of(&self, topic: &MovingTopic) -> TopicLog {
        self.store.topic(topic.id, topic.epoch)
    }

    /// Returns the first offset that must be copied. A topic that deletes finished messages needs
    /// nothing below its lowest cursor.
    pub(crate) fn first_needed(&self, log: &TopicLog) -> Offset {
        let view = self.catalog.view();
        let start = log.bounds().start;
        if start == log.end() {
            return start;
        }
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
}
