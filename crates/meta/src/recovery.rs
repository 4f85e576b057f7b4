//! Going on with fewer voters than a majority, because a person says that the others are gone for good.
//!
//! Each broker that is left adds the same change to its own log, before its engine runs: those who were named have a vote, the
//! others have none. Then the one with the longest log is elected as ever. The cluster gets another name, so that no letter of a
//! broker counts that was not told. What this leaves to others: the brokers that are gone, which are given up like any
//! that is silent.
//!
//! Law: no vote is taken from a broker that answers, and a list that is given at every start is followed once.

use crate::cluster::Cluster;
use crate::file::{File, FileError, Identity};
use crate::peers::{Ask, Who};
use crate::types::{Entry, LogId, Vote};
use danube_core::ids::{FNV_OFFSET_BASIS, fnv1a_64};
use openraft::{BasicNode, EntryPayload, Membership};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a broker that is said to be gone may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The change is so many terms after the entry before it, so that no other broker has a real entry with its id.
const TERMS_APART: u64 = 1 << 20;

type Members = Membership<u64, BasicNode>;

/// Leaves the votes to the brokers at the addresses `named`, unless they are a majority anyway.
pub(crate) async fn recover(
    cluster: &Cluster,
    file: &File,
    named: &[String],
) -> Result<(), String> {
    let failed = |error: FileError| format!("the catalog's file: {error}");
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
        tracing::warn!(?voters, "the recovery file takes the vote from all other brokers");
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

/// The end of the log, and who belongs to the cluster there.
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

/// The brokers at the addresses `named`; `None` where they can decide as it is.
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
            "the recovery file names {unknown}, and its cluster has brokers at {}; name those that are left, and \
             start new ones afterwards",
            known.join(", ")
        ));
    }
    if !named.contains(address) || members.get_node(&me).is_none() {
        return Err(format!(
            "the recovery file leaves no vote to this broker, which is at {address}; name every broker that is left"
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
                "the recovery file takes broker {node} for gone, and it answers at {}; name it too, or stop it for \
                 good. Nothing was changed",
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
        assert_eq!(of(&["a", "b", "replaced"]), Ok(None), "as an exported file has them");
        assert!(of(&["a", "new"]).unwrap_err().contains("names new"));
        assert!(of(&["b"]).unwrap_err().contains("no vote to this broker"));
    }
}
