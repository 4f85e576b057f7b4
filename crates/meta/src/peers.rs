//! Messages and encoding of the Raft and catalog RPCs between brokers.
//!
//! A message is a length-prefixed JSON document, followed by raw bytes for a snapshot chunk. The
//! caller supplies the [`PeerTransport`] and passes incoming requests to
//! [`PeerRpcHandler`](crate::PeerRpcHandler). Brokers of different versions exchange this JSON, so
//! its keys and tags must not change.
//!
//! Invariant: a request names its cluster and target node, so a wiped machine or a broker of
//! another cluster never responds in place of the intended peer.

use crate::types::{CommandBatch, Types};
use danube_catalog::change::Outcome;
use danube_core::Fault;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::future::Future;
use std::pin::Pin;

pub type BoxedFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Transport that carries encoded Raft and catalog RPCs to other brokers.
pub trait PeerTransport: Send + Sync + 'static {
    /// Sends an encoded request to the broker at `address` and returns its encoded response.
    fn send(
        &self,
        address: &str,
        request: Vec<u8>,
    ) -> BoxedFuture<Result<Vec<u8>, PeerTransportError>>;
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

/// Size of the little-endian length prefix before the JSON document of a peer RPC.
const LEN_BYTES: usize = 4;

/// A peer RPC together with its sender and intended recipient.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RpcEnvelope {
    /// Name of the sender's cluster, if it belongs to one.
    pub cluster: Option<String>,
    pub from: u64,
    /// Node id of the intended recipient. `None` accepts any broker at the address.
    pub to: Option<u64>,
    #[serde(rename = "ask")]
    pub rpc: PeerRpc,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PeerRpc {
    /// Asks any broker for its [`NodeInfo`].
    #[serde(rename = "who")]
    Identify,
    /// Raft RequestVote.
    Vote(VoteRequest<u64>),
    /// Raft AppendEntries.
    Append(Box<AppendEntriesRequest<Types>>),
    /// Raft InstallSnapshot. The chunk's bytes follow the JSON document.
    Snapshot(Box<SnapshotChunk>),
    /// Asks the leader to commit a batch of commands. The response is a [`CommittedBatch`].
    Propose(CommandBatch),
    /// Asks the leader for the log index that a linearizable read must wait for.
    #[serde(rename = "latest")]
    ReadIndex,
    /// Asks the leader for a liveness lease. The response is its duration in milliseconds and the
    /// log index to apply before relying on it.
    Lease,
    /// Asks the leader for the [`RaftMember`](crate::RaftMember) list.
    Members,
    /// Asks the leader to add, promote or remove a member.
    #[serde(rename = "enrol")]
    ChangeMembership(MembershipChange),
}

impl PeerRpc {
    /// Returns whether this is a Raft protocol RPC. Only members receive these, so a broker without
    /// a cluster joins the sender's.
    pub(crate) fn is_raft_rpc(&self) -> bool {
        matches!(self, PeerRpc::Vote(_) | PeerRpc::Append(_) | PeerRpc::Snapshot(_))
    }
}

/// Header of an InstallSnapshot RPC. The snapshot bytes are sent after it.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SnapshotChunk {
    pub vote: crate::types::Vote,
    pub meta: crate::types::SnapshotMeta,
    pub offset: u64,
    pub done: bool,
}

/// A broker's node id, cluster and seed list, returned by the `Identify` RPC.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NodeInfo {
    pub node: u64,
    /// Name of the cluster that the broker belongs to or is joining.
    pub cluster: Option<String>,
    /// The seed addresses that the broker was started with.
    pub seeds: Vec<String>,
}

/// The leader's response after committing and applying a batch of commands.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct CommittedBatch {
    /// Raft log index of the entry that holds the batch.
    pub index: u64,
    #[serde(rename = "ends")]
    pub results: Vec<Result<Outcome, Fault>>,
}

/// A change to the Raft cluster's membership.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MembershipChange {
    /// Adds a broker as a learner, or updates the address of an existing member.
    Add {
        node: u64,
        /// The broker's advertised Raft address.
        address: String,
    },
    /// Promotes a learner to voter. The learner must have caught up with the leader.
    Promote {
        node: u64,
        /// The promotion is rejected if the cluster already has this many voters.
        voters_max: usize,
    },
    /// Removes a voter or learner from the cluster.
    Remove { node: u64 },
}

/// Why a broker rejected a peer RPC.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RpcRejection {
    /// The receiver is not the intended node, or belongs to another cluster.
    #[serde(rename = "stranger")]
    WrongPeer(String),
    /// The receiver is not the Raft leader and did not execute the request.
    NotLeader,
    /// The request failed with an error to pass on to the caller.
    Fault(Fault),
}

pub(crate) type RpcResult<T> = Result<T, RpcRejection>;

/// Encodes a peer RPC message: the length of the JSON, the JSON of `document`, then the raw
/// `payload`.
pub(crate) fn encode_message(document: &impl Serialize, payload: &[u8]) -> Vec<u8> {
    let json = serde_json::to_vec(document).expect("a peer RPC serializes to JSON");
    let len = u32::try_from(json.len()).expect("a document is far below 4 GiB");
    [&len.to_le_bytes()[..], &json, payload].concat()
}

/// Decodes a peer RPC message into its JSON document and trailing payload.
///
/// # Errors
/// Fails if the message is truncated or its JSON is invalid.
pub(crate) fn decode_message<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), String> {
    let truncated = || "the message is truncated".to_owned();
    let (len, payload) = bytes.split_first_chunk::<LEN_BYTES>().ok_or_else(truncated)?;
    let (json, payload) =
        payload.split_at_checked(u32::from_le_bytes(*len) as usize).ok_or_else(truncated)?;
    let document = serde_json::from_slice(json).map_err(|error| error.to_string())?;
    Ok((document, payload))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn envelope_round_trips_and_malformed_input_is_rejected() {
        let envelope =
            RpcEnvelope { cluster: Some("c".into()), from: 1, to: None, rpc: PeerRpc::Identify };
        let bytes = encode_message(&envelope, b"rest");
        let (read, payload) =
            decode_message::<RpcEnvelope>(&bytes).expect("the message is complete");
        assert_eq!((read.from, payload), (1, &b"rest"[..]));
        assert!(matches!(read.rpc, PeerRpc::Identify));
        for len in 0..bytes.len() - 4 {
            assert!(decode_message::<RpcEnvelope>(&bytes[..len]).is_err(), "cut at {len}");
        }
        assert!(decode_message::<RpcEnvelope>(&encode_message(&"no letter", &[])).is_err());
    }
}
