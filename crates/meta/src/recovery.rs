//! Forced recovery from a lost quorum, after an operator has declared the other voters permanently
//! gone.
//!
//! Before Raft starts, each survivor appends the same membership entry to its own log, making the
//! survivors the only voters. A normal election then picks the longest log. The cluster is renamed
//! so that RPCs from the excluded brokers are rejected; those brokers are later declared dead like
//! any silent one. The new name is the previous one, a plus sign and a hash, so it shows which
//! cluster it supersedes.
//!
//! Invariant: recovery is refused if an excluded broker responds, and the same survivor list is
//! applied only once, however often it is given.

use crate::cluster::RaftCluster;
use crate::file::{CatalogFile, CatalogFileError, ClusterIdentity};
use crate::log::last_membership;
use crate::peers::{NodeInfo, PeerRpc};
use crate::raft_proto;
use crate::types::{Entry, LogId, Members, Vote};
use danube_core::ids::{FNV_OFFSET_BASIS, fnv1a_64};
use openraft::EntryPayload;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long recovery waits for a response from a broker that the operator declared gone.
const PING_TIMEOUT: Duration = Duration::from_secs(2);
/// Terms to skip for the forced membership entry, so that its log id cannot match a real entry on
/// another broker.
const TERM_GAP: u64 = 1 << 20;

/// Makes the brokers at the `survivors` addresses the only voters, unless they already form a
/// quorum or this list was applied before.
pub(crate) async fn recover(
    cluster: &RaftCluster,
    file: &CatalogFile,
    survivors: &[String],
) -> Result<(), String> {
    let failed = |error: CatalogFileError| {
        format!("failed to access the catalog file during recovery: {error}")
    };
    let survivors: BTreeSet<String> = survivors.iter().cloned().collect();
    let before = cluster.identity().clone();
    if before.recovered == survivors {
        if !survivors.is_empty() {
            tracing::warn!(
                "the seed nodes of the recovery file were applied before, and are ignored; to \
                 force another recovery, start this broker once without the file"
            );
        }
        return Ok(());
    }
    let mut identity = ClusterIdentity { recovered: survivors.clone(), ..before.clone() };
    let latest = if survivors.is_empty() { None } else { last_membership(file).map_err(failed)? };
    let mut forced = None;
    if let Some((last, members)) = latest
        && let Some(voters) = voters(cluster.node, &cluster.address, &members, &survivors)?
    {
        check_excluded_are_down(cluster, &members, &voters).await?;
        let name = format!("{:?} {voters:?}", before.cluster);
        let hash = fnv1a_64(FNV_OFFSET_BASIS, name.as_bytes());
        let previous = before.cluster.as_deref().unwrap_or_default();
        identity.cluster = Some(format!("{previous}+{hash:016x}"));
        tracing::warn!(
            ?voters,
            "forced recovery: the brokers in the recovery file are now the only voters"
        );
        let nodes: BTreeMap<_, _> = members.nodes().map(|(node, at)| (*node, at.clone())).collect();
        let mut log_id = LogId { index: last.index + 1, ..last };
        log_id.leader_id.term += TERM_GAP;
        let voted = file.vote().map_err(failed)?.map_or(0, |vote| vote.leader_id.term);
        let vote = Vote::new(voted.max(log_id.leader_id.term) + 1, cluster.node);
        let payload = EntryPayload::Membership(raft_proto::members(vec![voters], nodes));
        forced = Some((Entry { log_id, payload }, vote));
    }
    file.save_recovery(&identity, forced).map_err(failed)?;
    *cluster.identity() = identity;
    Ok(())
}

/// Resolves the `survivors` addresses to the new voter set. Returns `None` if they already form a
/// quorum.
fn voters(
    me: u64,
    address: &str,
    members: &Members,
    survivors: &BTreeSet<String>,
) -> Result<Option<BTreeSet<u64>>, String> {
    let at = |seed: &String| {
        if seed == address {
            Some(me)
        } else {
            members.nodes().find(|(_, at)| at.addr == *seed).map(|(node, _)| *node)
        }
    };
    let voters: BTreeSet<u64> = survivors.iter().filter_map(at).collect();
    let is_majority = |all: &BTreeSet<u64>| all.intersection(&voters).count() * 2 > all.len();
    if members.get_joint_config().iter().all(is_majority) {
        return Ok(None);
    }
    if let Some(unknown) = survivors.iter().find(|seed| at(seed).is_none()) {
        let addresses: Vec<&str> = members.nodes().map(|(_, at)| &*at.addr).collect();
        return Err(format!(
            "the recovery file names {unknown}, but the cluster's members are at {}; list \
             only surviving members, and add new brokers afterwards",
            addresses.join(", ")
        ));
    }
    if !survivors.contains(address) || members.get_node(&me).is_none() {
        return Err(format!(
            "the recovery file does not list this broker ({address}) as a member; list every \
             surviving broker"
        ));
    }
    Ok(Some(voters))
}

async fn check_excluded_are_down(
    cluster: &RaftCluster,
    members: &Members,
    survivors: &BTreeSet<u64>,
) -> Result<(), String> {
    for (node, at) in members.nodes().filter(|(node, _)| !survivors.contains(node)) {
        let ping = cluster.call_peer::<NodeInfo>(Some(*node), &at.addr, PeerRpc::Identify);
        if let Ok(Ok(Ok(_))) = tokio::time::timeout(PING_TIMEOUT, ping).await {
            return Err(format!(
                "the recovery file omits broker {node}, but it responds at {}; add it to the \
                 file or stop it permanently. Nothing was changed",
                at.addr
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use openraft::BasicNode;

    #[test]
    fn recovery_needs_a_minority_of_known_members_that_includes_this_broker() {
        let nodes =
            (1..).zip(["a", "b", "c", "learner"]).map(|(node, at)| (node, BasicNode::new(at)));
        let members =
            raft_proto::members(vec![[1, 2, 3].into()], nodes.collect::<BTreeMap<u64, _>>());
        let voters_for = |survivors: &[&str]| {
            voters(
                1,
                "a",
                &members,
                &survivors.iter().map(|address| (*address).to_owned()).collect(),
            )
        };
        assert_eq!(voters_for(&["a"]), Ok(Some([1].into())));
        assert_eq!(voters_for(&["a", "learner"]), Ok(Some([1, 4].into())));
        assert_eq!(
            voters_for(&["a", "b", "replaced"]),
            Ok(None),
            "an exported recovery file lists a quorum"
        );
        assert!(voters_for(&["a", "new"]).unwrap_err().contains("names new"));
        assert!(voters_for(&["b"]).unwrap_err().contains("does not list this broker"));
    }
}
