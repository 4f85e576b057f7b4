//! Logs, at a start, which topics have lost their last messages.

use crate::topics::Topics;
use danube_catalog::{Catalog, Topic};
use danube_core::intent::Persistence;
use danube_core::{Delivery, WalSyncMode};
use danube_store::LostTail;
use std::cmp::Reverse;

/// Maximum number of topics that are logged by name when a loss of messages is possible but not
/// certain.
const POSSIBLE_LOSSES_NAMED: usize = 100;

/// Returns whether a power failure can lose messages that the topic has acknowledged.
fn acknowledges_unsynced(topic: &Topic) -> bool {
    topic.wal_sync_mode() != WalSyncMode::FsyncBatch && topic.persistence() != Persistence::Tier
}

/// Logs the lost offsets of this broker's topics. Call it before any of them is loaded.
pub(crate) fn report(topics: &Topics, view: &Catalog) {
    let store = &topics.deps.store;
    let mut possible = Vec::new();
    for (name, topic) in view.topics() {
        // The log of a new branch is filled when the branch is loaded.
        let is_unfilled = topic.branch_of.is_some() && !store.has_topic(topic.id);
        if topic.owner != topics.deps.catalog.node()
            || topic.delivery != Delivery::Reliable
            || is_unfilled
        {
            continue;
        }
        let starts = topic.subscriptions.values().map(|subscription| subscription.start);
        match store.topic(topic.id, topic.epoch).lost_tail(starts.max().unwrap_or_default()) {
            Some(LostTail::Certain { first, end }) => {
                // Do not reuse the lost offsets: a subscription that starts at `end` would skip new
                // messages below it.
                store.set_min_offsets([(topic.id, end)]);
                tracing::warn!(
                    topic = %name,
                    first_lost_offset = first.0,
                    last_lost_offset = end.0 - 1,
                    "the topic's last messages are lost, probably in a power loss; later offsets \
                         may be lost too"
                );
            }
            Some(LostTail::Possible { first, last_written }) if acknowledges_unsynced(topic) => {
                possible.push((name, first, last_written));
            }
            Some(LostTail::Possible { .. }) | None => {}
        }
    }
    possible.sort_by_key(|(_, _, last_written)| Reverse(*last_written));
    for (name, first, _) in possible.iter().take(POSSIBLE_LOSSES_NAMED) {
        tracing::warn!(
            topic = %name,
            first_lost_offset = first.0,
            "the topic may lack its last messages: the log was restored, or the machine lost power \
             and the topic acknowledges before it syncs"
        );
    }
    if possible.len() > POSSIBLE_LOSSES_NAMED {
        let topics = possible.len() - POSSIBLE_LOSSES_NAMED;
        tracing::warn!(topics, "less active topics may have lost their last messages too");
    }
}
