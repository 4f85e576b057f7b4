//! Deltas: what has changed between two states of a large catalog, for a log in remote storage.
//!
//! The catalog states that one log generation uploads are numbered. A numbered snapshot, followed
//! by the bytes of any deltas, is itself a snapshot that [`Catalog::decode`] reads.
//!
//! Invariant: unless a delta is missing, decoding gives a state that the catalog really had. Deltas
//! hold whole entries, so a missing one affects only the entries that did not change again.

use super::{PACKED_TOPICS, Snapshot, compress, gap, unpack};
use crate::applied::{DeclaredObjects, TrailEntry};
use crate::deleted_queues::DeletedQueues;
use crate::pattern_records::PatternRecord;
use crate::security::Security;
use crate::topic_table::TopicTable;
use crate::{Catalog, Map, Namespace, Subject, Topic, UnreplicatedSuffix};
use danube_core::fault::Fault;
use danube_core::ids::{NodeId, TopicId};
use danube_core::name::{NamespaceName, TopicName};
use danube_core::schema::SubjectName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::mem::take;

/// The format level from which remote logs may hold catalog deltas and outlines (summaries of ids
/// and epochs) instead of full snapshots.
pub(super) const DELTA_LEVEL: u32 = 21;
/// Precedes each record. JSON cannot contain this byte.
pub(super) const SEPARATOR: u8 = 0x1e;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Record {
    number: u64,
    /// The compressed [`Delta`] that leads to state `number`. `None` in the record that only gives
    /// the number of the base snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    packed: Option<String>,
}

