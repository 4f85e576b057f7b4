//! Forced recovery from a lost quorum, after an operator has declared the other voters permanently
//! gone.
//!
//! Before Raft starts, each survivor appends the same membership entry to its own log, making the
//! survivors the only voters. A normal election then picks the longest log. The cluster is renamed
//! so that RPCs from the excluded brokers are rejected; those brokers are later declared dead like
//! any silent one.
//!
//! Invariant: recovery is refused if an excluded broker responds, and the same survivor list is
//! applied only once, however often it is given.

use crate::cluster::Cluster;
use crate::file::{File, FileError, Identity};
use crate::peers::{Ask, Who};
use crate::types::{Entry, LogId, Vote};
use danube_core::ids::{FNV_OFFSET_BASIS, fnv1a_64};
use openraft::{BasicNode, EntryPayload, Membership};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long recovery waits for a response from a broker that the operator declared gone.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Terms to skip for the forced membership entry, so that its log id cannot match a real entry on
/// another broker.
const TERMS_APART: u64 = 1 << 20;

type Members = Membership<u64, BasicNode>;

/// Makes the brokers at the `survivors` addresses the only voters, unless they already form a
/// quorum or this list was applied before.
pub(crate) async fn recover(
    cluster: &Cluster,
    file: &File,
    named: &[String],
) -> Result<(), String> {
    let failed =
        |error: FileError| format!("failed to access the catalog file during recovery: {error}");
    let named: BTreeSet<String> = named.iter().cloned().collect();
    let before = cluster.identity().clone();
    if before.recovered == named {
        return Ok(());
    }
    let mut identity = Identity { recovered: named.clone(), ..before.clone() };
    let known = if named.is_empty() { None } else { last_known(file).map_err(failed)? };
    let mut forced = None;
    if let Some((last, members)) = known
        && let Some(voters) = voters((cluster.node, &cluster.address), &members, &named)?
    {
        check_gone(cluster, &members, &voters).await?;
        let name = format!("{:?} {voters:?}", before.cluster);
        identity.cluster = Some(format!("{:016x}", fnv1a_64(FNV_OFFSET_BASIS, name.as_bytes())));
        tracing::warn!(
            ?voters,
            "forced recovery: the brokers in the recovery file are now the only voters"
        );
        let nodes: BTreeMap<_, _> = members.nodes().map(|(node, at)| (*node, at.clone())).collect();
        let mut log_id = LogId { index: last.index + 1, ..last };
        log_id.leader_id.term += TERMS_APART;
        let voted = file.vote().map_err(failed)?.map_or(0, |vote| vote.leader_id().term);
        let vote = Vote::new(voted.max(log_id.leader_id.term) + 1, cluster.node);
        let payload = EntryPayload::Membership(Members::new(vec![voters], nodes));
        forced = Some((Entry { log_id, payload }, vote));
    }
    file.save_recovery(&identity, forced).map_err(failed)?;
    *cluster.identity() = identity;
    Ok(())
}

/// Returns the last Raft log id and the membership in effect at that entry.
fn last_known(file: &File) -> Result<Option<(LogId, Members)>, FileError> {
    let snapshot = file.snapshot_meta()?.unwrap_or_default();
    let mut known =
        snapshot.last_log_id.map(|at| (at, snapshot.last_membership.membership().clone()));
    for entry in file.entries(snapshot.last_log_id.map_or(0, |at| at.index + 1)..)? {
        known = match entry.payload {
            EntryPayload::Membership(members) => Some((entry.log_id, members)),
            _ => known.map(|(_, members)| (entry.log_id, members)),
        };
    }
    Ok(known)
}

/// Resolves the `survivors` addresses to the new voter set. Returns `None` if they already form a
/// quorum.
fn voters(
    (me, address): (u64, &str),
    members: &Members,
    named: &BTreeSet<String>,
) -> Result<Option<BTreeSet<u64>>, String> {
    let at = |seed: &String| match seed == address {
        true => Some(me),
        false => members.nodes().find(|(_, at)| at.addr == *seed).map(|(node, _)| *node),
    };
    let voters: BTreeSet<u64> = named.iter().filter_map(at).collect();
    let is_majority = |all: &BTreeSet<u64>| all.intersection(&voters).count() * 2 > all.len();
    if members.get_joint_config().iter().all(is_majority) {
        return Ok(None);
    }
    if let Some(unknown) = named.iter().find(|seed| at(seed).is_none()) {
        let known: Vec<&str> = members.nodes().map(|(_, at)| &*at.addr).collect();
        return Err(format!(
            "the recovery file names {unknown}, but the cluster's members are at {}; list \
             only surviving members, and add new brokers afterwards",
            known.join(", ")
        ));
    }
    if !named.contains(address) || members.get_node(&me).is_none() {
        return Err(format!(
            "the recovery file does not list this broker ({address}) as a member; list every \
             surviving broker"
        ));
    }
    Ok(Some(voters))
}

async fn check_gone(
    cluster: &Cluster,
    members: &Members,
    left: &BTreeSet<u64>,
) -> Result<(), String> {
    for (node, at) in members.nodes().filter(|(node, _)| !left.contains(node)) {
        let asked = cluster.ask::<Who>((Some(*node), &at.addr), Ask::Who, &[]);
        if let Ok(Ok(Ok(_))) = tokio::time::timeout(ANSWER_TIMEOUT, asked).await {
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

    #[test]
    fn only_a_minority_of_known_brokers_with_this_one_gets_the_votes() {
        let nodes =
            (1..).zip(["a", "b", "c", "learner"]).map(|(node, at)| (node, BasicNode::new(at)));
        let members = Members::new(vec![[1, 2, 3].into()], nodes.collect::<BTreeMap<u64, _>>());
        let of = |named: &[&str]| {
            voters((1, "a"), &members, &named.iter().map(|it| (*it).to_owned()).collect())
        };
        assert_eq!(of(&["a"]), Ok(Some([1].into())));
        assert_eq!(of(&["a", "learner"]), Ok(Some([1, 4].into())));
        assert_eq!(
            of(&["a", "b", "replaced"]),
            Ok(None),
            "an exported recovery file lists a quorum"
        );
        assert!(of(&["a", "new"]).unwrap_err().contains("names new"));
        assert!(of(&["b"]).unwrap_err().contains("does not list this broker"));
    }
}
