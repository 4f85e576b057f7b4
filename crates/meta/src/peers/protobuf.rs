//! Converts peer RPCs to and from the messages of `peer.proto`.

use super::{
    CommittedBatch, MembershipChange, NodeInfo, PeerReply, PeerRpc, RaftMember, RpcEnvelope,
    RpcRejection, RpcResult,
};
use crate::raft_proto::{self as raft, Decoded, EntryData, required};
use danube_catalog::change::Outcome;
use danube_catalog::{BrokerHealth, CannotServe, ProblemKind};
use danube_core::{Fault, FaultKind, NodeId, Reason};
use danube_wire::peer as proto;
use proto::Empty;
use proto::command_result::Result as CommandResult;
use proto::consensus_request::Rpc;
use proto::consensus_response::Reply;

const FAULT_KINDS: [(FaultKind, proto::fault::Kind); 10] = {
    use proto::fault::Kind;
    [
        (FaultKind::Retry, Kind::Retry),
        (FaultKind::Exhausted, Kind::Exhausted),
        (FaultKind::Invalid, Kind::Invalid),
        (FaultKind::NotFound, Kind::NotFound),
        (FaultKind::AlreadyExists, Kind::AlreadyExists),
        (FaultKind::Precondition, Kind::Precondition),
        (FaultKind::Unauthenticated, Kind::Unauthenticated),
        (FaultKind::Denied, Kind::Denied),
        (FaultKind::Unsupported, Kind::Unsupported),
        (FaultKind::Internal, Kind::Internal),
    ]
};

pub(crate) fn encode_request(envelope: RpcEnvelope) -> proto::ConsensusRequest {
    let rpc = match envelope.rpc {
        PeerRpc::Identify => Rpc::Identify(Empty {}),
        PeerRpc::Vote(request) => Rpc::Vote(raft::encode_request_vote(&request)),
        PeerRpc::PreVote(request) => Rpc::PreVote(raft::encode_request_vote(&request)),
        PeerRpc::TransferLeader(request) => Rpc::TransferLeader(raft::encode_transfer(&request)),
        PeerRpc::Append(request) => Rpc::Append(request),
        PeerRpc::Snapshot(chunk) => Rpc::Snapshot(*chunk),
        PeerRpc::Propose(batch) => Rpc::Propose(batch.encode()),
        PeerRpc::ReadIndex => Rpc::ReadIndex(Empty {}),
        PeerRpc::Lease => Rpc::Lease(Empty {}),
        PeerRpc::Members => Rpc::Members(Empty {}),
        PeerRpc::ChangeMembership(change) => match change {
            MembershipChange::Add { node, address } => Rpc::Add(proto::Node { node, address }),
            MembershipChange::Promote { node, voters_max } => {
                Rpc::Promote(proto::Promotion { node, voters_max: voters_max as u64 })
            }
            MembershipChange::Remove { node } => Rpc::Remove(node),
        },
    };
    let RpcEnvelope { cluster, from, to, .. } = envelope;
    proto::ConsensusRequest { cluster, from, to, rpc: Some(rpc), wants_disk_probe: false }
}

pub(crate) fn decode_request(request: proto::ConsensusRequest) -> Decoded<RpcEnvelope> {
    let rpc = match required(request.rpc, "rpc")? {
        Rpc::Identify(_) => PeerRpc::Identify,
        Rpc::Vote(request) => PeerRpc::Vote(raft::decode_request_vote(request)?),
        Rpc::PreVote(request) => PeerRpc::PreVote(raft::decode_request_vote(request)?),
        Rpc::TransferLeader(request) => PeerRpc::TransferLeader(raft::decode_transfer(request)?),
        Rpc::Append(request) => PeerRpc::Append(request),
        Rpc::Snapshot(chunk) => PeerRpc::Snapshot(Box::new(chunk)),
        Rpc::Propose(batch) => PeerRpc::Propose(EntryData::decode(&batch)?),
        Rpc::ReadIndex(_) => PeerRpc::ReadIndex,
        Rpc::Lease(_) => PeerRpc::Lease,
        Rpc::Members(_) => PeerRpc::Members,
        Rpc::Add(proto::Node { node, address }) => {
            PeerRpc::ChangeMembership(MembershipChange::Add { node, address })
        }
        Rpc::Promote(proto::Promotion { node, voters_max }) => {
            let voters_max = voters_max.try_into().unwrap_or(usize::MAX);
            PeerRpc::ChangeMembership(MembershipChange::Promote { node, voters_max })
        }
        Rpc::Remove(node) => PeerRpc::ChangeMembership(MembershipChange::Remove { node }),
    };
    Ok(RpcEnvelope { cluster: request.cluster, from: request.from, to: request.to, rpc })
}

