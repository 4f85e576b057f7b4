//! Runs a sender task for each topic that the edge forwards to the cluster, enforces the size limit
//! on the backlog of unforwarded messages, and saves the forwarding progress.
//!
//! Sending, limiting the backlog and saving progress run in separate loops, so that sending
//! continues while the local log cannot be written.

use crate::activity::{ActivityMap, ChangedTopics};
use crate::admission::Admission;
use crate::backend::Backend;
use crate::backlog::plan_drop;
use crate::backoff::Backoff;
use crate::last_error::LastError;
use crate::link::Link;
use crate::options::{EdgeOptions, WhenFull};
use crate::random::random;
use crate::schemas::SchemaCache;
use crate::sender::Sender;
use crate::source::Source;
use danube_broker_node::TopicChanges;
use danube_broker_telemetry::Clock;
use danube_broker_telemetry::metrics::EdgeGauges;
use danube_core::{Delivery, Fault, FaultKind, Offset, TopicId, TopicName};
use futures::future::BoxFuture;
use futures::future::join_all;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

/// Interval at which the backlog is measured and the progress of the active topics is saved.
const TICK: Duration = Duration::from_millis(100);
/// Number of progress-saving ticks between cursor updates of each topic's `edge` subscription,
/// which protects unforwarded messages from retention. An update may cost an fsync.
const TICKS_PER_SEEK: u64 = 5;

/// The status of forwarding. The message counters start at zero when the broker starts.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EdgeStatus {
    /// Whether a stream to the cluster is open.
    pub connected: bool,
    /// The number of messages that the cluster has not acknowledged.
    pub backlog: u64,
    pub backlog_bytes: u64,
    /// The age of the oldest message in the backlog, or 0 if the backlog is empty.
    pub oldest_ms: u64,
    /// The current error of the connection to the cluster, of a forwarded topic or of the schema
    /// cache. `None` once all have recovered.
    pub last_error: Option<String>,
    pub forwarded: u64,
    pub dropped: u64,
    pub dead_lettered: u64,
}

/// Forwards the reliable topics of an edge broker's namespace to the cluster.
pub struct Forwarder {
    options: EdgeOptions,
    backend: Arc<Backend>,
    admission: Arc<Admission>,
    link: Arc<Link>,
    schemas: Arc<SchemaCache>,
    sources: Mutex<ActivityMap<Arc<Source>>>,
    changed: Arc<ChangedTopics>,
    progress_error: LastError,
}

