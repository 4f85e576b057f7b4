//! Tests of a replica's files: their exact bytes, and the difference between a torn write and
//! damage.

use super::disk::MemoryDisk;
use crate::blobs::Blobs;
use crate::index::ObjectIndex;
use crate::storage::record::{self, is_damage, read_all};
use crate::storage::{RaftLog, ReplicaDir, Storage};
use crate::types::{Entry, LogId, Proposal, Vote, entry_bytes};
use bytes::Bytes;
use danube_wire::peer::object_command::Command;
use danube_wire::peer::{Blob, IndexSnapshot, ListObjects, ObjectCommand, PutObject};
use futures::TryStreamExt;
use openraft::{EntryPayload, RaftLogReader};
use proptest::collection::vec;
use proptest::prelude::*;
use std::io::IoSlice;
use std::sync::Arc;

const LOG: &str = "/2/raft/00000000000000000000.log";

fn put(index: u64, name: &str, data: &[u8]) -> Entry {
    let put = PutObject { name: name.to_owned(), is_create: true, blobs: Vec::new() };
    let command = ObjectCommand { at_us: 1_700_000_000_000_000, command: Some(Command::Put(put)) };
    let proposal = Proposal { command, data: Bytes::copy_from_slice(data), omitted_len: 0 };
    Entry {
        log_id: LogId::new(Vote::new(3, 7).leader_id, index),
        payload: EntryPayload::Normal(proposal),
    }
}

async fn with_two_entries() -> (ReplicaDir, Arc<Storage>) {
    let dir = ReplicaDir { disk: Arc::new(MemoryDisk::default()), path: "/2".into() };
    dir.reset(7).unwrap();
    let (storage, _) = Storage::open(dir.clone(), 0).unwrap();
    storage.append([put(0, "log/0", b"first"), put(1, "log/1", b"second")]);
    storage.save_state(1, Vote::new_committed(3, 7)).await.unwrap();
    (dir, storage)
}

#[tokio::test(start_paused = true)]
async fn a_reopened_log_is_applied_without_its_content_and_replicated_with_it() {
    let (dir, storage) = with_two_entries().await;
    storage.append((2..10).map(|index| put(index, &format!("log/{index}"), &vec![7; 100_000])));
    storage.sync(storage.last()).await.unwrap();
    let (storage, mut index) = Storage::open(dir, 0).unwrap();
    let mut log = RaftLog { storage };
    let to_apply: Vec<Entry> = log.entries_stream(0..10).await.try_collect().await.unwrap();
    assert!(to_apply.iter().map(entry_bytes).sum::<usize>() < 10_000);

    let mut expected = ObjectIndex::default();
    let mut replicated_bytes = 0;
    for (at, entry) in (0..).zip(to_apply) {
        let complete = log.limited_get_log_entries(at, at + 1).await.unwrap().remove(0);
        replicated_bytes += entry_bytes(&complete);
        expected.apply(complete);
        index.apply(entry);
    }
    assert_eq!(index, expected);
    assert!(replicated_bytes > 800_000);
}

#[tokio::test(start_paused = true)]
async fn opening_a_log_reads_little_more_than_one_entry_at_a_time() {
    let disk = Arc::new(MemoryDisk::default());
    let dir = ReplicaDir { disk: Arc::<MemoryDisk>::clone(&disk), path: "/2".into() };
    dir.reset(7).unwrap();
    let (storage, _) = Storage::open(dir.clone(), u64::MAX).unwrap();
    let sizes = [10, 500_000, 100_000, 100_000, 100_000, 262_000, 0, 500_000].repeat(2);
    let entries = (0..).zip(sizes).map(|(index, len)| put(index, "log/0", &vec![7; len]));
    storage.append(entries);
    storage.sync(storage.last()).await.unwrap();
    let (reopened, _) = Storage::open(dir, u64::MAX).unwrap();
    assert_eq!((reopened.ranges(), reopened.last()), (storage.ranges(), storage.last()));
    assert!(disk.device.lock().largest_read < 501_000);
}

