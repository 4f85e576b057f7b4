//! openraft type configuration and aliases.
//!
//! A Raft node id identifies one replica's files, not its broker. A replica that loses its files
//! gets a new id, so it cannot contradict votes that it no longer remembers. The node's address is
//! the id of its broker.

use bytes::Bytes;
use danube_core::NodeId;
use danube_meta::raft_proto::{self, EntryData, GroupTypes};
use danube_wire::peer::{Commands, ObjectCommand};
use openraft::{BasicNode, EntryPayload};
use prost::Message;
use std::fmt;

openraft::declare_raft_types!(
    /// openraft's type configuration for a replica group. The response to a command (`R`) is false
    /// if the state machine rejected the command.
    pub(crate) Types: D = Proposal, R = bool, NodeId = u64, Node = BasicNode,
);

impl GroupTypes for Types {}

pub(crate) use raft_proto::{LogId, Membership, Snapshot, SnapshotMeta, Vote};
pub(crate) type Entry = raft_proto::Entry<Proposal>;

/// Maximum size, in bytes, of an object whose content is stored in one Raft entry. Larger objects
/// are stored in separate blob files.
pub(crate) const ENTRY_BYTES_MAX: usize = 1 << 20;

/// The payload of a Raft entry: an object store command and, for a put, the object's content. It is
/// always encoded as protobuf; the serde implementations only satisfy openraft's trait bounds.
#[derive(Debug, Clone, Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Proposal {
    #[serde(skip)]
    pub command: ObjectCommand,
    #[serde(skip)]
    pub data: Bytes,
    /// The size of the object content that was left in the Raft log files instead of being read
    /// into `data`. A proposal without its content can be applied, but not stored or sent.
    #[serde(skip)]
    pub omitted_len: usize,
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a command with {} bytes", self.data.len())
    }
}

impl EntryData for Proposal {
    fn encode(&self) -> Commands {
        assert_eq!(self.omitted_len, 0, "an entry is replicated with its content");
        Commands { commands: vec![self.command.encode_to_vec().into(), self.data.clone()] }
    }

    fn decode(encoded: &Commands) -> Result<Proposal, String> {
        let [command, data] = &encoded.commands[..] else {
            return Err("expected a command and its data".to_owned());
        };
        let command = ObjectCommand::decode(&**command).map_err(|error| error.to_string())?;
        Ok(Proposal { command, data: data.clone(), omitted_len: 0 })
    }
}

/// Returns the approximate size of a Raft entry in bytes.
pub(crate) fn entry_bytes(entry: &Entry) -> usize {
    size_of::<Entry>()
        + match &entry.payload {
            EntryPayload::Normal(proposal) => proposal.command.encoded_len() + proposal.data.len(),
            EntryPayload::Blank | EntryPayload::Membership(_) => 0,
        }
}

/// Returns the broker that hosts a Raft node, or an id that no broker has if the address is
/// invalid.
pub(crate) fn broker_at(address: &str) -> NodeId {
    NodeId(address.parse().unwrap_or(0))
}
