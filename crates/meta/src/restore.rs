//! A catalog that comes from elsewhere, as the first one of a new directory.
//!
//! Law: where there is a catalog, it stays. The new log begins behind this one, so whoever joins later is sent it.

use crate::error::MetaError;
use crate::file::{FILE, File};
use crate::types::{LogId, Membership, SnapshotMeta, Vote};
use danube_catalog::Catalog;
use danube_core::NodeId;
use openraft::{BasicNode, CommittedLeaderId};
use std::collections::BTreeMap;
use std::path::Path;

/// Has a broker that begins in `dir` be `node`, and begin with `catalog`. It alone has a vote; other brokers that the catalog
/// knows belong to its cluster, and are given up as nothing is heard of them.
///
/// # Errors
/// There is a catalog already, or the directory cannot be written.
pub fn restore(dir: &Path, catalog: &Catalog, NodeId(node): NodeId) -> Result<(), MetaError> {
    if dir.join(FILE).exists() {
        let why = "there is a catalog already".to_owned();
        return Err(MetaError::NotStarted { dir: dir.to_path_buf(), why });
    }
    let file = File::open(dir, node)?;
    let others = catalog.brokers().map(|(other, it)| (other.0, BasicNode::new(&it.at.raft)));
    let nodes: BTreeMap<_, _> = others.chain([(node, BasicNode::default())]).collect();
    let at = LogId::new(CommittedLeaderId::new(1, node), 1);
    let members = openraft::Membership::new(vec![[node].into()], nodes);
    let meta = SnapshotMeta {
        last_log_id: Some(at),
        last_membership: Membership::new(Some(at), members),
        snapshot_id: "restored".to_owned(),
    };
    file.save_snapshot(&meta, catalog.level(), &catalog.encode())
        .and_then(|()| file.purge(&at))
        .and_then(|()| file.save_vote(&Vote::new(2, node)))
        .map_err(|error| file.error("write", &error))
}
