//! Shares a subscription's [`Survey`], the index of the delayed, expiring and cancellable tasks in
//! its backlog. Callers fill it from the log, and the topic's actor uses it to count the queue's
//! depth without reading or parsing messages.

use super::TopicHandle;
use super::feature_marks::FeatureMark;
use super::message::{Reply, TopicMessage};
use super::selection::excludes;
use super::tasks::TaskCall;
use danube_broker_access::shares::{Account, Permit};
use danube_broker_node::CatalogClient;
use danube_broker_telemetry::Clock;
use danube_catalog::{TOMBSTONES_MAX, Tombstones};
use danube_core::delivery::{DeliveryEngine, DepthCount, Progress, ProgressStep, Survey};
use danube_core::task::TaskId;
use danube_core::{AttributeFilter, Fault, Offset, SubscriptionName, Tick, TopicName, WallMs};
use danube_store::{ReadBatch, TopicLog};
use danube_wire::record::Record;
use danube_wire::record::header::POISON_POLICY;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Clone, Default)]
pub(crate) struct SharedSurvey(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    survey: Survey,
    /// The subscription's filter, with which `survey` was made.
    filter: Option<Arc<AttributeFilter>>,
    /// The memory reservation for the backlog index in `survey`.
    memory: Option<Permit>,
    /// This partition and the partitions of its tasks' ancestors, each with the cancellations that
    /// have been applied to the survey.
    sources: BTreeMap<TopicName, Tombstones>,
    /// The tasks of this partition that were cancelled by their id.
    cancelled_tasks: BTreeSet<Offset>,
    /// Caches the offset and storage time of the last message that was read to determine its age.
    stored_at: Option<(Offset, WallMs)>,
}

/// A request to count the depth of a subscription, with an index of its backlog below the offset
/// `end`.
pub(crate) struct DepthCall {
    survey: SharedSurvey,
    end: Offset,
    pub(super) reply: Reply<DepthCount>,
}

impl DepthCall {
    pub(super) fn answer(self, engine: &DeliveryEngine, now: Tick) {
        if self.reply.is_closed() {
            return;
        }
        // The send fails only if the caller was cancelled.
        let _ = self.reply.send(Ok(self.survey.count(engine, now, self.end)));
    }
}

impl SharedSurvey {
    /// Starts the backlog index over if the subscription's filter has changed. Returns whether it
    /// did.
    pub(crate) fn set_filter(&self, filter: Option<&Arc<AttributeFilter>>) -> bool {
        let state = &mut *self.0.lock();
        let has_changed = state.filter.as_ref() != filter;
        if has_changed {
            state.filter = filter.cloned();
            state.survey = Survey::default();
        }
        has_changed
    }

    /// Applies the catalog's new task cancellations to the backlog index of the partition `queue`.
    pub(crate) fn cancel(&self, catalog: &CatalogClient, queue: &TopicName) {
        let state = &mut *self.0.lock();
        // Read the catalog under the lock, so that no later caller applies an older view.
        let view = catalog.view();
        if !state.sources.contains_key(queue) {
            state.sources.insert(queue.clone(), Tombstones::default());
        }
        let mut names = Vec::new();
        for (source, applied) in &mut state.sources {
            let Some(topic) = view.topic(source) else {
                *applied = Tombstones::default();
                continue;
            };
            names.extend(topic.cancelled.since(applied).map(|tombstone| &*tombstone.root));
            *applied = topic.cancelled.clone();
        }
        names.retain(|name| view.cancellation(queue, [*name]).is_some());
        let ids = names.iter().filter_map(|name| name.parse::<TaskId>().ok());
        state.cancelled_tasks.extend(ids.filter(|id| id.topic == *queue).map(|id| id.offset));
        while state.cancelled_tasks.len() > TOMBSTONES_MAX {
            state.cancelled_tasks.pop_first();
        }
        state.survey.cancel(names);
    }

    /// Marks the individually cancelled tasks below offset `end` as finished in `progress`, as
    /// loading the subscription would.
    pub(crate) fn finish_cancelled(&self, progress: &mut Progress, end: Offset) {
        for first in self.0.lock().cancelled_tasks.range(progress.cursor().min(end)..end) {
            progress.apply(&ProgressStep::Finished { first: *first, end: first.next() });
        }
    }

    /// Runs `act` with the backlog index locked. `act` may lock the log, but the reverse lock order
    /// is forbidden, because the log's writer would then wait for a depth count.
    pub(crate) fn with<T>(&self, act: impl FnOnce(&mut Survey) -> T) -> T {
        act(&mut self.0.lock().survey)
    }

