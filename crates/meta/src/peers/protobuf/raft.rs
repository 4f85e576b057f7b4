//! Converts openraft's requests, responses and log entries to and from protobuf messages.

use super::{Decoded, required};
use crate::peers::{SnapshotChunk, SnapshotResult};
use crate::types::{CommandBatch, Entry, LogId, Members, Membership, SnapshotMeta, Types, Vote};
use danube_wire::peer as proto;
use openraft::error::{InstallSnapshotError, SnapshotMismatch};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest, VoteResponse};
use openraft::{BasicNode, CommittedLeaderId, EntryPayload, SnapshotSegmentId};
use proto::Empty;
use proto::append_result::Result as AppendResult;
use proto::log_entry::Payload;
use proto::snapshot_result::Result as ChunkResult;
use std::collections::BTreeMap;

pub(super) fn encode_request_vote(request: &VoteRequest<u64>) -> proto::RequestVote {
    proto::RequestVote {
        vote: Some(encode_vote(request.vote)),
        last_log_id: request.last_log_id.map(encode_log_id),
    }
}

pub(super) fn decode_request_vote(request: proto::RequestVote) -> Decoded<VoteRequest<u64>> {
    Ok(VoteRequest::new(decode_vote(request.vote)?, request.last_log_id.map(decode_log_id)))
}

pub(super) fn encode_vote_result(response: &VoteResponse<u64>) -> proto::VoteResult {
    proto::VoteResult {
        vote: Some(encode_vote(response.vote)),
        is_granted: response.vote_granted,
        last_log_id: response.last_log_id.map(encode_log_id),
    }
}

pub(super) fn decode_vote_result(result: proto::VoteResult) -> Decoded<VoteResponse<u64>> {
    Ok(VoteResponse {
        vote: decode_vote(result.vote)?,
        vote_granted: result.is_granted,
        last_log_id: result.last_log_id.map(decode_log_id),
    })
}

pub(super) fn encode_append(request: &AppendEntriesRequest<Types>) -> proto::AppendEntries {
    proto::AppendEntries {
        vote: Some(encode_vote(request.vote)),
        previous: request.prev_log_id.map(encode_log_id),
        entries: request.entries.iter().map(encode_entry).collect(),
        leader_commit: request.leader_commit.map(encode_log_id),
    }
}

pub(super) fn decode_append(request: proto::AppendEntries) -> Decoded<AppendEntriesRequest<Types>> {
    Ok(AppendEntriesRequest {
        vote: decode_vote(request.vote)?,
        prev_log_id: request.previous.map(decode_log_id),
        entries: request.entries.into_iter().map(decode_entry).collect::<Decoded<_>>()?,
        leader_commit: request.leader_commit.map(decode_log_id),
    })
}

pub(super) fn encode_append_result(response: AppendEntriesResponse<u64>) -> proto::AppendResult {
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

pub(super) fn decode_append_result(
    result: proto::AppendResult,
) -> Decoded<AppendEntriesResponse<u64>> {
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

pub(super) fn encode_chunk(chunk: &SnapshotChunk) -> proto::SnapshotChunk {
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

pub(super) fn decode_chunk(chunk: proto::SnapshotChunk) -> Decoded<SnapshotChunk> {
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

pub(super) fn encode_snapshot_result(result: SnapshotResult) -> proto::SnapshotResult {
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

pub(super) fn decode_snapshot_result(result: proto::SnapshotResult) -> Decoded<SnapshotResult> {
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

pub(super) fn encode_commands(batch: &CommandBatch) -> proto::Commands {
    let commands = batch.commands.iter().map(|command| command.to_string().into());
    proto::Commands { commands: commands.collect() }
}

pub(super) fn decode_commands(batch: &proto::Commands) -> Decoded<CommandBatch> {
    let commands = batch.commands.iter().map(|command| serde_json::from_slice(command));
    let commands = commands.collect::<Result<_, _>>().map_err(|error| error.to_string())?;
    Ok(CommandBatch { commands })
}

fn encode_entry(entry: &Entry) -> proto::LogEntry {
    let payload = match &entry.payload {
        EntryPayload::Blank => Payload::Blank(Empty {}),
        EntryPayload::Normal(batch) => Payload::Commands(encode_commands(batch)),
        EntryPayload::Membership(members) => Payload::Membership(encode_members(members)),
    };
    proto::LogEntry { id: Some(encode_log_id(entry.log_id)), payload: Some(payload) }
}

fn decode_entry(entry: proto::LogEntry) -> Decoded<Entry> {
    let payload = match required(entry.payload, "payload")? {
        Payload::Blank(_) => EntryPayload::Blank,
        Payload::Commands(batch) => EntryPayload::Normal(decode_commands(&batch)?),
        Payload::Membership(members) => EntryPayload::Membership(decode_members(members)),
    };
    Ok(Entry { log_id: decode_log_id(required(entry.id, "id")?), payload })
}

fn encode_members(members: &Members) -> proto::Membership {
    let configs = members.get_joint_config().iter();
    proto::Membership {
        configs: configs
            .map(|set| proto::Voters { nodes: set.iter().copied().collect() })
            .collect(),
        nodes: members.nodes().map(|(node, at)| (*node, at.addr.clone())).collect(),
    }
}

fn decode_members(members: proto::Membership) -> Members {
    let configs = members.configs.into_iter().map(|voters| voters.nodes.into_iter().collect());
    let nodes = members.nodes.into_iter().map(|(node, addr)| (node, BasicNode { addr }));
    Members::new(configs.collect(), nodes.collect::<BTreeMap<_, _>>())
}

fn encode_vote(vote: Vote) -> proto::Vote {
    let leader = vote.leader_id;
    proto::Vote { term: leader.term, node: leader.node_id, is_committed: vote.committed }
}

fn decode_vote(vote: Option<proto::Vote>) -> Decoded<Vote> {
    let proto::Vote { term, node, is_committed } = required(vote, "vote")?;
    Ok(if is_committed { Vote::new_committed(term, node) } else { Vote::new(term, node) })
}

fn encode_log_id(LogId { leader_id, index }: LogId) -> proto::LogId {
    proto::LogId { term: leader_id.term, node: leader_id.node_id, index }
}

fn decode_log_id(proto::LogId { term, node, index }: proto::LogId) -> LogId {
    LogId::new(CommittedLeaderId::new(term, node), index)
}
