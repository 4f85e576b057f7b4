//! Measures the [`Depth`] of this broker's partitions, for every interface that shows it.
//!
//! A partition without a backlog is measured from its subscription progress, without loading or
//! waking it. If a queue has no subscription yet, a temporary delivery engine counts its tasks, in
//! the states that its first subscription will see.

use super::Topics;
use crate::scan;
use crate::topic::{FeatureMark, SharedSurvey, TopicHandle};
use crate::wall_time;
use danube_broker_access::shares::{Holder, Resource};
use danube_broker_telemetry::Clock;
use danube_catalog::{Catalog, Topic, TopicRole};
use danube_core::delivery::{
    DeliveryEngine, Depth, DepthCount, EngineConfig, Progress, ProgressStep,
};
use danube_core::{
    AttributeFilter, Delivery, Epoch, FailurePolicy, Fault, NamespaceName, Offset, SubscriptionId,
    SubscriptionName, SubscriptionType, Tick, TopicId, TopicName, WallMs,
};
use danube_store::{ReadBatch, ReadError, ReadLimit, TopicLog};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// The number of partitions that one call measures concurrently.
const CONCURRENT_PARTITIONS: usize = 8;
/// How long one call reads logs. The next call continues where it has stopped.
const READ_TIME: Duration = Duration::from_secs(1);
/// How long a depth query may continue after [`READ_TIME`], before it estimates what it has not
/// counted. Together they are less than the timeout of a broker that has requested the depth.
const COUNT_TIME: Duration = Duration::from_secs(1);
/// A depth count over more tasks than this is cached briefly, because counting blocks the topic's
/// actor.
const COSTLY_TASKS: usize = 20_000;
const COSTLY_REUSE: Duration = Duration::from_secs(1);
/// How long a count is reused for a caller that only adds it to a total.
const BACKGROUND_REUSE: Duration = Duration::from_secs(10);
const SURVEY_READ: ReadLimit = ReadLimit { records_max: 1_024, bytes_max: 256 << 10 };
/// The limit of the single read that a subscription gets after [`READ_TIME`], so that the
/// subscriptions which are counted last do not starve.
const LATE_READ: ReadLimit = ReadLimit { records_max: 64, bytes_max: 16 << 10 };
/// How long after [`READ_TIME`] a depth query may still make small reads: those of `LATE_READ`
/// size, and those that find a message's age.
const LATE_READ_TIME: Duration = Duration::from_millis(700);
const SINGLE_RECORD: ReadLimit = ReadLimit { records_max: 1, bytes_max: 1 };
/// How long the index of a backlog (`Survey`) is kept after its last use, in milliseconds.
const SURVEY_KEPT_MS: u64 = 600_000;

/// The depth of one subscription in one partition.
#[derive(Debug, Clone)]
pub struct SubscriptionDepth {
    /// `None` for the tasks that wait for a subscription which does not exist yet.
    pub subscription: Option<SubscriptionName>,
    pub depth: Depth,
}

/// The depth of each subscription of a partition, or why it is unknown.
pub type PartitionDepth = Result<Vec<SubscriptionDepth>, Fault>;

/// The backlog indexes (`Survey`) of the subscriptions that have had a backlog at a recent count.
#[derive(Default)]
pub(super) struct Surveys(Mutex<HashMap<(TopicId, Option<SubscriptionId>), KeptSurvey>>);

#[derive(Clone, Default)]
struct KeptSurvey {
    survey: SharedSurvey,
    /// The last count. It is locked during a count, so that concurrent callers share the result of
    /// a costly one.
    last: Arc<tokio::sync::Mutex<Option<LastCount>>>,
    used_at: Tick,
    /// The ownership epoch for which the backlog index is valid. Another owner may have moved the
    /// cursor back.
    epoch: Option<Epoch>,
}

#[derive(Clone, Copy)]
struct LastCount {
    at: Instant,
    /// The start offset ([`Reader::start`]) that the count assumed. It can differ between queries
    /// for subscriptions that do not exist yet.
    start: Offset,
    depth: Depth,
}

impl Surveys {
    fn get(&self, topic: &Topic, subscription: Option<SubscriptionId>, now: Tick) -> KeptSurvey {
        let mut surveys = self.0.lock();
        let kept = surveys.entry((topic.id, subscription)).or_default();
        if kept.epoch != Some(topic.epoch) {
            *kept = KeptSurvey { epoch: Some(topic.epoch), ..KeptSurvey::default() };
        }
        kept.used_at = now;
        kept.clone()
    }

    pub(super) fn drop_unused(&self, now: Tick) {
        self.0.lock().retain(|_, kept| now < kept.used_at.after_ms(SURVEY_KEPT_MS));
    }
}

