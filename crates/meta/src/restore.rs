//! Initializes a new catalog directory from a restored catalog.
//!
//! The catalog is stored as a snapshot and the Raft log starts after it, so brokers that join later
//! receive the snapshot. An existing catalog is never overwritten.

use crate::error::MetaError;
use crate::file::{CatalogFile, ClusterIdentity};
use crate::raft_proto::{log_id, members};
use crate::types::{Membership, SnapshotMeta, Vote};
use danube_catalog::Catalog;
use danube_core::NodeId;
use openraft::BasicNode;
use std::collections::BTreeMap;
use std::path::Path;

/// Creates a catalog file in `dir` that holds `catalog`, with `node` as the only voter. Other
/// brokers in the catalog become learners, and are declared dead if they stay silent. With
/// `cluster`, the catalog belongs to the cluster of that name and opens only in cluster mode.
///
/// # Errors
/// Fails if `dir` already holds a catalog or cannot be written.
pub fn restore(
    dir: &Path,
    catalog: &Catalog,
    NodeId(node): NodeId,
    cluster: Option<&str>,
) -> Result<(), MetaError> {
    if CatalogFile::exists(dir)? {
        let why = "a catalog already exists in this directory".to_owned();
        return Err(MetaError::NotStarted { dir: dir.to_path_buf(), why });
    }
    let file = CatalogFile::open(dir, node)?;
    let others =
        catalog.brokers().map(|(other, broker)| (other.0, BasicNode::new(&broker.at.raft)));
    let nodes: BTreeMap<_, _> = others.chain([(node, BasicNode::new(""))]).collect();
    let at = log_id(1, node, 1);
    let members = members(vec![[node].into()], nodes);
    let meta =
        SnapshotMeta { last_log_id: Some(at), last_membership: Membership::new(Some(at), members) };
    let identity = ClusterIdentity { cluster: cluster.map(Into::into), ..Default::default() };
    file.save_identity(&identity)
        .and_then(|()| file.save_snapshot(&meta, catalog.level(), &catalog.encode()))
        .and_then(|()| file.purge(&at))
        .and_then(|()| file.save_vote(&Vote::new(2, node)))
        .map_err(|error| file.error("write", &error))
}
