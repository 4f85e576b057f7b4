//! Runs openraft's storage test suite, and pins the stored format of Raft records.

use super::*;
use crate::types::{Entry, LogId, Membership, SnapshotMeta, Vote};
use openraft::testing::{StoreBuilder, Suite};
use openraft::{BasicNode, CommittedLeaderId, EntryPayload};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::fmt::Debug;
use tempfile::TempDir;

struct Builder;

impl StoreBuilder<crate::types::Types, RaftLogStore, CatalogStateMachine, TempDir> for Builder {
    async fn build(
        &self,
    ) -> Result<(TempDir, RaftLogStore, CatalogStateMachine), crate::types::StorageError> {
        let dir = tempfile::tempdir().expect("a directory");
        let file = Arc::new(CatalogFile::open(dir.path(), 0).expect("the file opens"));
        let machine = CatalogStateMachine::load(Arc::clone(&file), Arc::new(PublishedState::new()))
            .expect("the file is intact")
            .expect("there is no snapshot");
        Ok((dir, RaftLogStore::new(file), machine))
    }
}

#[test]
fn storage_passes_the_openraft_suite() {
    Suite::test_all(Builder).expect("the openraft storage suite passes");
}

fn id(term: u64, index: u64) -> LogId {
    LogId { leader_id: CommittedLeaderId::new(term, 1), index }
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
    let batch = CommandBatch { commands: vec![command] };
    check(commands, &Entry { log_id: id(2, 8), payload: EntryPayload::Normal(batch) });
    let single_voter =
        openraft::Membership::new(vec![[1].into()], BTreeMap::from([(1, BasicNode::default())]));
    let payload = EntryPayload::Membership(single_voter.clone());
    check(membership, &Entry { log_id: id(0, 0), payload });
    check(purged, &id(2, 6));
    let meta = SnapshotMeta {
        last_log_id: Some(id(2, 8)),
        last_membership: Membership::new(Some(id(0, 0)), single_voter),
        snapshot_id: "2-1-8".to_owned(),
    };
    check(snapshot, &meta);
}
