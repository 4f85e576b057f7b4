//! Makes a snapshot consistent again after deltas were applied to it although earlier ones were
//! lost.
//!
//! Invariant: a topic is removed only if a newer, conflicting topic proves that it had been
//! deleted.

use super::Snapshot;
use crate::Namespace;
use danube_core::name::TopicName;
use std::collections::BTreeMap;

pub(super) fn repair(snapshot: &mut Snapshot) {
    remove_replaced_topics(snapshot);
    let mut counts: BTreeMap<TopicName, u32> = BTreeMap::new();
    for (name, topic) in snapshot.topics.iter() {
        if !snapshot.namespaces.contains_key(&name.namespace()) {
            snapshot.namespaces.insert_mut(name.namespace(), Namespace::new(topic.created_at));
        }
        if let Some((base, _)) = name.partition()
            && snapshot.partitioned.contains_key(&base)
        {
            *counts.entry(base).or_default() += 1;
        }
    }
    snapshot.partitioned = counts.into_iter().collect();
}

/// Where a plain and a partitioned topic have the same name, removes the older. The two cannot
/// coexist, so a lost delta must have deleted it.
fn remove_replaced_topics(snapshot: &mut Snapshot) {
    let mut replaced = Vec::new();
    for (name, partition) in snapshot.topics.iter() {
        if let Some((base, _)) = name.partition()
            && let Some(plain) = snapshot.topics.get(&base)
        {
            replaced.push(if plain.id < partition.id { base } else { name.clone() });
        }
    }
    for name in &replaced {
        snapshot.topics.remove(name);
    }
}
