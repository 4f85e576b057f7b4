//! Makes a snapshot consistent again after deltas were applied to it across a gap.
//!
//! Invariant: a topic is removed only if a later one proves that it had been deleted.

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

/// A topic cannot be both plain and partitioned, so the older of the two was deleted in the gap.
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