/// A subscription whose depth is counted.
#[derive(Clone, Copy)]
struct Reader<'a> {
    /// `None` if the subscription does not exist yet.
    existing: Option<(&'a SubscriptionName, SubscriptionId)>,
    start: Offset,
}

impl Reader<'_> {
    /// Passes the journaled progress to `read`, which must not use the log.
    fn read_progress<T>(&self, log: &TopicLog, read: impl FnOnce(&Progress) -> T) -> T {
        if let Some((_, id)) = self.existing {
            return log.read_subscription(id, self.start, read);
        }
        let mut progress = Progress::at(self.start);
        for gap in log.gaps() {
            progress.apply(&ProgressStep::Finished { first: gap.start, end: gap.end });
        }
        read(&progress)
    }
}

/// Returns whether the partition is a task queue that keeps its tasks for a first worker.
fn awaits_first_worker(view: &Catalog, name: &TopicName, topic: &Topic) -> bool {
    !topic.is_subscribed() && topic.has_task_intent() && view.topic_role(name) == TopicRole::Queue
}

impl Topics {
    /// Discards the topic's cached backlog indexes, because a seek may have returned finished tasks
    /// to the backlog.
    pub fn forget_surveys(&self, topic: &Topic) {
        let mut surveys = self.surveys.0.lock();
        for subscription in topic.subscriptions.values() {
            surveys.remove(&(topic.id, Some(subscription.id)));
        }
    }

    /// Returns the depth of each of `partitions`, in their order. Those of other brokers fail.
    ///
    /// `only` selects one subscription. If that does not exist, its depth is what it would get if
    /// it were created now. Without `only`, all subscriptions are counted except those of an
    /// exporter.
    pub fn depths<'a>(
        &'a self,
        view: &'a Catalog,
        partitions: &'a [&'a TopicName],
        only: Option<&'a SubscriptionName>,
    ) -> BoxFuture<'a, Vec<PartitionDepth>> {
        self.recent_depths(view, partitions, only, partitions.len())
    }

    /// Like [`depths`](Self::depths), but only the first `current` partitions need a fresh count.
    /// The others may reuse one that is a few seconds old.
    pub fn recent_depths<'a>(
        &'a self,
        view: &'a Catalog,
        partitions: &'a [&'a TopicName],
        only: Option<&'a SubscriptionName>,
        current: usize,
    ) -> BoxFuture<'a, Vec<PartitionDepth>> {
        Box::pin(async move {
            let query = &Query { topics: self, view, only, deadline: Instant::now() + READ_TIME };
            let mut depths: Vec<PartitionDepth> = vec![Ok(Vec::new()); partitions.len()];
            let mut calls = FuturesUnordered::new();
            let mut unstarted = 0..partitions.len();
            loop {
                while calls.len() < CONCURRENT_PARTITIONS
                    && let Some(index) = unstarted.next()
                {
                    let reuse = if index < current { Duration::ZERO } else { BACKGROUND_REUSE };
                    calls.push(
                        async move { (index, query.partition(partitions[index], reuse).await) },
                    );
                }
                let Some((index, depth)) = calls.next().await else { return depths };
                depths[index] = depth;
                tokio::task::consume_budget().await;
            }
        })
    }
}

/// One call of [`Topics::depths`].
struct Query<'a> {
    topics: &'a Topics,
    view: &'a Catalog,
    only: Option<&'a SubscriptionName>,
    /// When the query's time for reading logs, [`READ_TIME`], runs out.
    deadline: Instant,
}

