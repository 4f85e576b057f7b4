//! Messages and encoding of the Raft and catalog RPCs between brokers.
//!
//! A message is a length-prefixed JSON document, followed by raw bytes for a snapshot chunk. The
//! caller supplies the [`PeerTransport`] and passes incoming requests to
//! [`PeerRpcHandler`](crate::PeerRpcHandler). Brokers of different versions exchange this JSON, so
//! its keys and tags must not change.
//!
//! Invariant: a request names its cluster and target node, so a wiped machine or a broker of
//! another cluster never responds in place of the intended peer.

use crate::types::{Batch, Types};
use danube_catalog::change::Outcome;
use danube_core::Fault;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::future::Future;
use std::pin::Pin;

pub type Pending<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Transport that carries encoded Raft and catalog RPCs to other brokers.
pub trait Peers: Send + Sync + 'static {
    /// Sends an encoded request to the broker at `address` and returns its encoded response.
    fn send(&self, address: &str, letter: Vec<u8>) -> Pending<Result<Vec<u8>, Unsent>>;
}

/// A peer RPC that failed without a usable response.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{why}")]
pub struct Unsent {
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
pub(crate) struct Letter {
    /// Name of the sender's cluster, if it belongs to one.
    pub cluster: Option<String>,
    pub from: u64,
    /// Node id of the intended recipient. `None` accepts any broker at the address.
    pub to: Option<u64>,
    #[serde(rename = "ask")]
    pub ask: Ask,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Ask {
    /// Asks any broker for its [`NodeInfo`].
    #[serde(rename = "who")]
    Who,
    /// Raft RequestVote.
    Vote(VoteRequest<u64>),
    /// Raft AppendEntries.
    Append(Box<AppendEntriesRequest<Types>>),
    /// Raft InstallSnapshot. The chunk's bytes follow the JSON document.
    Snapshot(Box<Part>),
    /// Asks the leader to commit a batch of commands. The response is a [`CommittedBatch`].
    Propose(Batch),
    /// Asks the leader for the log index that a linearizable read must wait for.
    #[serde(rename = "latest")]
    Latest,
    /// Asks the leader for a liveness lease. The response is its duration in milliseconds and the
    /// log index to apply before relying on it.
    Lease,
    /// Asks the leader for the [`RaftMember`](crate::RaftMember) list.
    Members,
    /// Asks the leader to add, promote or remove a member.
    #[serde(rename = "enrol")]
    Enrol(Enrol),
}

impl Ask {
    /// Returns whether this is a Raft protocol RPC. Only members receive these, so a broker without
    /// a cluster joins the sender's.
    pub(crate) fn is_for_members(&self) -> bool {
        matches!(self, Ask::Vote(_) | Ask::Append(_) | Ask::Snapshot(_))
    }
}

/// Header of an InstallSnapshot RPC. The snapshot bytes are sent after it.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Part {
    pub vote: crate::types::Vote,
    pub meta: crate::types::SnapshotMeta,
    pub offset: u64,
    pub done: bool,
}

/// A broker's node id, cluster and seed list, returned by the `Identify` RPC.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Who {
    pub node: u64,
    /// Name of the cluster that the broker belongs to or is joining.
    pub cluster: Option<String>,
    /// The seed addresses that the broker was started with.
    pub seeds: Vec<String>,
}

/// The leader's response after committing and applying a batch of commands.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Written {
    /// Raft log index of the entry that holds the batch.
    pub index: u64,
    #[serde(rename = "ends")]
    pub ends: Vec<Result<Outcome, Fault>>,
}

/// A change to the Raft cluster's membership.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Enrol {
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
pub(crate) enum Refusal {
    /// The receiver is not the intended node, or belongs to another cluster.
    #[serde(rename = "stranger")]
    Stranger(String),
    /// The receiver is not the Raft leader and did not execute the request.
    NotLeader,
    /// The request failed with an error to pass on to the caller.
    Fault(Fault),
}

pub(crate) type Answer<T> = Result<T, Refusal>;

/// Encodes a peer RPC message: the length of the JSON, the JSON of `document`, then the raw
/// `payload`.
pub(crate) fn pack(document: &impl Serialize, rest: &[u8]) -> Vec<u8> {
    let json = serde_json::to_vec(document).expect("a peer RPC serializes to JSON");
    let len = u32::try_from(json.len()).expect("a document is far below 4 GiB");
    [&len.to_le_bytes()[..], &json, rest].concat()
}

/// Decodes a peer RPC message into its JSON document and trailing payload.
///
/// # Errors
/// Fails if the message is truncated or its JSON is invalid.
pub(crate) fn unpack<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), String> {
    let cut = || "the message is truncated".to_owned();
    let (len, rest) = bytes.split_first_chunk::<LEN_BYTES>().ok_or_else(cut)?;
    let (json, rest) = rest.split_at_checked(u32::from_le_bytes(*len) as usize).ok_or_else(cut)?;
    let document = serde_json::from_slice(json).map_err(|error| error.to_string())?;
    Ok((document, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_letter_comes_back_as_it_was_and_damage_is_named() {
        let letter = Letter { cluster: Some("c".into()), from: 1, to: None, ask: Ask::Who };
        let bytes = pack(&letter, b"rest");
        let (read, rest) = unpack::<Letter>(&bytes).expect("it is whole");
        assert_eq!((read.from, rest), (1, &b"rest"[..]));
        assert!(matches!(read.ask, Ask::Who));
        for len in 0..bytes.len() - 4 {
            assert!(unpack::<Letter>(&bytes[..len]).is_err(), "cut at {len}");
        }
        assert!(unpack::<Letter>(&pack(&"no letter", &[])).is_err());
    }
}
