//! The state that Raft replicates: an index of the name, size and location of every stored object.
//! No I/O happens here.

use crate::types::{Entry, LogId, Membership, Proposal};
use bytes::Bytes;
use danube_meta::raft_proto::{decode_log_id, decode_members, encode_log_id, encode_members};
use danube_wire::peer::object_command::Command;
use danube_wire::peer::{Blob, IndexSnapshot, ListObjects, ObjectListing, PutObject, StoredObject};
use openraft::{EntryPayload, LogIdOptionExt};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// Maximum size, in bytes, of an object whose content is stored in the object index instead of the
/// Raft log. That covers the small fencing and ownership markers that `danube-tier` uploads, which
/// are never deleted and would otherwise keep the Raft log from being purged.
const INLINE_BYTES_MAX: usize = 256;
/// How long, in microseconds, the id reserved for an uploaded blob (a part of a large object) stays
/// valid if no object refers to the blob.
pub(crate) const RESERVATION_US: u64 = 3_600_000_000;
/// Maximum number of objects in one response to a listing.
const PAGE_OBJECTS: usize = 10_000;

/// Drops the object content from a Raft entry, unless it is small enough for [`ObjectIndex::apply`]
/// to store it in the index.
pub(crate) fn without_content(mut entry: Entry) -> Entry {
    if let EntryPayload::Normal(proposal) = &mut entry.payload {
        let data = std::mem::take(&mut proposal.data);
        if data.len() <= INLINE_BYTES_MAX {
            // Copy the data, because a slice would keep the whole read buffer alive.
            proposal.data = Bytes::copy_from_slice(&data);
        } else {
            proposal.omitted_len = data.len();
        }
    }
    entry
}

/// The index of the objects that make up one broker's replicated log, as of the Raft entry
/// `applied`.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct ObjectIndex {
    pub applied: Option<LogId>,
    pub membership: Membership,
    objects: BTreeMap<String, StoredObject>,
    /// The blobs of unfinished uploads: when each was reserved, in microseconds since the Unix
    /// epoch, keyed by the index of the Raft entry that reserved it.
    reserved: BTreeMap<u64, u64>,
    /// The timestamp of the last applied command, in microseconds since the Unix epoch. It strictly
    /// increases, whatever the proposers' clocks do.
    clock_us: u64,
    /// The indexes of the Raft entries that hold the content of an existing object. Derived from
    /// `objects`.
    live_entries: BTreeSet<u64>,
    /// The total size, in bytes, of the objects whose content is in the Raft log.
    live_entry_bytes: u64,
    /// The blobs (parts of large objects) that existing objects refer to, keyed by the index of the
    /// Raft entry that reserved each. Derived from `objects`.
    blobs: BTreeMap<u64, Blob>,
}