impl Forwarder {
    /// Creates the forwarder and starts a new producer epoch in each topic, so that new messages
    /// are sent under a new producer name. Await this call before the broker accepts any message,
    /// and then spawn [`run`](Self::run). The call needs neither the cluster nor free disk space.
    ///
    /// # Errors
    /// Fails if [`EdgeOptions::check`] rejects the options.
    pub fn start(
        options: EdgeOptions,
        backend: Backend,
    ) -> BoxFuture<'static, Result<Arc<Forwarder>, Fault>> {
        Box::pin(async move {
            options.check()?;
            let changed = Arc::default();
            let admission = Arc::new(Admission::new(&options, Arc::clone(&changed)));
            backend.topics.set_publish_limit(admission.clone());
            let forwarder = Arc::new(Forwarder {
                admission,
                link: Arc::new(Link::new(&options)),
                schemas: Arc::new(SchemaCache::load(&options, &backend.data_dir)),
                sources: Mutex::new(ActivityMap::new()),
                changed,
                progress_error: LastError::default(),
                backend: Arc::new(backend),
                options,
            });
            let view = forwarder.backend.catalog.view();
            let ids: Vec<_> =
                view.topics_in(&forwarder.options.name).map(|(_, topic)| topic.id).collect();
            for id in ids {
                forwarder.update_source(id).await;
            }
            forwarder.measure();
            forwarder.record_progress(false).await;
            Ok(forwarder)
        })
    }

    /// Forwards messages until the future is dropped.
    pub fn run(self: Arc<Forwarder>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let measuring = async {
                loop {
                    let _ = timeout(TICK, self.admission.half_full.notified()).await;
                    self.measure();
                }
            };
            let recording = async {
                let mut backoff = Backoff::default();
                for tick in (0..TICKS_PER_SEEK).cycle() {
                    let mut seeks = tick == 0;
                    while !self.record_progress(seeks).await {
                        // One failing topic must not hold back the subscriptions of the others.
                        seeks = true;
                        sleep(backoff.pause(random())).await;
                    }
                    backoff.reset();
                    sleep(TICK).await;
                }
            };
            tokio::select! {
                () = self.link.run() => {}
                () = self.schemas.run(&self.link) => {}
                () = self.run_senders() => {}
                () = measuring => {}
                () = recording => {}
            }
        })
    }

    /// Checks that `topic` has capacity for more messages, without reserving any. A publish to a
    /// forwarded topic repeats the check, and adds its bytes to the backlog.
    ///
    /// # Errors
    /// `Exhausted` if the backlog is full; `Retry` if the log has not been writable since the
    /// start.
    pub fn check_capacity(&self, topic: &TopicName) -> Result<(), Fault> {
        if self.admission.forwards(topic) { self.admission.check() } else { self.check_size(topic) }
    }

    /// Fails if a topic that is not forwarded, such as a dead-letter topic, has reached
    /// `max_bytes`. Such topics are not part of the backlog, so the limit applies to each
    /// separately.
    fn check_size(&self, name: &TopicName) -> Result<(), Fault> {
        let mut bytes = 0;
        if let Some(topic) = self.backend.catalog.view().topic(name) {
            let log = self.backend.topics.log_of(name, topic)?;
            log.for_each_span(log.bounds().start, |span| bytes += span.bytes);
        }
        if bytes < self.options.max_bytes {
            return Ok(());
        }
        let why = format!("topic `{name}` has reached edge.max_bytes; purge it");
        Err(Fault::exhausted(why).because(danube_core::Reason::LimitReached))
    }

    /// Validates a payload against the latest cached version of `subject`, if there is one.
    ///
    /// # Errors
    /// `Invalid` if the payload does not match the schema. The message says why.
    pub fn check_payload(&self, subject: &str, payload: &[u8]) -> Result<(), Fault> {
        self.schemas.check(subject, payload)
    }

    /// Returns the status of forwarding. The reported backlog is measured now, so it accounts for
    /// every publish that the edge has acknowledged so far.
    pub fn status(&self) -> EdgeStatus {
        let sources: Vec<_> = self.sources.lock().all().values().cloned().collect();
        self.status_of(&sources)
    }

    fn status_of(&self, sources: &[Arc<Source>]) -> EdgeStatus {
        let mut status = EdgeStatus::default();
        for backlog in sources.iter().map(|source| source.backlog()) {
            status.backlog += backlog.messages;
            status.backlog_bytes += backlog.bytes;
            let age = backlog.since.map_or(0, |since| Clock::wall().0.saturating_sub(since.0));
            status.oldest_ms = status.oldest_ms.max(age);
        }
        let errors =
            [&self.link.error].into_iter().chain(sources.iter().map(|source| &source.error));
        let mut errors = errors.chain([&self.progress_error, &self.schemas.error]);
        let counts = self.backend.metrics.edge().stats();
        EdgeStatus {
            connected: self.link.is_connected(),
            last_error: errors.find_map(LastError::get),
            forwarded: counts.forwarded,
            dropped: counts.dropped,
            dead_lettered: counts.dead_lettered,
            ..status
        }
    }

    /// Returns the topics that may have a backlog, an error or progress to save.
    fn active_sources(&self) -> Vec<Arc<Source>> {
        let changed = self.changed.take();
        let view = self.backend.catalog.view();
        let mut sources = self.sources.lock();
        for topic in changed.iter().filter_map(|name| view.topic(name)) {
            sources.activate(topic.id);
        }
        sources.active().cloned().collect()
    }

    /// Starts tracking a new forwarded topic, or stops tracking a deleted one. Returns false if the
    /// topic is not ready yet, and the call must be repeated.
    async fn update_source(&self, id: TopicId) -> bool {
        let view = self.backend.catalog.view();
        let Some((name, topic)) = view.topic_by_id(id) else {
            if let Some(source) = self.sources.lock().remove(id) {
                source.drop_below(source.log.end(), "their topic was deleted");
            }
            return true;
        };
        let is_known = self.sources.lock().activate(id);
        if is_known || topic.delivery != Delivery::Reliable || !self.admission.forwards(name) {
            return true;
        }
        // A topic that was branched (copied) from another must receive the original's messages
        // before anything else is written to its log.
        if self.backend.topics.branch(id).await.is_err() {
            return false;
        }
        let source = Source::new(&self.backend, Arc::clone(&self.changed), name, topic);
        self.sources.lock().insert(id, Arc::new(source));
        true
    }

    async fn run_senders(&self) {
        let mut changes = TopicChanges::new(self.backend.catalog.clone());
        let mut senders = BTreeMap::new();
        // Begin with the tracked topics. The first catalog notification lists all existing topics,
        // but not those that were deleted since the forwarder started.
        let mut pending: BTreeSet<TopicId> = self.sources.lock().all().keys().copied().collect();
        loop {
            tokio::select! {
                biased;
                change = changes.next_change() => match change {
                    Some(affected) => pending.extend(affected.ids),
                    None => return,
                },
                () = sleep(TICK), if !pending.is_empty() => {}
            }
            for id in std::mem::take(&mut pending) {
                if !self.update_source(id).await {
                    pending.insert(id);
                }
                let source = self.sources.lock().all().get(&id).cloned();
                if let Some(source) = source {
                    senders.entry(id).or_insert_with(|| self.spawn_sender(source));
                } else {
                    senders.remove(&id);
                }
            }
        }
    }

    fn spawn_sender(&self, source: Arc<Source>) -> AbortOnDropHandle<()> {
        let subjects = &self.options.subjects;
        let subject = subjects.get(&source.name).or(subjects.get(&source.name.base())).cloned();
        let sender = Sender::new(source, self.link.clone(), self.schemas.clone(), subject);
        AbortOnDropHandle::new(tokio::spawn(sender.run()))
    }

    /// Measures the backlog of unforwarded messages, and updates admission control and the metrics.
    /// Under the `drop_oldest` policy, drops the oldest messages if the backlog is over its limit.
    fn measure(&self) {
        let sources = self.active_sources();
        for source in sources.iter().filter(|source| source.log.damage().is_none()) {
            source.drop_below(source.log.bounds().start, "the edge's log no longer has them");
        }
        let EdgeStatus { connected, backlog, backlog_bytes, oldest_ms, last_error, .. } =
            self.status_of(&sources);
        self.admission.set_backlog(backlog_bytes);
        let connected = connected.into();
        let failing = last_error.is_some().into();
        let gauges = EdgeGauges { connected, failing, backlog, backlog_bytes, oldest_ms };
        self.backend.metrics.edge().set(gauges);
        if self.options.when_full == WhenFull::DropOldest && backlog_bytes > self.options.max_bytes
        {
            let mut spans = Vec::new();
            for (index, source) in sources.iter().enumerate() {
                source.log.for_each_span(source.cursor(), |span| spans.push((index, span)));
            }
            for (index, to) in plan_drop(spans, self.options.max_bytes) {
                sources[index].drop_below(Offset(to), "the backlog exceeds edge.max_bytes");
            }
        }
    }

    /// Saves each topic's forwarding progress and, if `seeks` is set, advances the subscription
    /// that protects its backlog from retention. Returns whether that succeeded for every topic.
    async fn record_progress(&self, seeks: bool) -> bool {
        let mut sources = self.active_sources();
        // Skip topics with a damaged log: they accept no writes, and their sender tasks report the
        // error.
        sources.retain(|source| source.log.damage().is_none());
        let saves: Vec<_> = sources.iter().map(|source| source.save()).collect();
        let mut results = join_all(saves).await;
        if results.iter().all(Result::is_ok) {
            self.admission.open();
        }
        if seeks {
            let moves: Vec<_> = sources
                .iter()
                .map(|source| source.update_subscription(self.link.is_connected()))
                .collect();
            let mut idle = BTreeSet::new();
            for (index, has_arrived) in join_all(moves).await.into_iter().enumerate() {
                let source = &sources[index];
                let is_saved = results[index].is_ok();
                if is_saved && matches!(has_arrived, Ok(true)) && source.is_idle() {
                    idle.insert(source.log.id());
                }
                results.push(has_arrived.map(drop));
                results.push(source.update_oldest().await);
            }
            self.sources.lock().end_round(&idle);
        }
        let mut faults = results.into_iter().filter_map(Result::err);
        let fault = faults.find(|fault| fault.kind != FaultKind::NotFound);
        match &fault {
            Some(fault) => self.progress_error.set(format!("cannot record progress: {fault}")),
            None => self.progress_error.clear(),
        }
        fault.is_none()
    }
}
