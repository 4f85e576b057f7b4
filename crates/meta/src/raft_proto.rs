//! Converts openraft's requests, responses and log entries to and from protobuf messages. The
//! catalog's Raft group and those of `danube-replica` share this encoding.

use crate::types::{CommandBatch, LogId, Members, Membership, SnapshotMeta, Vote};
use danube_wire::peer as proto;
use openraft::error::{InstallSnapshotError, SnapshotMismatch};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest, VoteResponse};
use openraft::{
    BasicNode, CommittedLeaderId, Entry, EntryPayload, RaftTypeConfig, SnapshotSegmentId,
};
use proto::Empty;
use proto::append_result::Result as AppendResult;
use proto::log_entry::Payload;
use proto::snapshot_result::Result as ChunkResult;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A decoded value, or why the message is malformed.
pub type Decoded<T> = Result<T, String>;
/// The receiver's vote, or why it rejects a part of a snapshot.
pub type SnapshotResult = Result<Vote, InstallSnapshotError>;

/// The content of a Raft group's log entries.
pub trait EntryData: Sized {
    fn encode(&self) -> proto::Commands;
    fn decode(encoded: &proto::Commands) -> Decoded<Self>;
}

/// The type configuration of a Raft group whose messages this module can convert.
pub trait GroupTypes:
    RaftTypeConfig<NodeId = u64, Node = BasicNode, Entry = Entry<Self>, D: EntryData>
{
}

impl<C: RaftTypeConfig<NodeId = u64, Node = BasicNode, Entry = Entry<C>, D: EntryData>> GroupTypes
    for C
{
}

/// A part of a snapshot, sent in an InstallSnapshot RPC.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SnapshotChunk {
    pub vote: Vote,
    pub meta: SnapshotMeta,
    pub offset: u64,
    pub done: bool,
    /// In the JSON form, these bytes follow the document.
    #[serde(skip)]
    pub data: Vec<u8>,
}

pub(crate) fn required<T>(field: Option<T>, name: &str) -> Decoded<T> {
    field.ok_or_else(|| format!("the field `{name}` is missing or of an unknown kind"))
}

pub fn encode_request_vote(request: &VoteRequest<u64>) -> proto::RequestVote {
    proto::RequestVote {
        vote: Some(encode_vote(request.vote)),
        last_log_id: request.last_log_id.map(encode_log_id),
    }
}

pub fn decode_request_vote(request: proto::RequestVote) -> Decoded<VoteRequest<u64>> {
    Ok(VoteRequest::new(decode_vote(request.vote)?, request.last_log_id.map(decode_log_id)))
}

pub fn encode_vote_result(response: &VoteResponse<u64>) -> proto::VoteResult {
    proto::VoteResult {
        vote: Some(encode_vote(response.vote)),
        is_granted: response.vote_granted,
        last_log_id: response.last_log_id.map(encode_log_id),
    }
}

pub fn decode_vote_result(result: proto::VoteResult) -> Decoded<VoteResponse<u64>> {
    Ok(VoteResponse {
        vote: decode_vote(result.vote)?,
        vote_granted: result.is_granted,
        last_log_id: result.last_log_id.map(decode_log_id),
    })
}

pub fn encode_append<C: GroupTypes>(request: &AppendEntriesRequest<C>) -> proto::AppendEntries {
    proto::AppendEntries {
        vote: Some(encode_vote(request.vote)),
        previous: request.prev_log_id.map(encode_log_id),
        entries: request.entries.iter().map(encode_entry).collect(),
        leader_commit: request.leader_commit.map(encode_log_id),
    }
}

pub fn decode_append<C: GroupTypes>(
    request: proto::AppendEntries,
) -> Decoded<AppendEntriesRequest<C>> {
    Ok(AppendEntriesRequest {
        vote: decode_vote(request.vote)?,
        prev_log_id: request.previous.map(decode_log_id),
        entries: request.entries.into_iter().map(decode_entry).collect::<Decoded<_>>()?,
        leader_commit: request.leader_commit.map(decode_log_id),
    })
}

pub fn encode_append_result(response: AppendEntriesResponse<u64>) -> proto::AppendResult {
    let result = match response {
        AppendEntriesResponse::Success => AppendResult::Success(Empty {}),
        AppendEntriesResponse::PartialSuccess(matching) => {
            AppendResult::Partial(proto::PartialAppend { matching: matching.map(encode_log_id) })
        }
        AppendEntriesResponse::Conflict => AppendResult::Conflict(Empty {}),
        AppendEntriesResponse::HigherVote(vote) => AppendResult::HigherVote(encode_vote(vote)),
    };
    proto::AppendResult { result: Some(result) }
}

pub fn decode_append_result(result: proto::AppendResult) -> Decoded<AppendEntriesResponse<u64>> {
    Ok(match required(result.result, "result")? {
        AppendResult::Success(_) => AppendEntriesResponse::Success,
        AppendResult::Partial(partial) => {
            AppendEntriesResponse::PartialSuccess(partial.matching.map(decode_log_id))
        }
        AppendResult::Conflict(_) => AppendEntriesResponse::Conflict,
        AppendResult::HigherVote(vote) => {
            AppendEntriesResponse::HigherVote(decode_vote(Some(vote))?)
        }
    })
}

