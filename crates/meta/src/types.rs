//! openraft type configuration and aliases.

use danube_catalog::change::Outcome;
use danube_core::Fault;
use serde::{Deserialize, Serialize};
use std::io::Cursor;

openraft::declare_raft_types!(
    /// The request, response and node types that the catalog uses with openraft.
    pub(crate) Types:
        D = CommandBatch,
        R = Vec<Result<Outcome, Fault>>,
        NodeId = u64,
        Node = openraft::BasicNode,
        Entry = openraft::Entry<Types>,
        SnapshotData = Cursor<Vec<u8>>,
);

/// Catalog commands that share one Raft log entry and therefore one fsync.
///
/// Commands stay encoded until they are applied, so a broker can store and replicate commands from
/// a newer version and stops only when it must apply one.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct CommandBatch {
    /// Commands encoded by [`Command::encode`](danube_catalog::change::Command::encode).
    pub commands: Vec<serde_json::Value>,
}

pub(crate) type Entry = openraft::Entry<Types>;
pub(crate) type LogId = openraft::LogId<u64>;
pub(crate) type Vote = openraft::Vote<u64>;
pub(crate) type Members = openraft::Membership<u64, openraft::BasicNode>;
pub(crate) type Membership = openraft::StoredMembership<u64, openraft::BasicNode>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<u64, openraft::BasicNode>;
pub(crate) type Snapshot = openraft::Snapshot<Types>;
pub(crate) type StorageError = openraft::StorageError<u64>;
pub(crate) type RaftMetrics = openraft::RaftMetrics<u64, openraft::BasicNode>;
pub(crate) type Raft = openraft::Raft<Types>;
