//! The state of one local topic that is forwarded to the cluster: its log, its forwarding progress
//! (producer epochs), and the subscription that keeps retention from deleting unforwarded messages.

use crate::activity::ChangedTopics;
use crate::backend::Backend;
use crate::backlog::Backlog;
use crate::epochs::{ProducerEpoch, ProducerEpochs};
use crate::grace::Grace;
use crate::last_error::LastError;
use crate::random::random;
use danube_broker_topics::scan;
use danube_catalog::Topic;
use danube_catalog::change::CreateSubscription;
use danube_core::{
    Fault, Offset, SubscriptionId, SubscriptionName, SubscriptionType, TopicName, WalSyncMode,
    WallMs,
};
use danube_store::{ReadLimit, TopicLog};
use danube_wire::record::Record;
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// The name of the local subscription whose cursor follows the cluster's acks.
pub(crate) const SUBSCRIPTION: &str = "edge";
/// The delay before an fsync for a topic that does not sync its own writes, so that one fsync
/// covers many messages.
const SYNC_DELAY: Duration = Duration::from_millis(10);
const ONE_RECORD: ReadLimit = ReadLimit { records_max: 1, bytes_max: 1 };

pub(crate) struct Source {
    pub(crate) backend: Arc<Backend>,
    pub(crate) name: TopicName,
    pub(crate) log: TopicLog,
    /// The topic's producer epochs: the ranges of its log that are each forwarded under one
    /// producer name. Only the topic's sender task adds and removes epochs.
    pub(crate) epochs: Mutex<ProducerEpochs>,
    pub(crate) error: LastError,
    changed: Arc<ChangedTopics>,
    /// Serializes saves of the forwarding progress. Held from computing the changes to the producer
    /// epochs until those changes are written.
    saving: tokio::sync::Mutex<()>,
    grace: Mutex<Grace>,
    /// The last measurement of the backlog, with the range of offsets that it was computed for.
    measured: Mutex<(Range<u64>, Backlog)>,
    /// The offset and publish time of the oldest unforwarded message, as last read from disk.
    oldest: Mutex<Option<(Offset, WallMs)>>,
}

impl Source {
    /// Loads the topic's forwarding progress from its log, and begins a new producer epoch (a new
    /// producer name for later messages) in memory.
    pub(crate) fn new(
        backend: &Arc<Backend>,
        changed: Arc<ChangedTopics>,
        name: &TopicName,
        topic: &Topic,
    ) -> Source {
        backend.topics.begin_log(topic);
        let log = backend.store.topic(topic.id, topic.epoch);
        let bounds = log.bounds();
        let id = random();
        let epochs = log.read_entries(SubscriptionId::EDGE_EPOCHS, |stored| {
            ProducerEpochs::load(stored, bounds.start.0..bounds.next.0, id)
        });
        Source {
            backend: Arc::clone(backend),
            name: name.clone(),
            log,
            epochs: Mutex::new(epochs),
            error: LastError::default(),
            changed,
            saving: tokio::sync::Mutex::default(),
            grace: Mutex::default(),
            measured: Mutex::default(),
            oldest: Mutex::default(),
        }
    }

    /// Makes the forwarder measure this topic's backlog and save its forwarding progress, even if
    /// the topic was idle.
    pub(crate) fn report_change(&self) {
        self.changed.report(&self.name);
    }

    /// Returns whether every message has been forwarded, and the sender has no error.
    pub(crate) fn is_idle(&self) -> bool {
        self.backlog().messages == 0 && self.error.get().is_none()
    }

    pub(crate) fn cursor(&self) -> Offset {
        Offset(self.epochs.lock().cursor())
    }

    /// Returns the producer epoch at `index`, after saving the topic's epochs to disk if that is
    /// needed before its messages can be sent.
    pub(crate) async fn durable_epoch(&self, index: usize) -> Result<ProducerEpoch, Fault> {
        let epochs = self.epochs.lock().clone();
        if !self
            .log
            .read_entries(SubscriptionId::EDGE_EPOCHS, |stored| epochs.is_durable(index, stored))
        {
            self.save().await?;
        }
        Ok(epochs.get(index))
    }

    /// Writes the changed producer epochs (the forwarding progress) to the topic's log. Fsyncs them
    /// if an epoch cannot be sent until they are durable.
    pub(crate) async fn save(&self) -> Result<(), Fault> {
        let _saving = self.saving.lock().await;
        let epochs = self.epochs.lock().clone();
        let (changes, needs_sync) = self.log.read_entries(SubscriptionId::EDGE_EPOCHS, |stored| {
            (epochs.changes(stored), epochs.needs_sync(stored))
        });
        if changes.is_empty() {
            return Ok(());
        }
        let view = self.backend.catalog.view();
        let (_, topic) = view.topic_by_id(self.log.id()).ok_or_else(deleted)?;
        let sync = if needs_sync { WalSyncMode::FsyncBatch } else { WalSyncMode::OsCacheFlush };
        let (reply, written) = oneshot::channel();
        // Get a new log handle, because a write must carry the topic's current ownership epoch.
        let log = self.backend.store.topic(topic.id, topic.epoch);
        log.record(changes, sync, move |result| drop(reply.send(result)));
        let written = written.await.map_err(|_| Fault::retry("the log is closing"))?;
        written.map_err(|error| Fault::new(error.kind(), error.to_string()))
    }

