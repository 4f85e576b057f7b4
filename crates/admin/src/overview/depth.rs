//! Adds the queue depth (the backlog by state) to the snapshots of partitions.

use super::PartitionSnapshot;
use crate::deps::AdminDeps;
use danube_catalog::{Catalog, Topic};

/// Measures the queue depth of the partitions that `is_wanted` selects. Tasks in a queue with no
/// subscription yet are added to the backlog, because no subscription's metrics count them.
///
/// The partitions that `is_shown` selects are measured first, bypassing the cache. The others may
/// get a recently cached depth.
pub(super) async fn measure(
    deps: &AdminDeps,
    view: &Catalog,
    parts: &mut [PartitionSnapshot<'_>],
    is_wanted: fn(&Topic) -> bool,
    is_shown: impl Fn(&PartitionSnapshot<'_>) -> bool,
) {
    let mut wanted = Vec::new();
    let mut hidden = Vec::new();
    for (index, part) in parts.iter().enumerate() {
        if part.log.is_some() && is_wanted(part.topic) {
            if is_shown(part) { wanted.push(index) } else { hidden.push(index) }
        }
    }
    let shown = wanted.len();
    wanted.append(&mut hidden);
    let mut names = Vec::new();
    for index in &wanted {
        names.push(parts[*index].name);
    }
    let measured = deps.topics.recent_depths(view, &names, None, shown).await;
    for (index, depths) in wanted.into_iter().zip(measured) {
        let part = &mut parts[index];
        let Ok(depths) = depths else {
            part.is_unknown = true;
            continue;
        };
        let held = depths.iter().filter(|one| one.subscription.is_none());
        part.gauges.sums.backlog += held.map(|one| one.depth.total()).sum::<u64>();
        // A subscription whose messages are all delayed, parked or paused needs no consumer yet.
        let needs_none = depths.iter().filter(|one| {
            let depth = one.depth;
            depth.total() > 0 && depth.ready + depth.running + depth.retrying + depth.blocked == 0
        });
        if needs_none.count() == part.topic.subscriptions.size() {
            part.gauges.sums.unattended = 0;
        }
        part.depths = depths;
    }
}
