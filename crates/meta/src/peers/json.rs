//! The encoding of peer RPCs that release 5f07a24 uses, kept for rolling upgrades.
//!
//! A message is the little-endian length of a JSON document, the document, and then the raw bytes of
//! a snapshot chunk if there is one.

use super::{PeerReply, PeerRpc, RpcEnvelope, RpcResult};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Size of the length prefix.
const LEN_BYTES: usize = 4;

pub(crate) fn encode_request(envelope: &RpcEnvelope) -> Vec<u8> {
    match &envelope.rpc {
        PeerRpc::Snapshot(chunk) => encode(envelope, &chunk.data),
        _ => encode(envelope, &[]),
    }
}

pub(crate) fn decode_request(bytes: &[u8]) -> Result<RpcEnvelope, String> {
    let (mut envelope, payload) = decode::<RpcEnvelope>(bytes)?;
    if let PeerRpc::Snapshot(chunk) = &mut envelope.rpc {
        chunk.data = payload.to_vec();
    }
    Ok(envelope)
}

pub(crate) fn encode_response(response: &RpcResult<PeerReply>) -> Vec<u8> {
    encode(response, &[])
}

/// Decodes the response to `rpc`. The JSON does not say which kind of reply it is.
pub(crate) fn decode_response(rpc: &PeerRpc, bytes: &[u8]) -> Result<RpcResult<PeerReply>, String> {
    match rpc {
        PeerRpc::Identify => decode_reply(bytes, PeerReply::Info),
        PeerRpc::Vote(_) => decode_reply(bytes, PeerReply::Vote),
        PeerRpc::Append(_) => decode_reply(bytes, PeerReply::Append),
        PeerRpc::Snapshot(_) => decode_reply(bytes, PeerReply::Snapshot),
        PeerRpc::Propose(_) => decode_reply(bytes, PeerReply::Committed),
        PeerRpc::ReadIndex => decode_reply(bytes, PeerReply::ReadIndex),
        PeerRpc::Lease => decode_reply(bytes, PeerReply::Lease),
        PeerRpc::Members => decode_reply(bytes, PeerReply::Members),
        PeerRpc::ChangeMembership(_) => decode_reply(bytes, PeerReply::Done),
    }
}

fn decode_reply<T: DeserializeOwned>(
    bytes: &[u8],
    variant: fn(T) -> PeerReply,
) -> Result<RpcResult<PeerReply>, String> {
    decode::<RpcResult<T>>(bytes).map(|(response, _)| response.map(variant))
}

fn encode(document: &impl Serialize, payload: &[u8]) -> Vec<u8> {
    let json = serde_json::to_vec(document).expect("a peer RPC serializes to JSON");
    let len = u32::try_from(json.len()).expect("a document is far below 4 GiB");
    [&len.to_le_bytes()[..], &json, payload].concat()
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), String> {
    let truncated = || "the message is truncated".to_owned();
    let (len, payload) = bytes.split_first_chunk::<LEN_BYTES>().ok_or_else(truncated)?;
    let (json, payload) =
        payload.split_at_checked(u32::from_le_bytes(*len) as usize).ok_or_else(truncated)?;
    let document = serde_json::from_slice(json).map_err(|error| error.to_string())?;
    Ok((document, payload))
}
