//! RPCs to the other replicas of a group, and openraft's network traits on top of them.

use crate::environment::Cluster;
use crate::storage::Storage;
use crate::types::{LogId, Types, broker_at};
use danube_core::{Fault, NodeId};
use danube_meta::raft_proto::{self, SnapshotChunk};
use danube_wire::peer::ReplicaRequest;
use danube_wire::peer::replica_request::Rpc;
use danube_wire::peer::replica_response::Reply;
use openraft::error::{InstallSnapshotError, RPCError, RaftError, RemoteError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use openraft::{BasicNode, EntryPayload};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Delay between attempts to reach a replica.
const UNREACHABLE_BACKOFF: Duration = Duration::from_millis(100);
/// How long after an append the leader sends no RPC that would only announce its commit.
const COMMIT_NOTICE_DELAY: Duration = Duration::from_millis(50);

/// Calls the replicas of one group in one epoch.
#[derive(Clone)]
pub(crate) struct GroupLink {
    pub cluster: Arc<dyn Cluster>,
    pub owner: NodeId,
    pub epoch: u64,
}

impl GroupLink {
    pub(crate) fn request(&self, to: NodeId, rpc: Rpc) -> ReplicaRequest {
        ReplicaRequest {
            to: to.0,
            owner: self.owner.0,
            epoch: self.epoch,
            rpc: Some(rpc),
            ..ReplicaRequest::default()
        }
    }

    pub(crate) async fn send(&self, request: ReplicaRequest) -> Result<Reply, Fault> {
        match self.cluster.call(request).await?.reply {
            Some(Reply::Error(why)) => Err(Fault::retry(why)),
            reply => reply.ok_or_else(unexpected_reply),
        }
    }
}

pub(crate) fn unexpected_reply() -> Fault {
    Fault::internal("a replica sent a response of the wrong kind")
}

/// Fails a request that takes longer than `limit`.
pub(crate) async fn within<T>(
    limit: Duration,
    request: impl Future<Output = Result<T, Fault>>,
) -> Result<T, Fault> {
    timeout(limit, request).await.unwrap_or_else(|_| Err(Fault::retry("the request timed out")))
}

#[derive(Clone)]
pub(crate) struct Network {
    pub link: GroupLink,
    pub storage: Arc<Storage>,
}

/// Sends Raft RPCs to one replica.
pub(crate) struct Peer {
    network: Network,
    broker: NodeId,
    replica: u64,
    /// The last command that the replica has confirmed to this client, and when.
    confirmed: Option<(LogId, Instant)>,
}

type RpcError<E = openraft::error::Infallible> = RPCError<u64, BasicNode, RaftError<u64, E>>;

fn unreachable<E: std::error::Error>(why: impl ToString) -> RpcError<E> {
    RPCError::Unreachable(Unreachable::new(&io::Error::other(why.to_string())))
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Peer;

    async fn new_client(&mut self, replica: u64, node: &BasicNode) -> Peer {
        Peer { network: self.clone(), broker: broker_at(&node.addr), replica, confirmed: None }
    }
}

impl Peer {
    async fn call(&self, rpc: Rpc) -> Result<Reply, Fault> {
        // A leader that cannot commit must let its lease expire, or no other replica gets a vote.
        if self.network.storage.is_stalled() {
            return Err(Fault::retry("the local disk is not responding"));
        }
        let link = &self.network.link;
        link.send(ReplicaRequest { replica: Some(self.replica), ..link.request(self.broker, rpc) })
            .await
    }
}

impl RaftNetwork<Types> for Peer {
    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(UNREACHABLE_BACKOFF))
    }

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RpcError> {
        // An RPC that only announces a commit would delay the next append, which announces it too.
        // A check of leadership is always sent, because openraft creates a new client for it.
        let is_confirmed = |(last, at): (LogId, Instant)| {
            Some(last) == request.prev_log_id && at.elapsed() < COMMIT_NOTICE_DELAY
        };
        if request.entries.is_empty() && self.confirmed.is_some_and(is_confirmed) {
            return Ok(AppendEntriesResponse::Success);
        }
        let last = request.entries.last();
        let (reply, synced) = tokio::join!(
            self.call(Rpc::Append(raft_proto::encode_append(&request))),
            self.network.storage.sync(last.map(|entry| entry.log_id).or(request.prev_log_id)),
        );
        synced.map_err(unreachable)?;
        let Reply::Append(result) = reply.map_err(unreachable)? else {
            return Err(unreachable(unexpected_reply()));
        };
        let response = raft_proto::decode_append_result(result).map_err(unreachable)?;
        let command = last.filter(|entry| {
            response.is_success() && matches!(entry.payload, EntryPayload::Normal(_))
        });
        self.confirmed = command.map(|entry| (entry.log_id, Instant::now()));
        Ok(response)
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<Types>,
        _: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, RpcError<InstallSnapshotError>> {
        let InstallSnapshotRequest { vote, meta, offset, data, done } = request;
        let chunk = raft_proto::encode_chunk(&SnapshotChunk { vote, meta, offset, done, data });
        let Reply::Snapshot(result) = self.call(Rpc::Snapshot(chunk)).await.map_err(unreachable)?
        else {
            return Err(unreachable(unexpected_reply()));
        };
        match raft_proto::decode_snapshot_result(result).map_err(unreachable)? {
            Ok(vote) => Ok(InstallSnapshotResponse { vote }),
            Err(error) => Err(RemoteError::new(self.replica, RaftError::APIError(error)).into()),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        _: RPCOption,
    ) -> Result<VoteResponse<u64>, RpcError> {
        match self
            .call(Rpc::Vote(raft_proto::encode_request_vote(&request)))
            .await
            .map_err(unreachable)?
        {
            Reply::Vote(result) => raft_proto::decode_vote_result(result).map_err(unreachable),
            _ => Err(unreachable(unexpected_reply())),
        }
    }
}
