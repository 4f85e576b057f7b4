//! Decides which settings a new or existing topic needs to give the guarantees of an SQS queue.

use super::error::{SqsError, invalid};
use super::params::TextMap;
use super::queue::SUBSCRIPTION;
use super::queue_attributes::{DEDUP_SCOPE, RETENTION};
use danube_catalog::settings::UnsubscribedOutcome;
use danube_catalog::{Catalog, Topic};
use danube_core::task::EXPIRE_AFTER;
use danube_core::{Intent, TopicName, WalSyncMode};

fn first_partition<'a>(view: &'a Catalog, topic: &TopicName) -> Option<&'a Topic> {
    view.topic(view.partitions(topic).first()?)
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

/// Returns the start position for a new SQS subscription: `earliest`, or `None` for the topic's
/// default if that skips only messages that another subscription has received.
pub(super) fn start_position(view: &Catalog, topic: &TopicName) -> Option<String> {
    let record = first_partition(view, topic)?;
    let is_task_queue =
        record.settings.as_ref().is_some_and(|settings| settings.intent == Intent::TaskQueue);
    let waits = UnsubscribedOutcome::of(view, topic, record) == Some(UnsubscribedOutcome::Waits);
    (!is_task_queue && !waits).then(|| "earliest".to_owned())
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
    let own = format!("{}=", *SUBSCRIPTION);
    let current =
        first_partition(view, topic).and_then(|record| record.overrides.queue.get(EXPIRE_AFTER));
    let entries = current.into_iter().flat_map(|list| list.split(',')).map(str::trim);
    let mut entries: Vec<_> =
        entries.filter(|entry| !entry.starts_with(&own)).map(str::to_owned).collect();
    entries.push(format!("{own}{seconds}s"));
    TextMap::from([(EXPIRE_AFTER.to_owned(), entries.join(","))])
}