impl Record {
    fn append_to(&self, mut bytes: Vec<u8>) -> Vec<u8> {
        bytes.push(SEPARATOR);
        serde_json::to_writer(&mut bytes, self).expect("plain data is written to memory");
        bytes
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct MapDelta<K, V> {
    removed: Vec<K>,
    set: Vec<(K, V)>,
}

impl<K: Ord + Clone, V: PartialEq + Clone> MapDelta<K, V> {
    fn between(before: &Map<K, V>, after: &Map<K, V>) -> MapDelta<K, V> {
        let mut delta = MapDelta { removed: Vec::new(), set: Vec::new() };
        if before.ptr_eq(after) {
            return delta;
        }
        let mut before = before.iter().peekable();
        for (key, value) in after {
            while let Some((removed, _)) = before.next_if(|(old, _)| *old < key) {
                delta.removed.push(removed.clone());
            }
            let old = before.next_if(|(old, _)| *old == key);
            if !old.is_some_and(|(_, old)| std::ptr::eq(old, value) || old == value) {
                delta.set.push((key.clone(), value.clone()));
            }
        }
        delta.removed.extend(before.map(|(key, _)| key.clone()));
        delta
    }

    fn apply(self, mut map: Map<K, V>) -> Map<K, V> {
        for key in &self.removed {
            map.remove_mut(key);
        }
        for (key, value) in self.set {
            map.insert_mut(key, value);
        }
        map
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Delta {
    /// The new catalog state, without the potentially large parts, which have fields of their own.
    rest: Snapshot,
    topics: MapDelta<TopicName, Topic>,
    partitioned: MapDelta<TopicName, u32>,
    namespaces: MapDelta<NamespaceName, Namespace>,
    subjects: MapDelta<SubjectName, Subject>,
    owners: MapDelta<String, DeclaredObjects>,
    trail: MapDelta<u64, TrailEntry>,
    tails: BTreeMap<NodeId, MapDelta<TopicId, UnreplicatedSuffix>>,
    /// The new security state, or `None` if it is unchanged.
    security: Option<Security>,
    /// The new record of deleted queues, or `None` if it is unchanged.
    deleted_queues: Option<DeletedQueues>,
    /// The changes to the pattern records, or `None` if there are none. Needs format level 22.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pattern_records: Option<MapDelta<String, Vec<PatternRecord>>>,
}

fn changed_topics(before: &Catalog, after: &Catalog) -> MapDelta<TopicName, Topic> {
    let mut delta = MapDelta { removed: Vec::new(), set: Vec::new() };
    for id in after.topics.changed_since(&before.topics) {
        let old = before.topic_by_id(id);
        let new = after.topic_by_id(id);
        if old != new {
            let old_name = old.map(|(name, _)| name);
            let is_gone = old_name != new.map(|(name, _)| name);
            delta.removed.extend(old_name.filter(|_| is_gone).cloned());
            delta.set.extend(new.map(|(name, topic)| (name.clone(), topic.clone())));
        }
    }
    delta
}

impl Delta {
    fn between(before: &Catalog, after: &Catalog) -> Delta {
        let mut rest = after.snapshot_with(TopicTable::default());
        let mut tails = BTreeMap::new();
        for (node, broker) in after.brokers() {
            let old = before.broker(node).map(|old| old.unreplicated_suffixes.clone());
            let mut broker = broker.clone();
            let new = take(&mut broker.unreplicated_suffixes);
            tails.insert(node, MapDelta::between(&old.unwrap_or_default(), &new));
            rest.brokers.insert_mut(node, broker);
        }
        let records = MapDelta::between(&before.pattern_records, &take(&mut rest.pattern_records));
        Delta {
            pattern_records: Some(records)
                .filter(|delta| !delta.removed.is_empty() || !delta.set.is_empty()),
            topics: changed_topics(before, after),
            partitioned: MapDelta::between(&before.partitioned, &take(&mut rest.partitioned)),
            namespaces: MapDelta::between(&before.namespaces, &take(&mut rest.namespaces)),
            subjects: MapDelta::between(&before.subjects, &take(&mut rest.subjects)),
            owners: MapDelta::between(&before.applied.owners, &take(&mut rest.applied.owners)),
            trail: MapDelta::between(&before.applied.trail, &take(&mut rest.applied.trail)),
            tails,
            security: Some(take(&mut rest.security)).filter(|new| *new != before.security),
            deleted_queues: Some(take(&mut rest.deleted_queues))
                .filter(|new| *new != before.deleted_queues),
            rest,
        }
    }

    fn apply(self, before: Snapshot, follows_gap: bool) -> Result<Snapshot, String> {
        let mut after = self.rest;
        after.topics = before.topics;
        for name in self.topics.removed.iter().chain(self.topics.set.iter().map(|(name, _)| name)) {
            after.topics.remove(name);
        }
        for (name, topic) in self.topics.set {
            if follows_gap && let Some((former_name, _)) = after.topics.by_id(topic.id) {
                let former_name = former_name.clone();
                after.topics.remove(&former_name);
            }
            if after.topics.by_id(topic.id).is_some() || after.topics.get(&name).is_some() {
                return Err(format!("the name or the id of topic `{name}` is listed twice"));
            }
            after.topics.insert(name, topic);
        }
        after.partitioned = self.partitioned.apply(before.partitioned);
        after.namespaces = self.namespaces.apply(before.namespaces);
        after.subjects = self.subjects.apply(before.subjects);
        after.applied.owners = self.owners.apply(before.applied.owners);
        after.applied.trail = self.trail.apply(before.applied.trail);
        after.security = self.security.unwrap_or(before.security);
        after.deleted_queues = self.deleted_queues.unwrap_or(before.deleted_queues);
        after.pattern_records = match self.pattern_records {
            Some(delta) => delta.apply(before.pattern_records),
            None => before.pattern_records,
        };
        for (node, tails) in self.tails {
            let old = before.brokers.get(&node).map(|old| old.unreplicated_suffixes.clone());
            if let Some(broker) = after.brokers.get_mut(&node) {
                broker.unreplicated_suffixes = tails.apply(old.unwrap_or_default());
            }
        }
        Ok(after)
    }
}

/// Applies the records that follow `snapshot`.
pub(super) fn apply_records<'a>(
    mut snapshot: Snapshot,
    records: impl Iterator<Item = &'a [u8]>,
) -> Result<Snapshot, String> {
    // A snapshot that records no state number counts as state 0, which precedes every delta.
    let mut current = 0;
    let mut has_gap = false;
    for record in records {
        let Record { number, packed } =
            serde_json::from_slice(record).map_err(|e| e.to_string())?;
        if let Some(packed) = packed {
            if number <= current {
                continue;
            }
            has_gap |= number - current > 1;
            let delta: Delta =
                serde_json::from_slice(&unpack(&packed)?).map_err(|e| e.to_string())?;
            snapshot = delta.apply(snapshot, has_gap)?;
        }
        current = number;
    }
    if has_gap {
        gap::repair(&mut snapshot);
    }
    Ok(snapshot)
}

impl Catalog {
    /// The warning that tells the operator what a catalog may lack if some of its deltas are lost.
    pub const GAP_WARNING: &str = "several catalog deltas in a row are lost. Topics, \
        subscriptions, schemas, limits and permissions that changed only in those may be missing \
        or outdated, and deleted ones may be back";

    /// Splits a stored catalog before the first delta whose predecessor is lost, if there is one.
    /// The second part can be appended to the result of [`Catalog::encode`].
    pub fn split_at_gap(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
        let mut records = bytes.split(|byte| *byte == SEPARATOR);
        let mut position = records.next()?.len();
        let mut current = 0;
        for record in records {
            // A corrupt record needs no error here, because `Catalog::decode` reports it.
            let Record { number, packed } = serde_json::from_slice(record).ok()?;
            if packed.is_some() && number.saturating_sub(current) > 1 {
                return Some(bytes.split_at(position));
            }
            current = number.max(current);
            position += 1 + record.len();
        }
        None
    }

    /// If `stored` lacks a delta, applies its later deltas to this catalog, which may have the
    /// missing changes from another broker's log. Does nothing if this catalog is newer than
    /// `stored`. If their contents do not show which is newer, `is_newest` decides for `stored`.
    ///
    /// # Errors
    /// As [`Catalog::decode`].
    pub fn with_deltas_after_gap(self, stored: &[u8], is_newest: bool) -> Result<Catalog, Fault> {
        let Some((_, deltas)) = Catalog::split_at_gap(stored) else { return Ok(self) };
        let partial = Catalog::decode(stored)?;
        let has_later_ids =
            self.next_topic > partial.next_topic || self.next_schema > partial.next_schema;
        let is_later = partial.is_ahead_of(&self) || (is_newest && !self.is_ahead_of(&partial));
        if has_later_ids || !is_later {
            return Ok(self);
        }
        Catalog::decode(&[self.encode().as_slice(), deltas].concat())
    }

    /// Returns whether every broker can read deltas, and the catalog is large enough to need them.
    pub fn uses_deltas(&self) -> bool {
        self.level >= DELTA_LEVEL && self.topic_count() >= PACKED_TOPICS
    }

    /// Encodes a snapshot as [`Catalog::encode_with_len`] does. If every broker can read deltas,
    /// the snapshot records its state `number`, from which later deltas continue.
    pub fn encode_numbered(&self, number: u64) -> (Vec<u8>, usize) {
        let (mut bytes, len) = self.encode_with_len();
        if self.level >= DELTA_LEVEL {
            bytes = Record { number, packed: None }.append_to(bytes);
        }
        (bytes, len)
    }

    /// Encodes the delta from `before` to this catalog, which is the next state and has `number`.
    /// Also returns the delta's size before compression.
    pub fn encode_delta(&self, before: &Catalog, number: u64) -> (Vec<u8>, usize) {
        let (packed, len) =
            compress(&Delta::between(before, self)).expect("plain data is written to memory");
        (Record { number, packed: Some(packed) }.append_to(Vec::new()), len)
    }
}