    /// Returns whether the survey may grow by `bytes`, and if so charges them to `account`. It
    /// leaves room there for deliveries.
    pub(crate) fn reserve(&self, account: &Account, bytes: u64) -> bool {
        let state = &mut *self.0.lock();
        let memory = state.memory.get_or_insert_with(|| account.empty_permit());
        let missing = (state.survey.bytes() + bytes).saturating_sub(memory.amount());
        !state.survey.is_full() && (missing == 0 || memory.grow_if_spare(missing, 0))
    }

    /// Gives back the reserved memory that the survey does not use.
    pub(crate) fn release_unused(&self) {
        let state = &mut *self.0.lock();
        if let Some(memory) = &mut state.memory {
            memory.shrink_to(state.survey.bytes());
        }
    }

    /// Adds `batch` to the backlog index. The batch was read at offset `from`, which
    /// [`Survey::next_unread`] has returned.
    pub(crate) fn add(
        &self,
        catalog: &CatalogClient,
        queue: &TopicName,
        subscription: Option<&SubscriptionName>,
        log: &TopicLog,
        from: Offset,
        batch: ReadBatch,
    ) {
        let now = Clock::wall();
        let state = &mut *self.0.lock();
        if !state.survey.has_reached(from) {
            return;
        }
        let view = catalog.view();
        for (offset, bytes) in batch.records {
            let Ok(record) = Record::parse(bytes) else { continue };
            if subscription.is_some_and(|name| excludes(&record, name, state.filter.as_deref())) {
                state.survey.exclude(offset);
                continue;
            }
            // The task options of a dead letter no longer apply.
            let task = record.task().filter(|_| record.attribute(POISON_POLICY).is_none());
            let Some(mut task) = task else { continue };
            let stored_at = log.stored_at(offset, record.publish_time()).min(now);
            task.is_cancelled = view.cancellation(queue, task.lineage()).is_some();
            let ids = task.lineage().filter(|name| name.contains('@'));
            for id in ids.filter_map(|name| name.parse::<TaskId>().ok()) {
                // Watch only ancestors in this namespace, because cancelling a task does not affect
                // its descendants in other namespaces.
                if id.topic.namespace() == queue.namespace()
                    && let Some(source) = view.topic(&id.topic)
                {
                    state.sources.entry(id.topic).or_insert_with(|| source.cancelled.clone());
                }
            }
            state.survey.add(offset, &task, stored_at);
        }
        state.survey.advance(batch.next);
    }

    pub(crate) fn count(&self, engine: &DeliveryEngine, now: Tick, end: Offset) -> DepthCount {
        engine.depth(now, &mut self.0.lock().survey, end)
    }

    /// Returns when the message at `offset` was stored, if that is known without reading the
    /// message.
    pub(crate) fn known_stored_at(&self, log: &TopicLog, offset: Offset) -> Option<WallMs> {
        let between = log.stored_between(offset);
        if between.start() == between.end() {
            return Some(*between.end());
        }
        self.0.lock().stored_at.filter(|(read, _)| *read == offset).map(|(_, time)| time)
    }

    /// Returns and caches the storage time of the message at `offset`. `batch` is the result of
    /// reading the log at that offset.
    pub(crate) fn learn_stored_at(
        &self,
        log: &TopicLog,
        offset: Offset,
        batch: ReadBatch,
    ) -> WallMs {
        let record = batch.records.into_iter().find_map(|(_, bytes)| Record::parse(bytes).ok());
        let time = log.stored_at(offset, record.map_or(WallMs(0), |first| first.publish_time()));
        self.0.lock().stored_at = Some((offset, time));
        time
    }
}

impl TopicHandle {
    /// Returns whether the topic has the feature flag `mark`. Unlike [`FeatureMark::is_in`], it is
    /// true even before the flag is journaled.
    pub(crate) fn has_mark(&self, mark: FeatureMark) -> bool {
        self.0.signals.has(mark)
    }

    pub(crate) async fn count_depth(
        &self,
        subscription: SubscriptionName,
        survey: SharedSurvey,
        end: Offset,
    ) -> Result<DepthCount, Fault> {
        self.call(|reply| {
            let call = DepthCall { survey, end, reply };
            TopicMessage::Tasks(Box::new(TaskCall::Count { subscription, call }))
        })
        .await
    }
}