impl Query<'_> {
    async fn partition(&self, name: &TopicName, reuse: Duration) -> PartitionDepth {
        let Query { topics, view, only, .. } = *self;
        let deleted = || Fault::not_found(format!("topic `{name}` was deleted"));
        let topic = view.topic(name).ok_or_else(deleted)?;
        if topic.delivery == Delivery::NonReliable && topic.owner == topics.deps.catalog.node() {
            return Ok(Vec::new());
        }
        let log = topics.log_of(name, topic)?;
        if let Some(damage) = log.damage() {
            // Report no depth for a damaged log: its subscription progress may be incomplete, and
            // none of its messages can be delivered.
            return Err(ReadError::Damaged(damage).into());
        }
        let end = log.end();
        let mut depths = Vec::new();
        for reader in readers(view, name, topic, &log, only) {
            let subscription = reader.existing.map(|(name, _)| name);
            let mut depth = Depth::default();
            if reader.read_progress(&log, |progress| progress.backlog(end)) > 0 {
                let id = reader.existing.map(|(_, id)| id);
                let KeptSurvey { survey, last, .. } =
                    topics.surveys.get(topic, id, topics.deps.clock.now());
                let measurement =
                    Measurement { query: self, name, topic, log: &log, reader, survey, end };
                let counting = Box::pin(measurement.reuse_or_run(&last, reuse));
                let counted = timeout_at(self.deadline + COUNT_TIME, counting).await;
                depth = counted.unwrap_or_else(|_| Ok(measurement.estimate()))?;
            }
            // Tasks are not unattended if a live worker pulls from this topic among others. It may
            // just be busy with another topic.
            if let Some(subscription) = subscription.filter(|_| depth.unattended > 0)
                && topics
                    .deps
                    .access
                    .workers()
                    .coverage()
                    .counts(view, name)
                    .contains_key(subscription)
            {
                depth.unattended = 0;
            }
            let is_paused = view.pause(name).is_some_and(|pause| {
                pause.since.is_some() || subscription.or(only).is_some_and(|of| pause.covers(of))
            });
            if is_paused {
                depth = depth.while_paused();
            }
            depths.push(SubscriptionDepth { subscription: subscription.cloned(), depth });
        }
        Ok(depths)
    }

    fn has_cancellations_in(&self, namespace: &NamespaceName) -> bool {
        self.view.footprint_of(namespace).cancellation_bytes > 0
    }
}

fn readers<'a>(
    view: &Catalog,
    name: &TopicName,
    topic: &'a Topic,
    log: &TopicLog,
    only: Option<&SubscriptionName>,
) -> Vec<Reader<'a>> {
    let mut readers = Vec::new();
    for (subscription, record) in &topic.subscriptions {
        if only.map_or_else(|| !topic.is_for_export(subscription), |only| only == subscription) {
            readers.push(Reader { existing: Some((subscription, record.id)), start: record.start });
        }
    }
    if readers.is_empty() && (only.is_some() || awaits_first_worker(view, name, topic)) {
        let bounds = log.bounds();
        let start = match only.and_then(|only| view.start_on_added_partition(name, only)) {
            Some(start) => start.max(bounds.start),
            None => super::start_offset::default_start(view, name, topic, log),
        };
        readers.push(Reader { existing: None, start });
    }
    readers
}

/// A depth measurement in progress, for one subscription that has a backlog.
struct Measurement<'a> {
    query: &'a Query<'a>,
    name: &'a TopicName,
    topic: &'a Topic,
    log: &'a TopicLog,
    reader: Reader<'a>,
    survey: SharedSurvey,
    /// The end of the log when the count began.
    end: Offset,
}