pub(crate) fn encode_response(response: RpcResult<PeerReply>) -> proto::ConsensusResponse {
    let reply = match response {
        Err(RpcRejection::WrongPeer(why)) => Reply::WrongPeer(why),
        Err(RpcRejection::NotLeader) => Reply::NotLeader(Empty {}),
        Err(RpcRejection::Fault(fault)) => Reply::Fault(encode_fault(fault)),
        Ok(PeerReply::Info(NodeInfo { node, cluster, seeds, level })) => {
            Reply::Info(proto::NodeInfo { node, cluster, seeds, level })
        }
        Ok(PeerReply::Vote(response)) => Reply::Vote(raft::encode_vote_result(&response)),
        Ok(PeerReply::Append(response)) => Reply::Append(response),
        Ok(PeerReply::Snapshot(result)) => Reply::Snapshot(result),
        Ok(PeerReply::Committed(CommittedBatch { index, results })) => {
            let results = results.into_iter().map(encode_result).collect();
            Reply::Committed(proto::CommittedBatch { index, results })
        }
        Ok(PeerReply::ReadIndex(index)) => Reply::ReadIndex(index),
        Ok(PeerReply::Lease((duration_ms, index))) => {
            Reply::Lease(proto::Lease { duration_ms, index })
        }
        Ok(PeerReply::Members(members)) => Reply::Members(proto::Members {
            members: members.into_iter().map(encode_member).collect(),
        }),
        Ok(PeerReply::Done(())) => Reply::Done(Empty {}),
    };
    proto::ConsensusResponse { reply: Some(reply), unanswered_ms: 0, health: None }
}

pub(crate) fn decode_response(response: proto::ConsensusResponse) -> Decoded<RpcResult<PeerReply>> {
    let reply = match required(response.reply, "reply")? {
        Reply::WrongPeer(why) => return Ok(Err(RpcRejection::WrongPeer(why))),
        Reply::NotLeader(_) => return Ok(Err(RpcRejection::NotLeader)),
        Reply::Fault(fault) => return Ok(Err(RpcRejection::Fault(decode_fault(fault)))),
        Reply::Info(proto::NodeInfo { node, cluster, seeds, level }) => {
            PeerReply::Info(NodeInfo { node, cluster, seeds, level })
        }
        Reply::Vote(result) => PeerReply::Vote(raft::decode_vote_result(result)?),
        Reply::Append(result) => PeerReply::Append(result),
        Reply::Snapshot(result) => PeerReply::Snapshot(result),
        Reply::Committed(proto::CommittedBatch { index, results }) => {
            let results = results.into_iter().map(decode_result).collect::<Decoded<_>>()?;
            PeerReply::Committed(CommittedBatch { index, results })
        }
        Reply::ReadIndex(index) => PeerReply::ReadIndex(index),
        Reply::Lease(lease) => PeerReply::Lease((lease.duration_ms, lease.index)),
        Reply::Members(list) => {
            PeerReply::Members(list.members.into_iter().map(decode_member).collect())
        }
        Reply::Done(_) => PeerReply::Done(()),
    };
    Ok(Ok(reply))
}

fn encode_fault(Fault { kind, message, reason }: Fault) -> proto::Fault {
    let kind = FAULT_KINDS.iter().find(|(own, _)| *own == kind).map(|(_, encoded)| *encoded);
    proto::Fault { kind: kind.unwrap_or_default().into(), message, reason_code: reason.to_string() }
}

fn decode_fault(fault: proto::Fault) -> Fault {
    let kind = FAULT_KINDS.iter().find(|(_, encoded)| *encoded == fault.kind());
    Fault {
        kind: kind.map_or(FaultKind::Internal, |(own, _)| *own),
        message: fault.message,
        reason: Reason::from_code(&fault.reason_code),
    }
}

fn encode_result(result: Result<Outcome, Fault>) -> proto::CommandResult {
    let result = match result {
        Ok(outcome) => CommandResult::Outcome(
            serde_json::to_vec(&outcome).expect("an outcome serializes to JSON").into(),
        ),
        Err(fault) => CommandResult::Fault(encode_fault(fault)),
    };
    proto::CommandResult { result: Some(result) }
}

fn decode_result(result: proto::CommandResult) -> Decoded<Result<Outcome, Fault>> {
    match required(result.result, "result")? {
        CommandResult::Outcome(json) => {
            serde_json::from_slice(&json).map(Ok).map_err(|error| error.to_string())
        }
        CommandResult::Fault(fault) => Ok(Err(decode_fault(fault))),
    }
}

pub(crate) fn encode_health(health: BrokerHealth) -> Option<proto::BrokerHealth> {
    if health == BrokerHealth::default() {
        return None;
    }
    let BrokerHealth { is_suspect, is_catalog_failing, cannot_serve } = health;
    let cause = cannot_serve.map(|CannotServe { kind, why }| (kind.code().to_owned(), why));
    let (problem, why) = cause.unwrap_or_default();
    Some(proto::BrokerHealth { is_suspect, is_catalog_failing, problem, why })
}

pub(crate) fn decode_health(health: Option<proto::BrokerHealth>) -> BrokerHealth {
    let proto::BrokerHealth { is_suspect, is_catalog_failing, problem, why } =
        health.unwrap_or_default();
    // A later version may report codes that this one does not know.
    let kind = ProblemKind::from_code(&problem).unwrap_or(ProblemKind::NotServing);
    let cannot_serve = (!problem.is_empty()).then_some(CannotServe { kind, why });
    BrokerHealth { is_suspect, is_catalog_failing, cannot_serve }
}

fn encode_member(member: RaftMember) -> proto::Member {
    proto::Member {
        node: member.node.0,
        address: member.address,
        is_voter: member.is_voter,
        is_leader: member.is_leader,
        silent_ms: member.silent_ms,
        refused_connections: member.refused_connections,
        lag: member.lag,
        health: encode_health(member.health),
    }
}

fn decode_member(member: proto::Member) -> RaftMember {
    RaftMember {
        node: NodeId(member.node),
        address: member.address,
        is_voter: member.is_voter,
        is_leader: member.is_leader,
        silent_ms: member.silent_ms,
        refused_connections: member.refused_connections,
        lag: member.lag,
        health: decode_health(member.health),
    }
}
