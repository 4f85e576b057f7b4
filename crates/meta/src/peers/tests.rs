//! Each RPC and response, written as release 5f07a24 sends it, passes through both encodings
//! unchanged.

use super::{json, protobuf};
use danube_wire::peer::{ConsensusRequest, ConsensusResponse};
use serde_json::{Value, json};

fn framed(document: &Value, payload: &[u8]) -> Vec<u8> {
    let text = document.to_string();
    [&(text.len() as u32).to_le_bytes()[..], text.as_bytes(), payload].concat()
}

fn unframed(bytes: &[u8]) -> (Value, &[u8]) {
    let len = u32::from_le_bytes(bytes[..4].try_into().unwrap()) as usize;
    (serde_json::from_slice(&bytes[4..4 + len]).unwrap(), &bytes[4 + len..])
}

/// Returns each kind of RPC with each kind of successful response.
fn exchanges() -> Vec<(Value, Value)> {
    let vote = json!({"leader_id": {"term": 3, "node_id": 7}, "committed": true});
    let id = json!({"leader_id": {"term": 2, "node_id": 5}, "index": 9});
    let members =
        json!({"configs": [[5], [5, 7]], "nodes": {"5": {"addr": "a"}, "7": {"addr": "b"}}});
    let entries = [
        json!("Blank"),
        json!({"Normal": {"commands": [{"a": 1}]}}),
        json!({"Membership": members}),
    ];
    let entries = entries.map(|payload| json!({"log_id": id, "payload": payload}));
    let append = json!({"append": {"vote": vote, "prev_log_id": id, "entries": entries, "leader_commit": null}});
    let meta = json!({
        "last_log_id": id, "last_membership": {"log_id": id, "membership": members}, "snapshot_id": "s"
    });
    let snapshot = json!({"snapshot": {"vote": vote, "meta": meta, "offset": 4, "done": true}});
    let mismatch = json!({"expect": {"id": "r", "offset": 0}, "got": {"id": "s", "offset": 4}});
    let results =
        json!([{"Ok": "namespace_created"}, {"Err": {"kind": "not_found", "message": "m"}}]);
    let member = json!({
        "node": 5, "address": "a", "votes": true, "leads": false, "silent_ms": 8, "refused": 2, "behind": 1
    });
    vec![
        (json!("who"), json!({"node": 5, "cluster": "c", "seeds": ["a"]})),
        (
            json!({"vote": {"vote": vote, "last_log_id": id}}),
            json!({"vote": vote, "vote_granted": true, "last_log_id": null}),
        ),
        (append.clone(), json!("Success")),
        (append.clone(), json!({"PartialSuccess": id})),
        (append.clone(), json!("Conflict")),
        (append, json!({"HigherVote": vote})),
        (snapshot.clone(), json!({"Ok": vote})),
        (snapshot, json!({"Err": {"SnapshotMismatch": mismatch}})),
        (json!({"propose": {"commands": [{"a": 1}]}}), json!({"index": 9, "ends": results})),
        (json!("latest"), json!(9)),
        (json!("lease"), json!([1500, 9])),
        (json!("members"), json!([member])),
        (json!({"enrol": {"add": {"node": 5, "address": "a"}}}), Value::Null),
        (json!({"enrol": {"promote": {"node": 5, "voters_max": 3}}}), Value::Null),
        (json!({"enrol": {"remove": {"node": 5}}}), Value::Null),
    ]
}

#[test]
fn requests_and_responses_survive_both_encodings() {
    for (rpc, reply) in exchanges() {
        let payload: &[u8] = if rpc.get("snapshot").is_some() { b"chunk" } else { b"" };
        let request = json!({"cluster": "c", "from": 7, "to": 5, "ask": rpc});
        let envelope = json::decode_request(&framed(&request, payload)).unwrap();
        let envelope = protobuf::decode_request(protobuf::encode_request(&envelope)).unwrap();
        assert_eq!(unframed(&json::encode_request(&envelope)), (request, payload));

        let fault = json!({"fault": {"kind": "exhausted", "message": "m"}});
        let rejections = [json!({"stranger": "why"}), json!("not_leader"), fault];
        for response in
            rejections.map(|why| json!({"Err": why})).into_iter().chain([json!({"Ok": reply})])
        {
            let decoded = json::decode_response(&envelope.rpc, &framed(&response, b"")).unwrap();
            let decoded = protobuf::decode_response(protobuf::encode_response(decoded)).unwrap();
            assert_eq!(unframed(&json::encode_response(&decoded)).0, response);
        }
    }
}

#[test]
fn malformed_messages_are_rejected() {
    let bytes = framed(&json!({"cluster": null, "from": 7, "to": null, "ask": "who"}), b"");
    for len in 0..bytes.len() {
        assert!(json::decode_request(&bytes[..len]).is_err(), "cut at {len}");
    }
    assert!(json::decode_request(&framed(&json!("not an envelope"), b"")).is_err());
    assert!(protobuf::decode_request(ConsensusRequest::default()).is_err());
    assert!(protobuf::decode_response(ConsensusResponse::default()).is_err());
}
