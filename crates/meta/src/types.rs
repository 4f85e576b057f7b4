//! openraft type configuration and aliases.

use crate::raft_proto::{Decoded, EntryData, GroupTypes};
use crate::stored_command::StoredCommand;
use danube_catalog::change::Outcome;
use danube_core::Fault;
use danube_wire::peer as proto;
use serde::{Deserialize, Serialize};
use std::fmt;

openraft::declare_raft_types!(
    /// The request, response and node types that the catalog uses with openraft.
    pub(crate) Types:
        D = CommandBatch,
        R = Vec<Result<Outcome, Fault>>,
        NodeId = u64,
        Node = openraft::BasicNode,
);

impl GroupTypes for Types {}

/// Catalog commands that share one Raft log entry and therefore one fsync.
///
/// Commands stay encoded until they are applied, so a broker can store and replicate commands from
/// a newer version and stops only when it must apply one.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct CommandBatch {
    /// Commands encoded by [`Command::encode`](danube_catalog::change::Command::encode).
    pub commands: Vec<StoredCommand>,
}

impl EntryData for CommandBatch {
    fn encode(&self) -> proto::Commands {
        let commands = self.commands.iter().map(|command| command.as_str().to_owned().into());
        proto::Commands { commands: commands.collect() }
    }

    fn decode(batch: &proto::Commands) -> Decoded<CommandBatch> {
        let commands = batch.commands.iter().map(|command| serde_json::from_slice(command));
        let commands = commands.collect::<Result<_, _>>().map_err(|error| error.to_string())?;
        Ok(CommandBatch { commands })
    }
}

impl fmt::Display for CommandBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} commands", self.commands.len())
    }
}

pub(crate) use crate::raft_proto::{LogId, Members, Membership, Snapshot, SnapshotMeta, Vote};
pub(crate) type Entry = crate::raft_proto::Entry<CommandBatch>;
pub(crate) type RaftMetrics = openraft::RaftMetrics<Types>;
pub(crate) type MetricsReceiver = openraft::type_config::alias::WatchReceiverOf<Types, RaftMetrics>;
