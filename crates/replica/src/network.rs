//! RPCs to the other replicas of a group, and openraft's network traits on top of them.
//!
//! A Raft RPC has no deadline, so that a slow link or disk delays it without making openraft send
//! it again.

use crate::environment::Cluster;
use crate::storage::Storage;
use crate::types::{Snapshot, Types, Vote, broker_at};
use danube_core::{Fault, NodeId};
use danube_meta::raft_proto;
use danube_meta::raft_snapshot::SnapshotSender;
use danube_wire::peer::ReplicaRequest;
use danube_wire::peer::replica_request::Rpc;
use danube_wire::peer::replica_response::Reply;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use openraft::BasicNode;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential,
};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

/// Delay between attempts to reach a replica.
const UNREACHABLE_BACKOFF: Duration = Duration::from_millis(100);
/// How long an empty append that only advances the commit index is held back, in case an append
/// with entries follows and replaces it.
const COMMIT_NOTICE_DELAY: Duration = Duration::from_millis(50);

/// The traffic class of a request. Each class uses its own connection, so that on a slow link small
/// requests do not queue behind large ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Traffic {
    /// Small control requests: status polls, Raft votes, leadership transfers and heartbeats.
    Control,
    /// Entries and snapshots of the Raft log.
    Log,
    Blobs,
}

impl Traffic {
    pub fn of(request: &ReplicaRequest) -> Traffic {
        match &request.rpc {
            Some(Rpc::Append(append)) if append.entries.is_empty() => Traffic::Control,
            Some(Rpc::Status(_) | Rpc::Vote(_) | Rpc::PreVote(_) | Rpc::TransferLeader(_))
            | None => Traffic::Control,
            Some(
                Rpc::Append(_) | Rpc::Snapshot(_) | Rpc::Propose(_) | Rpc::Get(_) | Rpc::List(_),
            ) => Traffic::Log,
            Some(Rpc::StoreBlob(_) | Rpc::ReadBlob(_)) => Traffic::Blobs,
        }
    }
}

/// Sends RPCs to the replicas of one broker's log, addressed to one incarnation (`epoch`) of that
/// log's Raft group.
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
    snapshots: SnapshotSender,
}

type RpcResult<T> = Result<T, RPCError<Types>>;

fn unreachable(why: impl ToString) -> RPCError<Types> {
    RPCError::Unreachable(Unreachable::from_string(why))
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Peer;

    async fn new_client(&mut self, replica: u64, node: &BasicNode) -> Peer {
        Peer {
            network: self.clone(),
            broker: broker_at(&node.addr),
            replica,
            snapshots: SnapshotSender::default(),
        }
    }
}

impl Peer {
    async fn call(&self, rpc: Rpc) -> Result<Reply, Fault> {
        // A leader with a stalled disk cannot commit. It must stop sending heartbeats so that its
        // lease expires, or no other replica could be elected.
        if self.network.storage.is_stalled() {
            return Err(Fault::retry("the local disk is not responding"));
        }
        let link = &self.network.link;
        link.send(ReplicaRequest { replica: Some(self.replica), ..link.request(self.broker, rpc) })
            .await
    }
}

/// Holds back each empty `AppendEntries` request, which only advances the commit index, so that the
/// next request with entries can replace it instead of waiting behind it. The first request of a
/// stream is a heartbeat or a probe, and is never held back.
fn merge_commit_notices(
    requests: impl Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
) -> BoxStream<'static, AppendEntriesRequest<Types>> {
    let merged = stream::unfold((requests.fuse(), true), async |(mut requests, is_first)| {
        let mut request = requests.next().await?;
        let deadline = Instant::now() + COMMIT_NOTICE_DELAY;
        while !is_first
            && request.entries.is_empty()
            && let Ok(next) = timeout_at(deadline, requests.next()).await
        {
            request = next?;
        }
        Some((request, (requests, false)))
    });
    merged.boxed()
}

fn decode_vote_reply(reply: Reply) -> RpcResult<VoteResponse<Types>> {
    match reply {
        Reply::Vote(result) => raft_proto::decode_vote_result(result).map_err(unreachable),
        _ => Err(unreachable(unexpected_reply())),
    }
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = Vec<u8>;

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(UNREACHABLE_BACKOFF)))
    }

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> RpcResult<AppendResult<Types>> {
        let reply = self.call(Rpc::Append(raft_proto::encode_append(&request))).await;
        let Reply::Append(result) = reply.map_err(unreachable)? else {
            return Err(unreachable(unexpected_reply()));
        };
        raft_proto::decode_append_result(result, &request).map_err(unreachable)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<Types>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        stream_append_sequential(self, merge_commit_notices(requests), option)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let mut sender = std::mem::take(&mut self.snapshots);
        let peer = &*self;
        let call = |chunk| async move {
            match peer.call(Rpc::Snapshot(chunk)).await {
                Ok(Reply::Snapshot(result)) => Ok(result),
                reply => Err(reply.err().unwrap_or_else(unexpected_reply).message),
            }
        };
        let response = sender.send(vote, snapshot, cancel, call).await;
        self.snapshots = sender;
        response
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> RpcResult<VoteResponse<Types>> {
        let reply = self.call(Rpc::Vote(raft_proto::encode_request_vote(&request))).await;
        decode_vote_reply(reply.map_err(unreachable)?)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> RpcResult<VoteResponse<Types>> {
        let reply = self.call(Rpc::PreVote(raft_proto::encode_request_vote(&request))).await;
        decode_vote_reply(reply.map_err(unreachable)?)
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<Types>> {
        let reply = self.call(Rpc::TransferLeader(raft_proto::encode_transfer(&request))).await;
        reply.map(|_| Ok(())).map_err(unreachable)
    }
}
