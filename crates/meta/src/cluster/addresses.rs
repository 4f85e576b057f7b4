//! Handles brokers whose address differs from the one in the Raft membership.
//!
//! Recording a new address needs a leader, and electing one needs the voters' addresses. A starting
//! broker therefore looks for unreachable members at the seed addresses.

use crate::cluster::RaftCluster;
use crate::file::CatalogFile;
use crate::log::last_membership;
use crate::peers::{MembershipChange, NodeInfo, PeerRpc};
use crate::startup_wait::WaitReporter;
use crate::state_machine::Raft;
use openraft::async_runtime::WatchReceiver;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Timeout of an RPC that only asks a broker for its identity or status.
pub(crate) const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between searches for moved members, and between attempts to record a new address.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between a new broker's requests to join, and the timeout of one.
pub(crate) const JOIN_INTERVAL: Duration = Duration::from_secs(2);

/// The members that were found at a seed address instead of their registered one.
#[derive(Debug, Default)]
pub(crate) struct MovedMembers(Mutex<BTreeMap<u64, Move>>);

#[derive(Debug)]
struct Move {
    registered: String,
    found_at: String,
}

impl MovedMembers {
    /// Returns where `node` was found, unless it has registered another address since.
    pub(crate) fn found_at(&self, node: u64, registered: &str) -> Option<String> {
        let moves = self.lock();
        let moved = moves.get(&node).filter(|moved| moved.registered == registered)?;
        Some(moved.found_at.clone())
    }

    pub(crate) fn forget(&self, node: u64) {
        self.lock().remove(&node);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Move>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the identity of the broker at `address`, if one responds in time.
pub(crate) async fn identify(cluster: &RaftCluster, address: &str) -> Option<NodeInfo> {
    let response = cluster.call_peer(None, address, PeerRpc::Identify);
    timeout(IDENTIFY_TIMEOUT, response).await.ok()?.ok()?.ok()
}

/// Returns the node id of the broker at `address`, if it responds and belongs to this cluster.
pub(crate) async fn member_at(cluster: &RaftCluster, address: &str) -> Option<u64> {
    let info = identify(cluster, address).await?;
    (info.cluster == cluster.identity().cluster).then_some(info.node)
}

/// Fails if this broker's address has changed and its node id still responds at the registered
/// one. Must be called before this broker serves RPCs, because both addresses may lead to it.
pub(crate) async fn check_id_is_unused(
    cluster: &RaftCluster,
    file: &CatalogFile,
) -> Result<(), String> {
    let latest = last_membership(file).map_err(|error| error.to_string())?;
    let registered = latest.and_then(|(_, members)| members.get_node(&cluster.node).cloned());
    let registered = registered.map(|at| at.addr).unwrap_or_default();
    let has_moved = !registered.is_empty() && registered != cluster.address;
    if has_moved && member_at(cluster, &registered).await == Some(cluster.node) {
        return Err(format!(
            "it belongs to broker {}, which is running at {registered}, so this data directory is \
             a copy; stop that broker first, or start this one with an empty data directory",
            cluster.node
        ));
    }
    Ok(())
}

/// Searches the seed addresses for members that do not respond at their registered address. Runs
/// until it is cancelled.
pub(crate) async fn find_moved_members(cluster: &RaftCluster, raft: &Raft) {
    loop {
        for seed in cluster.seeds.iter().filter(|seed| **seed != cluster.address) {
            let Some(node) = member_at(cluster, seed).await else { continue };
            let members = Arc::clone(&raft.metrics().borrow_watched().membership_config);
            if let Some(registered) = members.membership().get_node(&node)
                && node != cluster.node
                && registered.addr != *seed
                && cluster.moved.found_at(node, &registered.addr).as_ref() != Some(seed)
                && member_at(cluster, &registered.addr).await != Some(node)
            {
                tracing::info!(broker = node, address = seed, "found a broker at a new address");
                let moved = Move { registered: registered.addr.clone(), found_at: seed.clone() };
                cluster.moved.lock().insert(node, moved);
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Updates this node's address in the Raft membership if it has changed, retrying until a leader
/// accepts it.
pub(crate) async fn update_own_address(
    cluster: &Arc<RaftCluster>,
    raft: &Raft,
    reporter: &WaitReporter,
) {
    let add_self = MembershipChange::Add { node: cluster.node, address: cluster.address.clone() };
    loop {
        let members = Arc::clone(&raft.metrics().borrow_watched().membership_config);
        let registered = members.membership().get_node(&cluster.node);
        if registered.is_none_or(|registered| registered.addr == cluster.address) {
            return;
        }
        let is_only_voter = members.voter_ids().all(|voter| voter == cluster.node);
        if (is_only_voter || cluster.is_leader())
            && cluster.change_membership(&add_self).await.is_ok()
        {
            return;
        }
        // The leader cannot reach this broker to make itself known, so ask every member.
        for (node, at) in members.nodes().filter(|(node, _)| **node != cluster.node) {
            let rpc = PeerRpc::ChangeMembership(add_self.clone());
            let request = cluster.call_peer::<()>(Some(*node), &at.addr, rpc);
            if let Ok(Ok(Ok(()))) = timeout(JOIN_INTERVAL, request).await {
                return;
            }
        }
        reporter.set_step(
            "this broker's address has changed; waiting for a leader to record the new one. If \
             other brokers have moved too, list their new addresses in --seed-nodes",
        );
        sleep(RETRY_INTERVAL).await;
    }
}

/// Repeats a new broker's join request until the future is dropped. One request is not enough,
/// because a leader may replicate the new membership and be deposed before committing it.
pub(crate) async fn repeat_join_request(cluster: &RaftCluster, raft: &Raft) {
    let add_self = MembershipChange::Add { node: cluster.node, address: cluster.address.clone() };
    loop {
        sleep(JOIN_INTERVAL).await;
        if cluster.identity().cluster.is_none() {
            continue;
        }
        let members = Arc::clone(&raft.metrics().borrow_watched().membership_config);
        let known = members.nodes().map(|(_, at)| &at.addr);
        let addresses = BTreeSet::from_iter(known.chain(&cluster.seeds));
        for address in addresses.into_iter().filter(|address| **address != cluster.address) {
            let rpc = PeerRpc::ChangeMembership(add_self.clone());
            // Only the leader accepts the request to join, so errors are ignored.
            let _ = timeout(JOIN_INTERVAL, cluster.call_peer::<()>(None, address, rpc)).await;
        }
    }
}
