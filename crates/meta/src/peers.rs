//! The Raft and catalog RPCs between brokers.
//!
//! They are sent as the protobuf messages of `peer.proto`. The caller supplies the
//! [`PeerTransport`] and passes incoming requests to [`PeerRpcHandler`](crate::PeerRpcHandler).
//!
//! Invariant: a request names its cluster and target node, so a wiped machine or a broker of
//! another cluster never responds in place of the intended peer.

pub(crate) mod protobuf;
#[cfg(test)]
mod tests;

use crate::types::{CommandBatch, Types};
use danube_catalog::BrokerHealth;
use danube_catalog::change::Outcome;
use danube_core::{Fault, NodeId};
use danube_wire::peer::{
    AppendEntries, AppendResult, ConsensusRequest, ConsensusResponse, SnapshotChunk, SnapshotResult,
};
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use std::future::Future;
use std::pin::Pin;

pub type BoxedFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Transport that carries Raft and catalog RPCs to other brokers.
pub trait PeerTransport: Send + Sync + 'static {
    /// Sends a request to the broker at `address`. The call has no deadline, but must fail if its
    /// connection stops working.
    fn send(
        &self,
        address: &str,
        request: ConsensusRequest,
    ) -> BoxedFuture<Result<ConsensusResponse, PeerTransportError>>;
}

/// A peer RPC that failed without a usable response.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{why}")]
pub struct PeerTransportError {
    /// Whether the connection was refused. If so, the peer did not receive the request and a retry
    /// is safe.
    pub is_refused: bool,
    pub why: String,
}

/// A peer RPC together with its sender and intended recipient.
#[derive(Debug)]
pub(crate) struct RpcEnvelope {
    /// Name of the sender's cluster, if it belongs to one.
    pub cluster: Option<String>,
    pub from: u64,
    /// Node id of the intended recipient. `None` accepts any broker at the address.
    pub to: Option<u64>,
    pub rpc: PeerRpc,
}

#[derive(Debug)]
pub(crate) enum PeerRpc {
    /// Asks any broker for its [`NodeInfo`].
    Identify,
    /// Raft RequestVote.
    Vote(VoteRequest<Types>),
    /// A Raft pre-vote: asks whether the receiver would grant this vote, without changing its
    /// state.
    PreVote(VoteRequest<Types>),
    TransferLeader(TransferLeaderRequest<Types>),
    /// Raft AppendEntries.
    Append(AppendEntries),
    /// Raft InstallSnapshot.
    Snapshot(Box<SnapshotChunk>),
    /// Asks the leader to commit a batch of commands. The response is a [`CommittedBatch`].
    Propose(CommandBatch),
    /// Asks the leader for the log index that a linearizable read must wait for.
    ReadIndex,
    /// Asks the leader for a liveness lease. The response is its duration in milliseconds and the
    /// log index to apply before relying on it.
    Lease,
    /// Asks the leader for the [`RaftMember`] list.
    Members,
    /// Asks the leader to add, promote or remove a member.
    ChangeMembership(MembershipChange),
}

impl PeerRpc {
    /// Returns whether this is a Raft protocol RPC. Only members receive these, so a broker without
    /// a cluster joins the sender's.
    pub(crate) fn is_raft_rpc(&self) -> bool {
        matches!(
            self,
            PeerRpc::Vote(_) | PeerRpc::PreVote(_) | PeerRpc::Append(_) | PeerRpc::Snapshot(_)
        )
    }

    /// Returns whether a request to the leader may be repeated when its outcome is unknown.
    pub(crate) fn is_idempotent(&self) -> bool {
        !matches!(self, PeerRpc::Propose(_))
    }
}

/// A broker's node id, cluster, seed list and format level, returned by the `Identify` RPC.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodeInfo {
    pub node: u64,
    /// Name of the cluster that the broker belongs to or is joining.
    pub cluster: Option<String>,
    /// The seed addresses that the broker was started with.
    pub seeds: Vec<String>,
    /// The highest catalog format level that the broker supports, or 0 before version 0.5.0.
    pub level: u32,
}

/// The leader's response after committing and applying a batch of commands.
#[derive(Debug)]
pub(crate) struct CommittedBatch {
    /// Raft log index of the entry that holds the batch.
    pub index: u64,
    pub results: Vec<Result<Outcome, Fault>>,
}

/// A change to the Raft cluster's membership.
#[derive(Debug, Clone)]
pub enum MembershipChange {
    /// Adds a broker as a learner, or updates the address of an existing member.
    Add {
        node: u64,
        /// The broker's advertised Raft address.
        address: String,
    },
    /// Promotes a learner to voter. The learner must have caught up with the leader. If a silent
    /// voter has the same address, that one becomes a learner instead.
    Promote {
        node: u64,
        /// The promotion is rejected if the cluster already has this many voters.
        voters_max: usize,
    },
    /// Removes a voter or learner from the cluster.
    Remove { node: u64 },
}

/// Why a broker rejected a peer RPC.
#[derive(Debug, Clone)]
pub(crate) enum RpcRejection {
    /// The receiver is not the intended node, or belongs to another cluster.
    WrongPeer(String),
    /// The receiver is not the Raft leader and did not execute the request.
    NotLeader,
    /// The request failed with an error to pass on to the caller.
    Fault(Fault),
}

pub(crate) type RpcResult<T> = Result<T, RpcRejection>;

/// A broker's Raft role, liveness and replication lag, normally as seen by the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftMember {
    pub node: NodeId,
    /// The broker's advertised Raft address.
    pub address: String,
    /// Whether the broker is a Raft voter rather than a learner.
    pub is_voter: bool,
    pub is_leader: bool,
    /// Milliseconds since the broker last responded to a peer RPC.
    pub silent_ms: u64,
    /// Number of consecutive connection attempts that the broker's address refused.
    pub refused_connections: u32,
    /// Number of Raft log entries that the broker lags behind the leader, if known.
    pub lag: Option<u64>,
    /// What the broker has recently reported about itself.
    pub health: BrokerHealth,
}

/// Defines [`PeerReply`], with conversions from and to the content of each variant.
macro_rules! peer_replies {
    ($($variant:ident($content:ty),)*) => {
        /// The successful response to a [`PeerRpc`].
        #[derive(Debug)]
        pub(crate) enum PeerReply {
            $($variant($content),)*
        }

        $(
            impl From<$content> for PeerReply {
                fn from(content: $content) -> PeerReply {
                    PeerReply::$variant(content)
                }
            }

            impl FromReply for $content {
                fn from_reply(reply: PeerReply) -> Option<$content> {
                    match reply {
                        PeerReply::$variant(content) => Some(content),
                        _ => None,
                    }
                }
            }
        )*
    };
}

peer_replies! {
    Info(NodeInfo),
    Vote(VoteResponse<Types>),
    Append(AppendResult),
    Snapshot(SnapshotResult),
    Committed(CommittedBatch),
    ReadIndex(u64),
    Lease((u64, u64)),
    Members(Vec<RaftMember>),
    Done(()),
}

/// The content of one variant of [`PeerReply`].
pub(crate) trait FromReply: Sized {
    /// Returns `None` if `reply` is another variant.
    fn from_reply(reply: PeerReply) -> Option<Self>;
}
