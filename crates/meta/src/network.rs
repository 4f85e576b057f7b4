//! openraft's network traits, implemented with peer RPCs. An RPC has no deadline, so that a slow
//! link or disk delays it without making openraft send it again.

use crate::cluster::{RaftCluster, into_fault};
use crate::peers::{FromReply, PeerRpc, PeerTransportError, RpcResult};
use crate::raft_proto::{decode_append_result, encode_append};
use crate::raft_snapshot::SnapshotSender;
use crate::types::{Snapshot, Types, Vote};
use openraft::BasicNode;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// Backoff between attempts to reach an unreachable peer. It is short because these attempts also
/// detect that a broker has died or returned.
const UNREACHABLE_BACKOFF: Duration = Duration::from_millis(150);

/// Creates a Raft RPC client for each peer.
#[derive(Debug, Clone)]
pub(crate) struct RaftClientFactory {
    cluster: Arc<RaftCluster>,
    failing: Arc<FailingPeers>,
}

impl RaftClientFactory {
    pub(crate) fn new(cluster: Arc<RaftCluster>) -> RaftClientFactory {
        RaftClientFactory { cluster, failing: Arc::default() }
    }
}

/// The peers whose last replication RPC failed. All clients share it, because openraft has separate
/// ones for heartbeats, appends and snapshots.
#[derive(Debug, Default)]
struct FailingPeers(Mutex<BTreeSet<u64>>);

impl FailingPeers {
    /// Records the result of an RPC, and returns whether it is the first of a series of failures.
    fn record(&self, peer: u64, has_failed: bool) -> bool {
        let mut failing = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !has_failed {
            failing.remove(&peer);
        }
        has_failed && failing.insert(peer)
    }
}

/// Sends Raft RPCs to one peer.
#[derive(Debug)]
pub(crate) struct RaftPeerClient {
    cluster: Arc<RaftCluster>,
    to: u64,
    address: String,
    failing: Arc<FailingPeers>,
    snapshots: SnapshotSender,
}

fn unreachable(why: impl ToString) -> RPCError<Types> {
    RPCError::Unreachable(Unreachable::from_string(why))
}

impl RaftNetworkFactory<Types> for RaftClientFactory {
    type Network = RaftPeerClient;

    async fn new_client(&mut self, to: u64, at: &BasicNode) -> RaftPeerClient {
        RaftPeerClient {
            cluster: Arc::clone(&self.cluster),
            to,
            address: at.addr.clone(),
            failing: Arc::clone(&self.failing),
            snapshots: SnapshotSender::default(),
        }
    }
}

impl RaftPeerClient {
    async fn exchange<T: FromReply>(
        &self,
        rpc: PeerRpc,
    ) -> Result<RpcResult<T>, PeerTransportError> {
        // A leader that cannot store anything must fall silent, so that the others replace it.
        if let Err(rejection) = self.cluster.check_disk() {
            return Ok(Err(rejection));
        }
        self.cluster.call_peer(Some(self.to), &self.address, rpc).await
    }

    async fn call<T: FromReply>(&self, rpc: PeerRpc) -> Result<T, String> {
        let response = self.exchange(rpc).await.map_err(|error| error.why)?;
        response.map_err(|rejection| into_fault(rejection).message)
    }

    /// Sends a replication RPC with [`call`](Self::call), and logs the first of a series of
    /// failures.
    async fn replicate<T: FromReply>(&self, rpc: PeerRpc) -> Result<T, String> {
        let response = self.call(rpc).await;
        if self.failing.record(self.to, response.is_err())
            && let Err(why) = &response
        {
            tracing::warn!(broker = self.to, %why, "failed to replicate the catalog to a broker");
        }
        response
    }
}

impl RaftNetworkV2<Types> for RaftPeerClient {
    type SnapshotData = Vec<u8>;

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(UNREACHABLE_BACKOFF)))
    }

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let result = self.replicate(PeerRpc::Append(encode_append(&request))).await;
        result.and_then(|result| decode_append_result(result, &request)).map_err(unreachable)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let mut sender = std::mem::take(&mut self.snapshots);
        let call = |chunk| self.replicate(PeerRpc::Snapshot(Box::new(chunk)));
        let response = sender.send(vote, snapshot, cancel, call).await;
        self.snapshots = sender;
        response
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.call(PeerRpc::Vote(request)).await.map_err(unreachable)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.call(PeerRpc::PreVote(request)).await.map_err(unreachable)
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        self.call(PeerRpc::TransferLeader(request)).await.map(Ok).map_err(unreachable)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_of_a_series_of_failures_is_reported_for_each_peer() {
        let failing = FailingPeers::default();
        let results = [(1, true), (1, true), (2, true), (1, false), (2, true), (1, true)];
        let reported = results.map(|(peer, has_failed)| failing.record(peer, has_failed));
        assert_eq!(reported, [true, false, true, false, false, true]);
    }
}
