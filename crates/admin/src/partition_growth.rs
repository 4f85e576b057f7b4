//! Refuses added partitions that would let a duplicate run.
//!
//! Each partition remembers its own deduplication keys, and a new partition count moves most keys
//! to a partition that does not know them.

use crate::deps::AdminDeps;
use danube_catalog::change::AddPartitions;
use danube_core::{Delivery, Fault, Position};

/// Checks that `grow` moves no deduplication key. The catalog checks all else.
pub(crate) async fn check_dedup_keys(deps: &AdminDeps, grow: &AddPartitions) -> Result<(), Fault> {
    let AddPartitions { topic, partitions } = grow;
    let view = deps.catalog.view();
    let current = view.partitions(topic);
    let first = current.first().filter(|first| *first != topic).and_then(|first| view.topic(first));
    let is_reliable = first.is_some_and(|first| first.delivery == Delivery::Reliable);
    if !is_reliable || *partitions as usize <= current.len() {
        return Ok(());
    }
    let located = deps.partitions.locate(topic, Position::Latest).await?;
    if !located.iter().any(|(_, offsets)| offsets.has_dedup_keys) {
        return Ok(());
    }
    Err(Fault::precondition(format!(
        "topic `{topic}` has had deduplication keys, and with added partitions a duplicate of an \
         unfinished or recent task could run; to accept that, run `danube ctl topics configure \
         {topic} --partitions {partitions} --accept-duplicates`"
    )))
}
