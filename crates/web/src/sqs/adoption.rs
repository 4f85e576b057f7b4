//! Decides which settings a new or existing topic needs to give the guarantees of an SQS queue,
//! and whether the topic belongs to its queue.

use super::error::{SqsError, invalid};
use super::labels::{self, LabelChange, is_tag};
use super::params::TextMap;
use super::queue::{Queue, SUBSCRIPTION};
use super::queue_attributes::{DEDUP_SCOPE, RETENTION};
use danube_catalog::{Catalog, Topic};
use danube_core::task::EXPIRE_AFTER;
use danube_core::{Intent, TopicName, WalSyncMode};

/// The stored attribute that marks a topic as not belonging to its queue.
const TOPIC_ORIGIN: &str = "TopicOrigin";
const ADOPTED: &str = "adopted";
const OUTLIVED_QUEUE: &str = "outlived_queue";

fn is_task_queue(record: &Topic) -> bool {
    record.settings.as_ref().is_some_and(|settings| settings.intent == Intent::TaskQueue)
}

fn first_partition<'a>(view: &'a Catalog, topic: &TopicName) -> Option<&'a Topic> {
    view.topic(view.partitions(topic).first()?)
}

/// Returns whether the topic belongs to `queue` alone: `CreateQueue` has made it, and it has no
/// other subscription.
pub(super) fn owns_topic(queue: &Queue) -> bool {
    let partitions = queue.view.partitions(&queue.topic);
    labels::attribute(queue.labels(), TOPIC_ORIGIN).is_none()
        && partitions.iter().filter_map(|name| queue.view.topic(name)).all(|record| {
            is_task_queue(record) && record.subscriptions.keys().all(|name| *name == *SUBSCRIPTION)
        })
}

/// Returns whether the topic with these labels has outlived a queue.
pub(super) fn was_deleted(current: &TextMap) -> bool {
    labels::attribute(current, TOPIC_ORIGIN).is_some_and(|origin| origin == OUTLIVED_QUEUE)
}

pub(super) fn mark_deleted(change: &mut LabelChange, current: &TextMap) {
    change.set_attribute(current, TOPIC_ORIGIN, OUTLIVED_QUEUE);
}

/// Adds to the labels of a new queue that its topic is older. Removes the attributes of a deleted
/// queue, unless `change` sets them.
pub(super) fn mark_adopted(change: &mut LabelChange, current: &TextMap) {
    if !was_deleted(current) {
        return change.set_attribute(current, TOPIC_ORIGIN, ADOPTED);
    }
    mark_deleted(change, current);
    let is_stale = |key: &&String| !is_tag(key) && !change.set.contains_key(*key);
    change.remove = current.keys().filter(is_stale).cloned().collect();
}

/// Refuses a FIFO queue with queue-wide deduplication on a partitioned topic, where duplicates
/// could reach different partitions. The request's attributes, `stored`, override the topic's
/// `labels`.
pub(super) fn check_dedup_scope(
    view: &Catalog,
    topic: &TopicName,
    stored: &TextMap,
    labels: &TextMap,
) -> Result<(), SqsError> {
    let count = view.partitions(topic).len();
    let scope = stored.get("DeduplicationScope").cloned();
    if count > 1 && scope.unwrap_or_else(|| DEDUP_SCOPE.text(labels)) == "queue" {
        return Err(invalid(format!(
            "topic `{topic}` has {count} partitions, which cannot find duplicates across message \
             groups; set `DeduplicationScope` to `messageGroup`, or use a topic without partitions"
        )));
    }
    Ok(())
}

/// Returns the start position for a new SQS subscription, or `None` for the default, which skips
/// finished tasks and what a branch has inherited. A queue that is created again is empty.
pub(super) fn start_position(view: &Catalog, topic: &TopicName) -> Option<String> {
    let record = first_partition(view, topic)?;
    if was_deleted(&record.overrides.labels) {
        return Some("latest".to_owned());
    }
    (!is_task_queue(record) && !view.has_safe_defaults()).then(|| "earliest".to_owned())
}

/// Returns the WAL sync mode to give an SQS queue's topic if it has none configured, by intent or
/// override. A dead-letter topic that the broker has recreated after a deletion has none.
pub(super) fn sync_mode(view: &Catalog, topic: &TopicName) -> Option<String> {
    let record = first_partition(view, topic)?;
    let is_chosen = record.settings.is_some() || record.overrides.wal_sync_mode.is_some();
    (!is_chosen).then(|| WalSyncMode::FsyncBatch.as_str().to_owned())
}

/// Converts the `MessageRetentionPeriod` in a request's attributes, `stored`, to an expiry setting
/// for the SQS subscription only.
pub(super) fn retention_setting(view: &Catalog, topic: &TopicName, stored: &TextMap) -> TextMap {
    let Some(seconds) = stored.get(RETENTION) else {
        return TextMap::new();
    };
    expiry_setting(view, topic, Some(format!("{}={seconds}s", *SUBSCRIPTION)))
}

/// Returns the topic's expiry setting without the entry that a deleted queue has left.
pub(super) fn without_retention(view: &Catalog, topic: &TopicName) -> TextMap {
    expiry_setting(view, topic, None)
}

fn expiry_setting(view: &Catalog, topic: &TopicName, own_entry: Option<String>) -> TextMap {
    let own = format!("{}=", *SUBSCRIPTION);
    let current =
        first_partition(view, topic).and_then(|record| record.overrides.queue.get(EXPIRE_AFTER));
    let entries = current.into_iter().flat_map(|list| list.split(',')).map(str::trim);
    let mut entries: Vec<_> =
        entries.filter(|entry| !entry.starts_with(&own)).map(str::to_owned).collect();
    entries.extend(own_entry);
    TextMap::from([(EXPIRE_AFTER.to_owned(), entries.join(","))])
}
