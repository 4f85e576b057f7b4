//! Each RPC and response passes through decoding and encoding unchanged.

use super::protobuf;
use danube_wire::peer::consensus_request::Rpc;
use danube_wire::peer::consensus_response::Reply;
use danube_wire::peer::log_entry::Payload;
use danube_wire::peer::{self as proto, ConsensusRequest, ConsensusResponse, Empty};

const VOTE: Option<proto::Vote> = Some(proto::Vote { term: 3, node: 7, is_committed: true });
const ID: Option<proto::LogId> = Some(proto::LogId { term: 2, node: 5, index: 9 });

#[test]
fn requests_survive_the_encoding() {
    let members = proto::Membership {
        configs: [vec![5], vec![5, 7]].map(|nodes| proto::Voters { nodes }).into(),
        nodes: [(5, "a".to_owned()), (7, "b".to_owned())].into(),
    };
    let commands = proto::Commands { commands: vec![r#"{"a":1}"#.into()] };
    let payloads = [
        Payload::Blank(Empty {}),
        Payload::Commands(commands.clone()),
        Payload::Membership(members),
    ];
    let entries = payloads.map(|payload| proto::LogEntry { id: ID, payload: Some(payload) }).into();
    let rpcs = [
        Rpc::Identify(Empty {}),
        Rpc::Vote(proto::RequestVote { vote: VOTE, last_log_id: ID, transferred_from: VOTE }),
        Rpc::PreVote(proto::RequestVote { vote: VOTE, last_log_id: ID, transferred_from: None }),
        Rpc::TransferLeader(proto::TransferLeader { from: VOTE, to: 5, last_log_id: ID }),
        Rpc::Append(proto::AppendEntries {
            vote: VOTE,
            previous: ID,
            entries,
            leader_commit: None,
        }),
        Rpc::Snapshot(proto::SnapshotChunk { vote: VOTE, offset: 4, ..Default::default() }),
        Rpc::Propose(commands),
        Rpc::ReadIndex(Empty {}),
        Rpc::Lease(Empty {}),
        Rpc::Members(Empty {}),
        Rpc::Add(proto::Node { node: 5, address: "a".to_owned() }),
        Rpc::Promote(proto::Promotion { node: 5, voters_max: 3 }),
        Rpc::Remove(5),
    ];
    for rpc in rpcs {
        let request = ConsensusRequest {
            cluster: Some("c".into()),
            from: 7,
            to: Some(5),
            rpc: Some(rpc),
            wants_disk_probe: false,
        };
        let envelope = protobuf::decode_request(request.clone()).unwrap();
        assert_eq!(protobuf::encode_request(envelope), request);
    }
}

#[test]
fn responses_survive_the_encoding() {
    use proto::command_result::Result as CommandResult;
    let fault = proto::Fault {
        kind: proto::fault::Kind::Exhausted.into(),
        message: "m".into(),
        reason_code: "rate_limited".into(),
    };
    let results = [
        CommandResult::Outcome(r#""namespace_created""#.into()),
        CommandResult::Fault(fault.clone()),
    ];
    let results = results.map(|result| proto::CommandResult { result: Some(result) }).into();
    let member = proto::Member {
        node: 5,
        address: "a".to_owned(),
        is_voter: true,
        is_leader: false,
        silent_ms: 8,
        refused_connections: 2,
        lag: Some(1),
        health: Some(proto::BrokerHealth {
            is_suspect: true,
            is_catalog_failing: false,
            problem: "log_failing".to_owned(),
            why: "EIO".to_owned(),
        }),
    };
    let replies = [
        Reply::WrongPeer("why".to_owned()),
        Reply::NotLeader(Empty {}),
        Reply::Fault(fault),
        Reply::Info(proto::NodeInfo {
            node: 5,
            cluster: Some("c".into()),
            seeds: vec!["a".into()],
            level: 22,
        }),
        Reply::Vote(proto::VoteResult { vote: VOTE, is_granted: true, last_log_id: ID }),
        Reply::Append(proto::AppendResult::default()),
        Reply::Snapshot(proto::SnapshotResult::default()),
        Reply::Committed(proto::CommittedBatch { index: 9, results }),
        Reply::ReadIndex(9),
        Reply::Lease(proto::Lease { duration_ms: 1_500, index: 9 }),
        Reply::Members(proto::Members { members: vec![member] }),
        Reply::Done(Empty {}),
    ];
    for reply in replies {
        let response = ConsensusResponse { reply: Some(reply), unanswered_ms: 0, health: None };
        let decoded = protobuf::decode_response(response.clone()).unwrap();
        assert_eq!(protobuf::encode_response(decoded), response);
    }
}

#[test]
fn malformed_messages_are_rejected() {
    assert!(protobuf::decode_request(ConsensusRequest::default()).is_err());
    assert!(protobuf::decode_response(ConsensusResponse::default()).is_err());
}