#[tokio::test(start_paused = true)]
async fn the_files_have_the_pinned_bytes() {
    let (dir, storage) = with_two_entries().await;
    let mut index = ObjectIndex::default();
    index.apply(put(0, "log/0", b"first"));
    storage.save_snapshot(index.applied, record::encode(&index.into_snapshot())).await.unwrap();
    let blob = Blob { epoch: 1, index: 5, len: 4, checksum: crc32c::crc32c(b"blob") };
    Blobs::open(dir.clone()).unwrap().write(blob, Bytes::from_static(b"blob")).await.unwrap();
    let mut text = String::new();
    for path in
        ["/2/raft", "/2/blobs"].iter().flat_map(|folder| dir.disk.list(folder.as_ref()).unwrap())
    {
        let bytes = read_all(&*dir.disk.open(&path).unwrap()).unwrap();
        text += &format!(
            "{} {}\n",
            path.display(),
            String::from_iter(bytes.iter().map(|byte| format!("{byte:02x}")))
        );
    }
    expect_test::expect_file!["../../../../docs/formats/golden/replica.hex"].assert_eq(&text);
}

#[tokio::test(start_paused = true)]
async fn every_flip_or_truncation_of_synced_data_is_damage() {
    let (dir, _) = with_two_entries().await;
    for path in dir.disk.list("/2/raft".as_ref()).unwrap() {
        let intact = read_all(&*dir.disk.open(&path).unwrap()).unwrap();
        for at in 0..intact.len() {
            let mut flipped = intact.clone();
            flipped[at] ^= 1 << (at % 8);
            for bytes in [&flipped, &intact[..at]] {
                record::replace_file(&*dir.disk, &path, bytes).unwrap();
                assert!(
                    Storage::open(dir.clone(), 0).is_err_and(|error| is_damage(&error)),
                    "{path:?} {at}"
                );
            }
        }
        record::replace_file(&*dir.disk, &path, &intact).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_torn_write_after_the_synced_entries_is_removed() {
    let (dir, storage) = with_two_entries().await;
    let file = dir.disk.open(LOG.as_ref()).unwrap();
    let len = file.len().unwrap();
    file.write_at(len, &mut [IoSlice::new(b"half of an entry")]).unwrap();
    assert_eq!(Storage::open(dir, 0).unwrap().0.last(), storage.last());
    assert_eq!(file.len().unwrap(), len);
}

#[test]
fn a_listing_respects_prefix_offset_and_folders() {
    let mut index = ObjectIndex::default();
    for (at, name) in (0..).zip(["committed", "log/1/a", "log/1/b", "log/2/a", "log/x", "logs/y"]) {
        assert!(index.apply(put(at, name, b"")));
    }
    assert!(!index.apply(put(6, "log/x", b"")));
    let list = |after: &str, groups_folders| {
        let listed =
            index.list(&ListObjects { prefix: "log/".into(), after: after.into(), groups_folders });
        Vec::from_iter(listed.folders.into_iter().chain(listed.objects.into_keys()))
    };
    assert_eq!(list("", true), ["log/1", "log/2", "log/x"]);
    assert_eq!(list("log/1/a", false), ["log/1/b", "log/2/a", "log/x"]);
}

proptest! {
    #[test]
    fn a_snapshot_round_trips_and_other_bytes_are_rejected(
        objects in vec(("[a-c/]{1,3}", vec(any::<u8>(), 0..400)), 0..8)
    ) {
        let mut index = ObjectIndex::default();
        for (at, (name, data)) in (0..).zip(&objects) {
            index.apply(put(at, name, data));
            prop_assert!(record::decode::<IndexSnapshot>(data).is_none());
        }
        let (decoded, _) = record::decode(&record::encode(&index.clone().into_snapshot())).unwrap();
        prop_assert_eq!(ObjectIndex::from_snapshot(decoded), index);
    }
}
