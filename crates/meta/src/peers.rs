//! What brokers ask each other about the catalog, and how that travels.
//!
//! A letter is one JSON document, behind its length, and for a part of a snapshot the bytes of that after it. How
//! letters get to another broker is the business of whoever opens the catalog ([`Peers`]); who takes them in hands them
//! to [`Post`](crate::Post).
//!
//! Law: a letter names its cluster and the broker that it is for, so that a machine which was wiped, or belongs to
//! somebody else, never answers for another one.

use crate::types::{Batch, Types};
use danube_catalog::change::Outcome;
use danube_core::Fault;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::future::Future;
use std::pin::Pin;

/// Something that is under way.
pub type Pending<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The way to other brokers.
pub trait Peers: Send + Sync + 'static {
    /// Has the broker at `address` answer `letter`.
    fn send(&self, address: &str, letter: Vec<u8>) -> Pending<Result<Vec<u8>, Unsent>>;
}

/// Why there is no answer.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{why}")]
pub struct Unsent {
    /// Whether the broker cannot have got the letter, because nobody takes connections there.
    pub is_refused: bool,
    /// What went wrong.
    pub why: String,
}

/// The bytes before the document: its length.
const LEN_BYTES: usize = 4;

/// What is asked, by whom, of whom.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Letter {
    /// The sender's cluster, if it belongs to one.
    pub cluster: Option<String>,
    pub from: u64,
    /// `None` asks whoever is there.
    pub to: Option<u64>,
    pub ask: Ask,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Ask {
    /// Who are you? Answered with [`Who`].
    Who,
    /// For the consensus engine.
    Vote(VoteRequest<u64>),
    /// For the consensus engine.
    Append(Box<AppendEntriesRequest<Types>>),
    /// For the consensus engine; the bytes follow the document.
    Snapshot(Box<Part>),
    /// Of the leader: put these commands in order. Answered with [`Written`].
    Propose(Batch),
    /// Of the leader: how far has the catalog come? Answered with an index.
    Latest,
    /// Of the leader: for how long will I not be given up? Answered with milliseconds, and the index to be applied first.
    Lease,
    /// Of the leader: who belongs to the cluster, and how do they do? Answered with [`Member`](crate::Member)s.
    Members,
    /// Of the leader: change who belongs to the cluster.
    Enrol(Enrol),
}

impl Ask {
    /// Whether only members are asked this: who belongs to no cluster belongs to one from then on.
    pub(crate) fn is_for_members(&self) -> bool {
        matches!(self, Ask::Vote(_) | Ask::Append(_) | Ask::Snapshot(_))
    }
}

/// A part of a snapshot, without its bytes.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Part {
    pub vote: crate::types::Vote,
    pub meta: crate::types::SnapshotMeta,
    pub offset: u64,
    pub done: bool,
}

/// What a broker says of itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Who {
    pub node: u64,
    /// The cluster that it belongs to, or has begun to.
    pub cluster: Option<String>,
    /// The addresses that it was told to form a cluster with.
    pub seeds: Vec<String>,
}

/// Commands that are in order, and applied by the leader.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Written {
    /// The index of their log entry.
    pub index: u64,
    pub ends: Vec<Result<Outcome, Fault>>,
}

/// A change of who belongs to the cluster.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Enrol {
    /// A broker joins, without a vote. One that is there already has this address from now on.
    Add {
        /// The broker.
        node: u64,
        /// Where others reach it.
        address: String,
    },
    /// It gets a vote, once it has caught up.
    Promote {
        /// The broker.
        node: u64,
        /// How many votes there may be.
        voters_max: usize,
    },
    /// It belongs to the cluster no more.
    Remove {
        /// The broker.
        node: u64,
    },
}

/// Why something that was asked was not done.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Refusal {
    /// Another broker has this address now, or one of another cluster.
    Stranger(String),
    /// Somebody else leads, and nothing was done.
    NotLeader,
    /// It cannot be done.
    Fault(Fault),
}

pub(crate) type Answer<T> = Result<T, Refusal>;

/// The bytes of a document with what follows it.
pub(crate) fn pack(document: &impl Serialize, rest: &[u8]) -> Vec<u8> {
    let json = serde_json::to_vec(document).expect("plain data with text keys is JSON");
    let len = u32::try_from(json.len()).expect("a document is far below 4 GiB");
    [&len.to_le_bytes()[..], &json, rest].concat()
}

/// Reads what [`pack`] made.
///
/// # Errors
/// What is wrong with it.
pub(crate) fn unpack<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), String> {
    let cut = || "it is cut off".to_owned();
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
