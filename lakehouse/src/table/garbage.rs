//! Records in a table property the expired snapshots whose files are still to be deleted, so that
//! a cleanup survives a crash. `docs/formats/lakehouse.md` describes the format. No I/O.

use super::progress::is_export;
use iceberg::spec::{SnapshotRef, TableMetadata};
use serde::{Deserialize, Serialize};
use std::collections::HashSet;

pub const GARBAGE: &str = "danube.expired";
/// Maximum number of paths that one expiry adds to the record of files to delete. Further snapshots
/// wait for the next expiry.
const NEW_PATHS_MAX: usize = 100;
/// Maximum number of paths of each kind in the record of files to delete, which grows while the
/// cleanup fails.
const PATHS_MAX: usize = 200;

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Garbage {
    /// The table's UUID, so that this list of files to delete is ignored if the table's properties
    /// are copied to another table.
    table: String,
    /// The highest sequence number among the expired snapshots whose manifest lists are in `lists`.
    sequence: i64,
    /// The manifest lists that may name a manifest which no retained snapshot has.
    pub lists: Vec<String>,
    pub statistics: Vec<String>,
}

impl Garbage {
    pub fn of(table: &TableMetadata) -> Garbage {
        let uuid = table.uuid().to_string();
        let stored = table.properties().get(GARBAGE);
        let stored = stored.and_then(|json| serde_json::from_str::<Garbage>(json).ok());
        let stored = stored.filter(|garbage| garbage.table == uuid);
        stored.unwrap_or_else(|| Garbage { table: uuid, ..Garbage::default() })
    }

    pub fn is_empty(&self) -> bool {
        self.lists.is_empty() && self.statistics.is_empty()
    }

    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("strings and numbers can be encoded")
    }

    /// Records the files of the expiring `snapshots` for deletion, and drops from that list the
    /// snapshots that exceed the limit on recorded paths. Returns the manifest lists that can be
    /// deleted without a record, because a child snapshot written by an exporter still has all
    /// their manifests.
    pub fn add(&mut self, table: &TableMetadata, snapshots: &mut Vec<SnapshotRef>) -> Vec<String> {
        let exports = table.snapshots().filter(|snapshot| is_export(snapshot));
        let parents: HashSet<i64> = exports.filter_map(|of| of.parent_snapshot_id()).collect();
        let full = self.len() + NEW_PATHS_MAX;
        let mut unrecorded = Vec::new();
        snapshots.retain(|snapshot| {
            if self.len() >= full {
                return false;
            }
            let id = snapshot.snapshot_id();
            if parents.contains(&id) {
                unrecorded.push(snapshot.manifest_list().to_owned());
            } else {
                self.lists.push(snapshot.manifest_list().to_owned());
                self.sequence = self.sequence.max(snapshot.sequence_number());
            }
            let of_table = table.statistics_for_snapshot(id);
            let of_partitions = table.partition_statistics_for_snapshot(id);
            self.statistics.extend(of_table.map(|file| file.statistics_path.clone()));
            self.statistics.extend(of_partitions.map(|file| file.statistics_path.clone()));
            true
        });
        unrecorded
    }

    /// Forgets the oldest paths above the limit, and returns their number.
    pub fn truncate(&mut self) -> usize {
        let before = self.len();
        for paths in [&mut self.lists, &mut self.statistics] {
            paths.drain(..paths.len().saturating_sub(PATHS_MAX));
        }
        before - self.len()
    }

    /// Returns the retained snapshots that must be read, oldest first, to learn which files are
    /// still in use. Skips an exporter's snapshot that is newer than the expired ones and has a
    /// retained parent, because it only adds new files to that parent's.
    pub fn snapshots_to_check<'a>(&self, table: &'a TableMetadata) -> Vec<&'a SnapshotRef> {
        let is_implied = |snapshot: &SnapshotRef| {
            let parent = snapshot.parent_snapshot_id().and_then(|id| table.snapshot_by_id(id));
            is_export(snapshot)
                && snapshot.sequence_number() > self.sequence
                && parent.is_some_and(|of| of.sequence_number() < snapshot.sequence_number())
        };
        let mut snapshots: Vec<_> = table.snapshots().filter(|of| !is_implied(of)).collect();
        snapshots.sort_by_key(|snapshot| snapshot.sequence_number());
        snapshots
    }

    fn len(&self) -> usize {
        self.lists.len() + self.statistics.len()
    }
}
