//! Parses and builds the record of exported topic offsets in an Iceberg table's properties and
//! snapshot summaries. `docs/formats/lakehouse.md` describes the format. No I/O.

use crate::error::{Error, Result};
use danube_wire::proto::queue::{Partition, Stored};
use iceberg::spec::{Operation, SnapshotRef, TableMetadata};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;

pub const NEXT: &str = "danube.next.";
const LAST: &str = "danube.last.";
const RANGE: &str = "danube.range.";
const COMMIT: &str = "danube.commit";
const PICKED_FROM: &str = "source-snapshot-id";

pub type Properties = HashMap<String, String>;

/// Identifies a topic partition by its creation time in Unix milliseconds and its topic id. This
/// tells apart the partitions of different clusters, and a recreated topic from its predecessor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key(pub u64, pub u32);

impl Key {
    pub fn of(partition: &Partition) -> Key {
        Key(partition.created_at, partition.topic_id)
    }

    fn parse(name: &str, prefix: &str) -> Option<Key> {
        let (created_at, id) = pair(name.strip_prefix(prefix)?, '.')?;
        Some(Key(created_at, id.try_into().ok()?))
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

/// A message's offset and content hash, used to detect that a log has reused the offset for another
/// message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mark {
    pub offset: u64,
    pub hash: u64,
}

impl Mark {
    pub fn of(stored: &Stored) -> Mark {
        let bytes = stored.message.iter().flat_map(|message| {
            let head = message.payload.iter().copied().take(4096);
            message.publish_time.to_le_bytes().into_iter().chain(head)
        });
        let fnv = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        Mark { offset: stored.offset, hash: bytes.fold(0xcbf2_9ce4_8422_2325, fnv) }
    }

