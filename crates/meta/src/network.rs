//! openraft's network traits, implemented with peer RPCs. A peer counts as unreachable if it
//! refuses the connection or a different broker responds at its address.

use crate::cluster::RaftCluster;
use crate::peers::{
    FromReply, PeerRpc, PeerTransportError, RpcResult, SnapshotChunk, SnapshotResult,
};
use crate::types::Types;
use openraft::BasicNode;
use openraft::error::{
    InstallSnapshotError, NetworkError, RPCError, RaftError, RemoteError, Unreachable,
};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use std::collections::BTreeSet;
use std::io;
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

/// The peers whose last replication RPC failed. All clients share it, because openraft creates new
/// ones for every leadership check.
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
}

type RaftRpcError<E> = RPCError<u64, BasicNode, E>;

impl RaftNetworkFactory<Types> for RaftClientFactory {
    type Network = RaftPeerClient;

    async fn new_client(&mut self, to: u64, at: &BasicNode) -> RaftPeerClient {
        RaftPeerClient {
            cluster: Arc::clone(&self.cluster),
            to,
            address: at.addr.clone(),
            failing: Arc::clone(&self.failing),
        }
    }
}

impl RaftPeerClient {
    async fn call<T: FromReply, E: std::error::Error>(
        &mut self,
        rpc: PeerRpc,
    ) -> Result<T, RaftRpcError<E>> {
        let replicates = !matches!(rpc, PeerRpc::Vote(_));
        let response: Result<RpcResult<T>, PeerTransportError> =
            self.cluster.call_peer((Some(self.to), &self.address), rpc).await;
        let response = match response {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(rejection)) => {
                let why = io::Error::other(crate::cluster::into_fault(rejection).message);
                Err(RPCError::Unreachable(Unreachable::new(&why)))
            }
            Err(error) if error.is_refused => Err(RPCError::Unreachable(Unreachable::new(&error))),
            Err(error) => Err(RPCError::Network(NetworkError::new(&error))),
        };
        if replicates
            && self.failing.record(self.to, response.is_err())
            && let Err(why) = &response
        {
            tracing::warn!(broker = self.to, %why, "failed to replicate the catalog to a broker");
        }
        response
    }
}

impl RaftNetwork<Types> for RaftPeerClient {
    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(UNREACHABLE_BACKOFF))
    }

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RaftRpcError<RaftError<u64>>> {
        self.call(PeerRpc::Append(Box::new(request))).await
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<Types>,
        _: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, RaftRpcError<RaftError<u64, InstallSnapshotError>>>
    {
        let InstallSnapshotRequest { vote, meta, offset, data, done } = request;
        let rpc = PeerRpc::Snapshot(Box::new(SnapshotChunk { vote, meta, offset, done, data }));
        let installed: SnapshotResult = self.call(rpc).await?;
        installed.map(|vote| InstallSnapshotResponse { vote }).map_err(|error| {
            RPCError::RemoteError(RemoteError::new(self.to, RaftError::APIError(error)))
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        _: RPCOption,
    ) -> Result<VoteResponse<u64>, RaftRpcError<RaftError<u64>>> {
        self.call(PeerRpc::Vote(request)).await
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
