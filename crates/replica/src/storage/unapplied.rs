//! Tracks which blobs a replica will need once it has applied all the Raft entries that it has
//! stored.
//!
//! After a restart, the entries after the snapshot stay unapplied until a leader confirms them. A
//! Raft group without a majority has no leader, but must still know which replicas have all their
//! data.

use crate::index::ObjectIndex;
use crate::types::Entry;
use danube_wire::peer::Blob;
use danube_wire::peer::object_command::Command;
use openraft::{EntryPayload, LogIdOptionExt};
use std::collections::{BTreeMap, BTreeSet};

/// The unapplied commands that refer to blobs, or replace or delete objects, keyed by their Raft
/// log index.
#[derive(Default)]
pub(super) struct UnappliedChanges(BTreeMap<u64, Command>);

impl UnappliedChanges {
    pub(super) fn push(&mut self, entry: &Entry) {
        let EntryPayload::Normal(proposal) = &entry.payload else { return };
        match &proposal.command.command {
            // The creation of a WAL chunk needs no tracking: its content is in the Raft entry, and
            // it replaces no object.
            Some(Command::Put(put)) if put.is_create && put.blobs.is_empty() => {}
            Some(Command::Reserve(_)) | None => {}
            Some(command) => _ = self.0.insert(entry.log_id.index, command.clone()),
        }
    }

    pub(super) fn truncate(&mut self, from: u64) {
        self.0.retain(|index, _| *index < from);
    }

    pub(super) fn remove_below(&mut self, end: u64) {
        self.0.retain(|index, _| *index >= end);
    }

    /// Returns whether every object has its content once the unapplied changes are applied to
    /// `index`. `lacking` names the objects of `index` whose content is missing now. The blobs of a
    /// put count even if it will be rejected.
    pub(super) fn leave_all_content(
        &self,
        index: &ObjectIndex,
        mut lacking: BTreeSet<String>,
        has_blob: impl Fn(&Blob) -> bool,
    ) -> bool {
        for (_, command) in self.0.range(index.applied.next_index()..) {
            match command {
                Command::Put(put) if !put.blobs.iter().all(&has_blob) => {
                    lacking.insert(put.name.clone());
                }
                Command::Put(put) if !put.is_create => _ = lacking.remove(&put.name),
                Command::Delete(delete) => {
                    delete.names.iter().for_each(|name| _ = lacking.remove(name));
                }
                Command::Put(_) | Command::Reserve(_) => {}
            }
        }
        lacking.is_empty()
    }
}
