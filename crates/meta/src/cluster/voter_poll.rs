//! Asks the other voters for their vote and last log id while this broker starts.

use crate::cluster::addresses::{IDENTIFY_TIMEOUT, member_at};
use crate::cluster::{RaftCluster, into_fault};
use crate::peers::PeerRpc;
use crate::types::{Members, Types, Vote};
use openraft::raft::{VoteRequest, VoteResponse};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The result of polling each broker, by node id.
pub(crate) type Poll = BTreeMap<u64, PolledBroker>;

#[derive(Debug)]
pub(crate) struct PolledBroker {
    pub(crate) address: String,
    /// The error has a cause unless the connection was refused or timed out.
    pub(crate) status: Result<VoteResponse<Types>, Option<String>>,
}

/// Returns a vote request that is too low to change anything. Brokers of every release respond
/// with their vote and their last log id.
pub(crate) fn status_request() -> VoteRequest<Types> {
    VoteRequest::new(Vote::new(0, 0), None)
}

pub(crate) fn is_only_voter(me: u64, configs: &[BTreeSet<u64>]) -> bool {
    !configs.is_empty() && configs.iter().flatten().all(|voter| *voter == me)
}

/// Polls the other voters. If there are none, polls the learners and the seed nodes, because
/// `members` may be from before the cluster grew.
pub(crate) async fn poll(cluster: &Arc<RaftCluster>, members: &Members) -> Poll {
    let polls_all = is_only_voter(cluster.node, members.get_joint_config());
    let voters: BTreeSet<u64> = members.voter_ids().collect();
    let mut polls = JoinSet::new();
    for (&node, at) in members.nodes() {
        if node != cluster.node && (polls_all || voters.contains(&node)) {
            let cluster = Arc::clone(cluster);
            let address = at.addr.clone();
            polls.spawn(async move { Some((node, poll_one(&cluster, node, address).await)) });
        }
    }
    for seed in cluster.seeds.iter().filter(|seed| polls_all && **seed != cluster.address) {
        let cluster = Arc::clone(cluster);
        let address = seed.clone();
        polls.spawn(async move {
            let node = member_at(&cluster, &address).await.filter(|node| *node != cluster.node)?;
            Some((node, poll_one(&cluster, node, address).await))
        });
    }
    let mut results: Vec<_> = polls.join_all().await.into_iter().flatten().collect();
    // A broker that was polled at two addresses keeps its last result.
    results.sort_by_key(|(_, broker)| broker.status.is_ok());
    results.into_iter().collect()
}

async fn poll_one(cluster: &RaftCluster, node: u64, address: String) -> PolledBroker {
    let call = cluster.call_peer(Some(node), &address, PeerRpc::Vote(status_request()));
    let status = match timeout(IDENTIFY_TIMEOUT, call).await {
        Ok(Ok(response)) => response.map_err(|rejection| Some(into_fault(rejection).message)),
        Ok(Err(error)) => Err((!error.is_refused).then_some(error.why)),
        Err(_) => Err(None),
    };
    PolledBroker { address, status }
}