    /// Moves the cursor of the `edge` subscription, which holds back retention, towards the first
    /// unforwarded message. Creates the subscription if it is missing. Returns whether the cursor
    /// was there already.
    pub(crate) async fn update_subscription(&self, is_connected: bool) -> Result<bool, Fault> {
        let view = self.backend.catalog.view();
        let mut cursor = self.cursor();
        let (_, topic) = view.topic_by_id(self.log.id()).ok_or_else(deleted)?;
        let subscription = SubscriptionName::parse(SUBSCRIPTION)?;
        let Some(record) = topic.subscriptions.get(&subscription) else {
            let create = CreateSubscription {
                topic: self.name.clone(),
                subscription,
                kind: SubscriptionType::Exclusive,
                starts: [(self.name.clone(), self.log.bounds().start)].into(),
            };
            return self.backend.catalog.commit_and_wait(create).await.map(|_| false);
        };
        let current =
            self.log.read_subscription(record.id, record.start, |progress| progress.cursor());
        let has_arrived = self.log.count_in(current.min(cursor)..current.max(cursor)) == 0;
        let settings = self.backend.catalog.settings(&view, &self.name, topic);
        let own_limit = topic.overrides.retention_time_ms.or(topic.overrides.retention_bytes);
        let may_delete_soon = settings.drop_finished.value || own_limit.is_some();
        if may_delete_soon && !self.backend.store.is_full() {
            let is_healthy = is_connected && self.error.get().is_none();
            let released = Offset(self.grace.lock().check(cursor.0, is_healthy));
            cursor = cursor.min(current.max(released));
        }
        if self.log.count_in(current.min(cursor)..current.max(cursor)) > 0 {
            // Save the progress before moving the cursor, or retention could delete messages that
            // would still count as unforwarded after a restart.
            self.save().await?;
            let handle = self.backend.topics.get_by_id(topic.id).await?.ok_or_else(deleted)?;
            handle.seek(subscription, cursor).await?;
        }
        Ok(has_arrived)
    }

    /// Drops the unforwarded messages below offset `to`, and counts and logs them.
    pub(crate) fn drop_below(&self, to: Offset, why: &str) {
        let mut epochs = self.epochs.lock();
        let from = Offset(epochs.cursor());
        if from >= to {
            return;
        }
        let count = self.log.count_in(from..to);
        self.backend.metrics.edge().count_dropped(count);
        epochs.drop_below(to.0);
        drop(epochs);
        if count > 0 {
            self.grace.lock().release(to.0);
            tracing::warn!(
                topic = %self.name, count, %from, %to, "messages will not be forwarded: {why}"
            );
        }
    }

    pub(crate) fn backlog(&self) -> Backlog {
        let from = self.cursor();
        let end = self.log.end();
        let mut measured = self.measured.lock();
        if measured.0 != (from.0..end.0) {
            let mut backlog =
                Backlog { messages: self.log.count_in(from..end), ..Backlog::default() };
            self.log.for_each_span(from, |span| {
                backlog.bytes += span.bytes;
                backlog.is_sealed |= span.is_sealed;
                backlog.since.get_or_insert(span.last_time);
            });
            *measured = (from.0..end.0, backlog);
        }
        match *self.oldest.lock() {
            Some((_, time)) if measured.1.is_sealed && time.0 > 0 => {
                Backlog { since: measured.1.since.min(Some(time)), ..measured.1 }
            }
            _ => measured.1,
        }
    }

    /// Reads the publish time of the backlog's oldest message from disk, if that message is in a
    /// sealed segment. The log has the times of newer messages in memory.
    pub(crate) async fn update_oldest(&self) -> Result<(), Fault> {
        let cursor = self.cursor();
        let cached = *self.oldest.lock();
        if !self.backlog().is_sealed {
            *self.oldest.lock() = None;
        } else if cached.is_none_or(|(offset, _)| offset != cursor) {
            let first = scan::read(&self.log, cursor, ONE_RECORD).await?.records.pop();
            let record = first.and_then(|(_, stored)| Record::parse(stored).ok());
            *self.oldest.lock() = record.map(|record| (cursor, record.publish_time()));
        }
        Ok(())
    }

    /// Waits until the log has a message at or after offset `from`, and returns an end offset up to
    /// which the log is fsynced.
    pub(crate) async fn synced_end_after(&self, from: u64) -> Result<u64, Fault> {
        while self.log.end().0 <= from {
            let handle = self.backend.topics.get_by_id(self.log.id()).await?.ok_or_else(deleted)?;
            handle.wait_for_record(Offset(from)).await;
            tokio::task::yield_now().await;
        }
        if let Some(end) = self.log.end_if_synced() {
            return Ok(end.0);
        }
        tokio::time::sleep(SYNC_DELAY).await;
        let end = self.log.end();
        let store = Arc::clone(&self.backend.store);
        let synced = tokio::task::spawn_blocking(move || store.sync()).await;
        let synced = synced.map_err(|error| Fault::internal(error.to_string()))?;
        synced.map(|_| end.0).map_err(|error| Fault::retry(error.to_string()))
    }
}

fn deleted() -> Fault {
    Fault::not_found("the topic was deleted")
}