    pub fn next(self) -> u64 {
        self.offset + 1
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Progress {
    table: uuid::Uuid,
    next: BTreeMap<Key, u64>,
    last: BTreeMap<Key, Mark>,
    /// The offsets at which to resume after the table was rolled back to an earlier snapshot. They
    /// override `next`, because a rollback does not revert the table properties.
    rewound: BTreeMap<Key, u64>,
}

impl Progress {
    pub fn of(table: &TableMetadata) -> Result<Progress> {
        let stored = Progress::parse(table.properties())?;
        Ok(Progress { table: table.uuid(), rewound: rewound(table).unwrap_or_default(), ..stored })
    }

    pub(super) fn parse(properties: &Properties) -> Result<Progress> {
        let mut progress = Progress::default();
        for (name, value) in properties {
            if let Some(key) = Key::parse(name, NEXT) {
                let next = value.trim().parse().map_err(|_| {
                    Error::Refused(format!("table property `{name}` is `{value}`, not an offset"))
                })?;
                progress.next.insert(key, next);
            } else if let Some((key, (offset, hash))) = Key::parse(name, LAST).zip(pair(value, ':'))
            {
                progress.last.insert(key, Mark { offset, hash });
            }
        }
        Ok(progress)
    }

    /// Returns the next offset to export from a topic partition, or 0 if the table has none of its
    /// rows.
    pub fn next(&self, key: Key) -> u64 {
        self.rewound.get(&key).or(self.next.get(&key)).copied().unwrap_or(0)
    }

    /// Returns the offset and hash of the partition's last exported message. Returns `None` if
    /// there is none, or if a rollback or an operator has since changed the next offset.
    pub fn last(&self, key: Key) -> Option<Mark> {
        self.last.get(&key).copied().filter(|of| Some(of.offset) == self.next(key).checked_sub(1))
    }

    pub fn is_rolled_back(&self) -> bool {
        !self.rewound.is_empty()
    }

    /// Checks for a conflicting commit. Fails with [`Error::Overtaken`] if `found` has another
    /// table UUID or rollback state, or different exported offsets for any partition in `keys`.
    pub fn check(&self, found: &Progress, keys: &[Key]) -> Result<()> {
        let is_same = (self.table, &self.rewound) == (found.table, &found.rewound)
            && keys.iter().all(|key| self.next(*key) == found.next(*key))
            && keys.iter().all(|key| self.last(*key) == found.last(*key));
        if is_same { Ok(()) } else { Err(Error::Overtaken) }
    }

    /// Returns the table properties and the snapshot summary that record a commit. `marks` has the
    /// commit's last message from each topic partition.
    pub fn advance(&self, commit: &str, marks: &BTreeMap<Key, Mark>) -> (Properties, Properties) {
        let mut summary = Properties::from([(COMMIT.into(), commit.into())]);
        let mut properties = summary.clone();
        for (key, next) in &self.rewound {
            properties.insert(format!("{NEXT}{key}"), next.to_string());
        }
        for (key, mark) in marks {
            properties.insert(format!("{NEXT}{key}"), mark.next().to_string());
            properties.insert(format!("{LAST}{key}"), format!("{}:{}", mark.offset, mark.hash));
            summary.insert(format!("{RANGE}{key}"), format!("{}-{}", self.next(*key), mark.next()));
        }
        (properties, summary)
    }

    /// Advances the in-memory offsets past `marks`, once the commit that was prepared with
    /// [`advance`](Self::advance) has succeeded.
    pub fn committed(&mut self, marks: &BTreeMap<Key, Mark>) {
        self.next.append(&mut self.rewound);
        self.next.extend(marks.iter().map(|(key, mark)| (*key, mark.next())));
        self.last.extend(marks);
    }
}

pub fn find_commit<'a>(table: &'a TableMetadata, commit: &str) -> Option<&'a SnapshotRef> {
    table.snapshots().find(|of| summary(of).get(COMMIT).is_some_and(|id| id == commit))
}

/// Returns whether an exporter committed this Iceberg snapshot; a cherry-picked copy does not
/// count. Such a snapshot adds one manifest of new files to those of its parent.
pub fn is_export(snapshot: &SnapshotRef) -> bool {
    snapshot.summary().operation == Operation::Append
        && summary(snapshot).contains_key(COMMIT)
        && !summary(snapshot).contains_key(PICKED_FROM)
}

/// Returns the time before which snapshots must expire so that at most `max` ranges stay.
pub fn cutoff_for_ranges(table: &TableMetadata, max: usize) -> Option<i64> {
    let mut total = 0;
    let excess = lineage(table, table.current_snapshot()?).into_iter().find(|of| {
        total += ranges(of).count();
        total > max
    });
    Some(excess?.timestamp_ms() + 1)
}

fn pair(text: &str, separator: char) -> Option<(u64, u64)> {
    let (first, second) = text.split_once(separator)?;
    first.parse().ok().zip(second.parse().ok())
}

fn summary(snapshot: &SnapshotRef) -> &Properties {
    &snapshot.summary().additional_properties
}

fn ranges(snapshot: &SnapshotRef) -> impl Iterator<Item = (Key, (u64, u64))> {
    summary(snapshot).iter().filter_map(|(name, of)| Key::parse(name, RANGE).zip(pair(of, '-')))
}

/// Returns a snapshot and its ancestors, newest first.
pub fn lineage<'a>(table: &'a TableMetadata, of: &'a SnapshotRef) -> Vec<&'a SnapshotRef> {
    let all = std::iter::successors(Some(of), |of| table.snapshot_by_id(of.parent_snapshot_id()?));
    all.take(table.snapshots().len()).collect()
}

/// Detects a table rollback by comparing the current snapshot with that of the last export, and
/// returns the offsets at which the affected topic partitions must resume. Returns `None` if there
/// was no rollback, or if the snapshots have no common ancestor, which snapshot expiry can also
/// cause.
fn rewound(table: &TableMetadata) -> Option<BTreeMap<Key, u64>> {
    let exported = lineage(table, find_commit(table, table.properties().get(COMMIT)?)?);
    let current = lineage(table, table.current_snapshot()?);
    let depths: HashMap<_, usize> = current.iter().map(|of| of.snapshot_id()).zip(0..).collect();
    let undone = exported.iter().position(|of| depths.contains_key(&of.snapshot_id()));
    let undone = undone.filter(|count| *count > 0)?;
    let instead = &current[..depths[&exported[undone].snapshot_id()]];
    let picked: HashSet<_> = instead.iter().filter_map(|of| summary(of).get(PICKED_FROM)).collect();
    let is_gone = |of: &&&SnapshotRef| !picked.contains(&of.snapshot_id().to_string());
    let back = exported[..undone].iter().take_while(is_gone).flat_map(|of| ranges(of));
    let mut offsets = BTreeMap::new();
    offsets.extend(back.map(|(key, (from, _))| (key, from)));
    offsets.extend(instead.iter().rev().flat_map(|of| ranges(of)).map(|(key, (_, to))| (key, to)));
    Some(offsets)
}
