//! Runs openraft's storage test suite, and pins the stored format of Raft records.

use super::*;
use crate::types::{Entry, LogId, Membership, SnapshotMeta, Vote};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{BasicNode, EntryPayload};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::fmt::Debug;
use tempfile::TempDir;

struct Builder;

impl StoreBuilder<crate::types::Types, RaftLogStore, CatalogStateMachine, TempDir> for Builder {
    async fn build(
        &self,
    ) -> Result<
        (TempDir, RaftLogStore, CatalogStateMachine),
        openraft::StorageError<crate::types::Types>,
    > {
        let dir = tempfile::tempdir().expect("a directory");
        let file = Arc::new(CatalogFile::open(dir.path(), 0).expect("the file opens"));
        let published = Arc::new(PublishedState::new());
        let machine = CatalogStateMachine::load(Arc::clone(&file), Arc::clone(&published))
            .expect("the file is intact")
            .expect("there is no snapshot");
        Ok((dir, RaftLogStore::new(file, published), machine))
    }
}

#[tokio::test]
async fn storage_passes_the_openraft_suite() {
    Suite::test_all(Builder).await.expect("the openraft storage suite passes");
}

fn id(term: u64, index: u64) -> LogId {
    crate::raft_proto::log_id(term, 1, index)
}

#[tokio::test]
async fn an_append_is_limited_by_bytes_but_has_at_least_one_entry() {
    use openraft::RaftLogReader;
    let dir = tempfile::tempdir().expect("a directory");
    let file = Arc::new(CatalogFile::open(dir.path(), 1).expect("the file opens"));
    for (index, len) in (0..).zip([100_000, 100_000, 100_000, 600_000, 10, 10]) {
        let batch = CommandBatch { commands: vec![serde_json::json!("x".repeat(len)).into()] };
        let entry = Entry { log_id: id(1, index), payload: EntryPayload::Normal(batch) };
        file.append(&[entry]).expect("written");
    }
    let mut log = RaftLogStore::new(file, Arc::new(PublishedState::new()));
    for (start, expected) in [(0, 2), (2, 1), (3, 1), (4, 2)] {
        let entries = log.limited_get_log_entries(start, 6).await.expect("the log is intact");
        assert_eq!((entries[0].log_id.index, entries.len()), (start, expected));
    }
}

fn check<T: Serialize + DeserializeOwned + PartialEq + Debug>(pinned: &str, record: &T) {
    assert_eq!(serde_json::to_string(record).expect("plain data"), pinned);
    assert_eq!(&serde_json::from_str::<T>(pinned).expect("our own JSON"), record);
}

/// openraft defines the format of these records. A failure means that an openraft upgrade can no
/// longer read the files of the last release.
#[test]
fn the_stored_form_of_the_records_is_pinned() {
    let pinned = include_str!("../../../../docs/formats/golden/raft-records.jsonl");
    let lines: Vec<&str> = pinned.lines().collect();
    let [vote, blank, commands, membership, purged, snapshot] = lines[..] else {
        panic!("six records, not {}", lines.len());
    };
    check(vote, &Vote::new_committed(2, 1));
    check(blank, &Entry { log_id: id(2, 7), payload: EntryPayload::Blank });
    let command =
        danube_catalog::change::Command::new(StartIncarnation {}.into(), WallMs(5)).encode();
    let batch = CommandBatch { commands: vec![command.into()] };
    check(commands, &Entry { log_id: id(2, 8), payload: EntryPayload::Normal(batch) });
    let single_voter =
        crate::raft_proto::members(vec![[1].into()], BTreeMap::from([(1, BasicNode::new(""))]));
    let payload = EntryPayload::Membership(single_voter.clone());
    check(membership, &Entry { log_id: id(0, 0), payload });
    check(purged, &id(2, 6));
    let meta = SnapshotMeta {
        last_log_id: Some(id(2, 8)),
        last_membership: Membership::new(Some(id(0, 0)), single_voter),
    };
    // The snapshot id must be there for earlier releases, but its value means nothing.
    assert_eq!(serde_json::from_str::<SnapshotMeta>(snapshot).expect("it is readable"), meta);
    check(&snapshot.replace("2-1-8", ""), &meta);
}