pub fn encode_chunk(chunk: &SnapshotChunk) -> proto::SnapshotChunk {
    let SnapshotMeta { last_log_id, last_membership, snapshot_id } = &chunk.meta;
    proto::SnapshotChunk {
        vote: Some(encode_vote(chunk.vote)),
        last_log_id: last_log_id.map(encode_log_id),
        membership: Some(encode_members(last_membership.membership())),
        membership_log_id: last_membership.log_id().map(encode_log_id),
        snapshot_id: snapshot_id.clone(),
        offset: chunk.offset,
        data: chunk.data.clone().into(),
        is_last: chunk.done,
    }
}

pub fn decode_chunk(chunk: proto::SnapshotChunk) -> Decoded<SnapshotChunk> {
    let members = decode_members(required(chunk.membership, "membership")?);
    Ok(SnapshotChunk {
        vote: decode_vote(chunk.vote)?,
        meta: SnapshotMeta {
            last_log_id: chunk.last_log_id.map(decode_log_id),
            last_membership: Membership::new(chunk.membership_log_id.map(decode_log_id), members),
            snapshot_id: chunk.snapshot_id,
        },
        offset: chunk.offset,
        done: chunk.is_last,
        data: chunk.data.into(),
    })
}

pub fn encode_snapshot_result(result: SnapshotResult) -> proto::SnapshotResult {
    let result = match result {
        Ok(vote) => ChunkResult::Vote(encode_vote(vote)),
        Err(InstallSnapshotError::SnapshotMismatch(SnapshotMismatch { expect, got })) => {
            ChunkResult::Mismatch(proto::SnapshotMismatch {
                expected_id: expect.id,
                expected_offset: expect.offset,
                received_id: got.id,
                received_offset: got.offset,
            })
        }
    };
    proto::SnapshotResult { result: Some(result) }
}

pub fn decode_snapshot_result(result: proto::SnapshotResult) -> Decoded<SnapshotResult> {
    Ok(match required(result.result, "result")? {
        ChunkResult::Vote(vote) => Ok(decode_vote(Some(vote))?),
        ChunkResult::Mismatch(mismatch) => {
            Err(InstallSnapshotError::SnapshotMismatch(SnapshotMismatch {
                expect: SnapshotSegmentId {
                    id: mismatch.expected_id,
                    offset: mismatch.expected_offset,
                },
                got: SnapshotSegmentId {
                    id: mismatch.received_id,
                    offset: mismatch.received_offset,
                },
            }))
        }
    })
}

impl EntryData for CommandBatch {
    fn encode(&self) -> proto::Commands {
        let commands = self.commands.iter().map(|command| command.to_string().into());
        proto::Commands { commands: commands.collect() }
    }

    fn decode(batch: &proto::Commands) -> Decoded<CommandBatch> {
        let commands = batch.commands.iter().map(|command| serde_json::from_slice(command));
        let commands = commands.collect::<Result<_, _>>().map_err(|error| error.to_string())?;
        Ok(CommandBatch { commands })
    }
}

pub fn encode_entry<C: GroupTypes>(entry: &Entry<C>) -> proto::LogEntry {
    let payload = match &entry.payload {
        EntryPayload::Blank => Payload::Blank(Empty {}),
        EntryPayload::Normal(batch) => Payload::Commands(batch.encode()),
        EntryPayload::Membership(members) => Payload::Membership(encode_members(members)),
    };
    proto::LogEntry { id: Some(encode_log_id(entry.log_id)), payload: Some(payload) }
}

pub fn decode_entry<C: GroupTypes>(entry: proto::LogEntry) -> Decoded<Entry<C>> {
    let payload = match required(entry.payload, "payload")? {
        Payload::Blank(_) => EntryPayload::Blank,
        Payload::Commands(batch) => EntryPayload::Normal(C::D::decode(&batch)?),
        Payload::Membership(members) => EntryPayload::Membership(decode_members(members)),
    };
    Ok(Entry { log_id: decode_log_id(required(entry.id, "id")?), payload })
}

pub fn encode_members(members: &Members) -> proto::Membership {
    let configs = members.get_joint_config().iter();
    proto::Membership {
        configs: configs
            .map(|set| proto::Voters { nodes: set.iter().copied().collect() })
            .collect(),
        nodes: members.nodes().map(|(node, at)| (*node, at.addr.clone())).collect(),
    }
}

pub fn decode_members(members: proto::Membership) -> Members {
    let configs = members.configs.into_iter().map(|voters| voters.nodes.into_iter().collect());
    let nodes = members.nodes.into_iter().map(|(node, addr)| (node, BasicNode { addr }));
    Members::new(configs.collect(), nodes.collect::<BTreeMap<_, _>>())
}

pub fn encode_vote(vote: Vote) -> proto::Vote {
    let leader = vote.leader_id;
    proto::Vote { term: leader.term, node: leader.node_id, is_committed: vote.committed }
}

pub fn decode_vote(vote: Option<proto::Vote>) -> Decoded<Vote> {
    let proto::Vote { term, node, is_committed } = required(vote, "vote")?;
    Ok(if is_committed { Vote::new_committed(term, node) } else { Vote::new(term, node) })
}

pub fn encode_log_id(LogId { leader_id, index }: LogId) -> proto::LogId {
    proto::LogId { term: leader_id.term, node: leader_id.node_id, index }
}

pub fn decode_log_id(proto::LogId { term, node, index }: proto::LogId) -> LogId {
    LogId::new(CommittedLeaderId::new(term, node), index)
}