impl ObjectIndex {
    /// Applies the next committed entry. Returns false if its command was rejected, such as a
    /// create of an object that exists.
    pub(crate) fn apply(&mut self, entry: Entry) -> bool {
        self.applied = Some(entry.log_id);
        match entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Membership(members) => {
                self.membership = Membership::new(self.applied, members)
            }
            EntryPayload::Normal(Proposal { command, data, omitted_len }) => {
                self.clock_us = command.at_us.max(self.clock_us.saturating_add(1));
                match command.command {
                    Some(Command::Put(put)) => {
                        return self.put(put, &data, data.len() + omitted_len, entry.log_id.index);
                    }
                    Some(Command::Reserve(_)) => {
                        _ = self.reserved.insert(entry.log_id.index, self.clock_us)
                    }
                    Some(Command::Delete(delete)) => {
                        delete.names.iter().for_each(|name| self.remove(name));
                        self.reserved.retain(|index, at| {
                            !delete.reservations.contains(index)
                                && self.clock_us.saturating_sub(*at) < RESERVATION_US
                        });
                    }
                    None => return false,
                }
            }
        }
        true
    }

    fn put(
        &mut self,
        PutObject { name, is_create, blobs }: PutObject,
        data: &[u8],
        len: usize,
        index: u64,
    ) -> bool {
        let reserved = blobs.iter().filter_map(|blob| self.reserved.remove(&blob.index)).count();
        let is_taken =
            self.objects.get(&name).is_some_and(|object| is_create || object.is_immutable);
        if is_taken || reserved < blobs.len() {
            return false;
        }
        let is_inline = len <= INLINE_BYTES_MAX;
        let object = StoredObject {
            size: len as u64 + blobs.iter().map(|blob| u64::from(blob.len)).sum::<u64>(),
            modified_us: self.clock_us,
            is_immutable: is_create,
            // Copied, because `data` may be a slice of a large network buffer.
            data: Bytes::copy_from_slice(if is_inline { data } else { &[] }),
            entry: (!is_inline).then_some(index),
            blobs,
        };
        self.remove(&name);
        self.insert(name, object);
        true
    }

    fn insert(&mut self, name: String, object: StoredObject) {
        self.live_entries.extend(object.entry);
        self.live_entry_bytes += object.entry.map_or(0, |_| object.size);
        self.blobs.extend(object.blobs.iter().map(|blob| (blob.index, *blob)));
        self.objects.insert(name, object);
    }

    fn remove(&mut self, name: &str) {
        let Some(object) = self.objects.remove(name) else { return };
        object.entry.inspect(|entry| _ = self.live_entries.remove(entry));
        self.live_entry_bytes -= object.entry.map_or(0, |_| object.size);
        object.blobs.iter().for_each(|blob| _ = self.blobs.remove(&blob.index));
    }

    pub(crate) fn get(&self, name: &str) -> Option<&StoredObject> {
        self.objects.get(name)
    }

    /// Returns one page of a listing, without the objects' content.
    pub(crate) fn list(&self, request: &ListObjects) -> ObjectListing {
        let prefix = &request.prefix;
        let mut listing = ObjectListing::default();
        let mut after = prefix.max(&request.after).clone();
        while let Some((name, object)) =
            self.objects.range::<str, _>((Bound::Excluded(&*after), Bound::Unbounded)).next()
            && let Some(rest) = name.strip_prefix(prefix)
        {
            if listing.objects.len() == PAGE_OBJECTS {
                listing.continues_after = Some(after);
                break;
            }
            if let Some((folder, _)) = rest.split_once('/').filter(|_| request.groups_folders) {
                listing.folders.push(format!("{prefix}{folder}"));
                after = format!("{prefix}{folder}/{}", char::MAX).max(name.clone());
            } else {
                let StoredObject { size, modified_us, .. } = *object;
                listing.objects.insert(
                    name.clone(),
                    StoredObject { size, modified_us, ..StoredObject::default() },
                );
                after.clone_from(name);
            }
        }
        listing
    }

    /// Returns the first Raft entry that must stay in the log, because it holds an object's content
    /// or has not been applied.
    pub(crate) fn first_needed_entry(&self) -> u64 {
        self.live_entries.first().copied().unwrap_or(self.applied.next_index())
    }

    /// Returns the total size, in bytes, of the objects whose content is in the Raft log.
    pub(crate) fn live_entry_bytes(&self) -> u64 {
        self.live_entry_bytes
    }

    /// Returns the name and the blobs (separately stored parts) of each object that is stored as
    /// blobs.
    pub(crate) fn blobs_by_name(&self) -> Vec<(String, Vec<Blob>)> {
        let objects = self.objects.iter().filter(|(_, object)| !object.blobs.is_empty());
        objects.map(|(name, object)| (name.clone(), object.blobs.clone())).collect()
    }

    /// Returns the blobs (separately stored parts of large objects) that existing objects refer to.
    pub(crate) fn blobs(&self) -> impl Iterator<Item = &Blob> {
        self.blobs.values()
    }

    /// Returns the names of the objects whose content is missing: they lack a blob, or were stored
    /// in a Raft entry before `first_entry`.
    pub(crate) fn names_without_content(
        &self,
        first_entry: u64,
        has_blob: impl Fn(&Blob) -> bool,
    ) -> BTreeSet<String> {
        // Usually no content is missing, which can be seen without a pass over the many small
        // objects.
        if self.first_needed_entry() >= first_entry && self.blobs().all(&has_blob) {
            return BTreeSet::new();
        }
        let lacking = self.objects.iter().filter(|(_, object)| {
            object.entry.is_some_and(|entry| entry < first_entry)
                || !object.blobs.iter().all(&has_blob)
        });
        lacking.map(|(name, _)| name.clone()).collect()
    }

    /// Returns the name of the object that `blob` is a part of.
    pub(crate) fn name_of(&self, blob: &Blob) -> Option<String> {
        self.objects
            .iter()
            .find(|(_, object)| object.blobs.contains(blob))
            .map(|(name, _)| name.clone())
    }

    /// Returns the ids that are reserved for the blobs of unfinished uploads.
    pub(crate) fn reservations(&self) -> impl Iterator<Item = u64> {
        self.reserved.keys().copied()
    }

    /// Returns whether `blob` can be deleted, because no object refers to it or ever will. Call
    /// this only after applying a Raft entry from the group's current incarnation, `epoch`.
    pub(crate) fn is_garbage(&self, blob: &Blob, epoch: u64) -> bool {
        let may_be_pending =
            blob.index >= self.applied.next_index() || self.reserved.contains_key(&blob.index);
        self.blobs.get(&blob.index) != Some(blob) && !(blob.epoch == epoch && may_be_pending)
    }

    /// Drops from an earlier `snapshot` the content of the objects that have been deleted since,
    /// and returns whether it had any. They then look like objects whose entry was purged.
    pub(crate) fn erase_deleted(&self, snapshot: &mut IndexSnapshot) -> bool {
        if snapshot.applied.map(decode_log_id) > self.applied {
            return false;
        }
        let mut has_changed = false;
        for (name, object) in &mut snapshot.objects {
            if !object.data.is_empty() && !self.objects.contains_key(name) {
                object.data = Bytes::new();
                object.entry = Some(0);
                has_changed = true;
            }
        }
        has_changed
    }

    pub(crate) fn into_snapshot(self) -> IndexSnapshot {
        IndexSnapshot {
            applied: self.applied.map(encode_log_id),
            membership: Some(encode_members(self.membership.membership())),
            membership_log_id: self.membership.log_id().map(encode_log_id),
            objects: self.objects,
            reserved: self.reserved,
            clock_us: self.clock_us,
        }
    }

    pub(crate) fn from_snapshot(snapshot: IndexSnapshot) -> ObjectIndex {
        let members = snapshot.membership.map(decode_members).unwrap_or_default();
        let mut index = ObjectIndex {
            applied: snapshot.applied.map(decode_log_id),
            membership: Membership::new(snapshot.membership_log_id.map(decode_log_id), members),
            reserved: snapshot.reserved,
            clock_us: snapshot.clock_us,
            ..ObjectIndex::default()
        };
        snapshot.objects.into_iter().for_each(|(name, object)| index.insert(name, object));
        index
    }
}