impl Measurement<'_> {
    /// Returns the `last` count if it is younger than `reuse`, or if it is recent and counting is
    /// costly. Otherwise counts again.
    async fn reuse_or_run(
        &self,
        last: &tokio::sync::Mutex<Option<LastCount>>,
        mut reuse: Duration,
    ) -> Result<Depth, Fault> {
        let is_costly = self.survey.with(|survey| {
            self.reader
                .read_progress(self.log, |progress| survey.visits_more_than(progress, COSTLY_TASKS))
        });
        if is_costly {
            reuse = reuse.max(COSTLY_REUSE);
        }
        let mut last = last.lock().await;
        if self.survey.set_filter(self.filter()) {
            *last = None;
        }
        let start = self.reader.start;
        if let Some(count) = last.filter(|count| count.start == start && count.at.elapsed() < reuse)
        {
            return Ok(count.depth);
        }
        if Instant::now() >= self.query.deadline + COUNT_TIME {
            return Ok(self.estimate());
        }
        let depth = self.run().await?;
        *last = Some(LastCount { at: Instant::now(), start, depth });
        Ok(depth)
    }

    fn filter(&self) -> Option<&Arc<AttributeFilter>> {
        let (subscription, _) = self.reader.existing?;
        self.topic.subscriptions.get(subscription)?.filter.as_ref()
    }

    /// Estimates the depth from the subscription's journaled progress, when an exact count has
    /// timed out.
    fn estimate(&self) -> Depth {
        let progress = self.reader.read_progress(self.log, Progress::clone);
        Depth::estimate(&progress, self.end, Clock::wall())
    }

    async fn run(&self) -> Result<Depth, Fault> {
        self.survey.cancel(&self.query.topics.deps.catalog, self.name);
        let is_surveyed = !self.needs_survey() || self.extend_survey().await;
        let counted = self.count().await;
        self.survey.release_unused();
        let DepthCount { mut depth, first_ready } = counted?;
        depth.is_estimate = !is_surveyed;
        if let Some(offset) = first_ready {
            let stored_at = self.stored_at(offset).await;
            depth.is_estimate |= stored_at.is_none();
            let stored_at = stored_at.unwrap_or_else(|| *self.log.stored_between(offset).end());
            let age_ms = Clock::wall().0.saturating_sub(stored_at.0);
            depth.oldest_ready_ms = depth.oldest_ready_ms.max(age_ms);
        }
        Ok(depth)
    }

    /// Returns whether counting must read the backlog's messages, whose attributes may keep them
    /// from being ready. A branched topic always must: it does not inherit the flags that show
    /// which attributes its messages use.
    fn needs_survey(&self) -> bool {
        let mark = FeatureMark::Reorders;
        self.filter().is_some()
            || !self.topic.cancelled.is_empty()
            || self.topic.branch_of.is_some()
            || self
                .query
                .topics
                .if_loaded(self.topic.id)
                .is_some_and(|handle| handle.has_mark(mark))
            || mark.is_in(self.log)
            || (self.topic.has_task_intent()
                && self.query.has_cancellations_in(&self.name.namespace()))
    }

    /// Adds the missing unfinished messages to the backlog's index. Returns whether the index is
    /// complete.
    async fn extend_survey(&self) -> bool {
        let pool = self.query.topics.deps.access.shares().pool(Resource::DeliveryBytes);
        let account = pool.account(&Holder::Namespace(self.name.namespace()));
        let mut has_read = false;
        loop {
            let unread = self.survey.with(|survey| {
                self.reader
                    .read_progress(self.log, |progress| survey.next_unread(progress, self.end))
            });
            let Some(from) = unread else { return true };
            let is_late = Instant::now() >= self.query.deadline;
            let limit = if is_late { LATE_READ } else { SURVEY_READ };
            if (is_late && has_read) || !self.survey.reserve(&account, limit.bytes_max as u64) {
                return false;
            }
            let batch = self.read(from, limit).await;
            let Some(batch) = batch.filter(|batch| batch.next > from) else { return false };
            let catalog = &self.query.topics.deps.catalog;
            let subscription = self.reader.existing.map(|(name, _)| name);
            self.survey.add(catalog, self.name, subscription, self.log, from, batch);
            has_read = true;
            // Yield to other tasks, because a log read that hits the cache never does.
            tokio::task::yield_now().await;
        }
    }

    /// Reads a batch. Returns `None` if the time is up, or on a read error, which the delivery path
    /// reports.
    async fn read(&self, from: Offset, limit: ReadLimit) -> Option<ReadBatch> {
        let end = self.query.deadline + LATE_READ_TIME;
        if Instant::now() >= end {
            return None;
        }
        timeout_at(end, scan::read(self.log, from, limit)).await.ok()?.ok()
    }

    async fn stored_at(&self, offset: Offset) -> Option<WallMs> {
        if let Some(time) = self.survey.known_stored_at(self.log, offset) {
            return Some(time);
        }
        let batch = self.read(offset, SINGLE_RECORD).await?;
        Some(self.survey.learn_stored_at(self.log, offset, batch))
    }

    async fn count(&self) -> Result<DepthCount, Fault> {
        if let Some((subscription, _)) = self.reader.existing
            && let Some(handle) = self.actor(subscription).await?
        {
            return handle.count_depth(subscription.clone(), self.survey.clone(), self.end).await;
        }
        let mut progress = self.reader.read_progress(self.log, Progress::clone);
        self.survey.finish_cancelled(&mut progress, self.end);
        let config = EngineConfig::new(SubscriptionType::Shared, FailurePolicy::default(), 1);
        let mut engine = DeliveryEngine::new(config, progress, self.end);
        let now = self.query.topics.deps.clock.now();
        engine.set_time(now, &wall_time::time());
        Ok(self.survey.count(&engine, now, self.end))
    }

    /// Returns the topic's actor if it is loaded, and loads it if the subscription has timers.
    async fn actor(&self, subscription: &SubscriptionName) -> Result<Option<TopicHandle>, Fault> {
        if let Some(handle) = self.query.topics.if_loaded(self.topic.id) {
            return Ok(Some(handle));
        }
        let has_started_tasks = self.reader.read_progress(self.log, |progress| {
            let tasks = progress.tasks();
            !tasks.leases.is_empty()
                || !tasks.saved.is_empty()
                || progress.failures().next().is_some()
        });
        let settings =
            self.query.topics.deps.catalog.settings(self.query.view, self.name, self.topic);
        if has_started_tasks || settings.queue.expire_after_ms.contains_key(subscription.as_str()) {
            return self.query.topics.get(self.name).await.map(Some);
        }
        Ok(None)
    }
}
