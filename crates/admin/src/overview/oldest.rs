//! Finds the oldest unacknowledged message for the overview.
//!
//! The publish time is stored in the record, so each subscription's first unacknowledged record is
//! read once and its time is cached. Both the reads per call and the cache are bounded.

use super::PartitionSnapshot;
use crate::deps::{AdminDeps, PublishTimeCache};
use danube_broker_topics::scan;
use danube_core::{Offset, SubscriptionId, TopicId};
use danube_store::ReadLimit;
use danube_wire::proto::control::Unfinished;
use danube_wire::record::Record;
use std::sync::Arc;

/// Maximum number of partitions examined per call, largest backlog first.
const PARTS_MAX: usize = 64;
/// Maximum number of subscriptions examined per partition.
const SUBSCRIPTIONS_MAX: usize = 8;
/// Maximum number of entries in the publish time cache.
const CACHE_ENTRIES_MAX: usize = 1_024;
/// A read limit that returns exactly one message, whatever its size.
const SINGLE_RECORD: ReadLimit = ReadLimit { records_max: 1, bytes_max: 1 };

pub(super) async fn find(
    deps: &Arc<AdminDeps>,
    parts: &[PartitionSnapshot<'_>],
) -> Option<Unfinished> {
    let mut behind: Vec<&PartitionSnapshot<'_>> =
        parts.iter().filter(|part| part.gauges.sums.backlog > 0).collect();
    behind.sort_unstable_by_key(|part| std::cmp::Reverse(part.gauges.sums.backlog));
    let mut oldest: Option<Unfinished> = None;
    for part in behind.into_iter().take(PARTS_MAX) {
        let Some(log) = &part.log else { continue };
        for (name, subscription) in part.topic.subscriptions.iter().take(SUBSCRIPTIONS_MAX) {
            let progress = log.subscription(subscription.id, subscription.start);
            let offset = progress.first_unfinished(part.bounds.start);
            if offset >= part.bounds.next {
                continue;
            }
            let key = (part.topic.id, subscription.id);
            let before = deps.state.ages.lock().get(&key).copied();
            let publish_time = match before {
                Some((at, time)) if at == offset => time,
                _ => {
                    // Read errors are reported elsewhere.
                    let Ok(batch) = scan::read(log, offset, SINGLE_RECORD).await else { continue };
                    let Some((_, stored)) = batch.records.into_iter().next() else { continue };
                    let Ok(record) = Record::parse(stored) else { continue };
                    let time = record.publish_time().0;
                    cache_publish_time(&mut deps.state.ages.lock(), key, (offset, time));
                    time
                }
            };
            if oldest.as_ref().is_none_or(|oldest| publish_time < oldest.publish_time) {
                oldest = Some(Unfinished {
                    topic: part.name.to_string(),
                    subscription: name.to_string(),
                    offset: offset.0,
                    publish_time,
                });
            }
        }
    }
    oldest
}

fn cache_publish_time(
    cache: &mut PublishTimeCache,
    key: (TopicId, SubscriptionId),
    entry: (Offset, u64),
) {
    if cache.len() >= CACHE_ENTRIES_MAX && !cache.contains_key(&key) {
        cache.clear();
    }
    cache.insert(key, entry);
}
