//! The protocol between brokers: the code generated from `peer.proto`, and the headers of forwarded
//! calls.
//!
//! Invariant: a client's call is forwarded at most once. A broker that receives a forwarded call
//! for a topic that it does not serve returns an error with the header `x-danube-not-here`.

use tonic::metadata::MetadataMap;

#[allow(clippy::all, clippy::unwrap_used, rust_2018_idioms)]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/peer/danube.peer.v1.rs"));
}

pub use generated::*;

/// Maximum size of an RPC message between brokers, in bytes. It must fit a chunk of a catalog
/// snapshot.
pub const PEER_MESSAGE_LEN_MAX: usize = 64 << 20;

/// Name of the topic lookup response header that lists the addresses of the cluster's brokers,
/// separated by commas.
pub const BROKERS: &str = "x-danube-brokers";
/// Maximum number of URLs in [`BROKERS`].
pub const LISTED_BROKERS_MAX: usize = 8;
/// Name of the topic lookup response header that is set if the broker is standalone, so that a
/// client can use one stream for every topic.
pub const ALONE: &str = "x-danube-alone";

/// Name of the header in a native stream's response that has the broker's own URL. A broker that
/// sends it supports `OpenProducer.locate`.
pub const SESSION_BROKER: &str = "x-danube-session-broker";

/// Name of the header that carries the original client's IP address when one broker forwards a call
/// to another.
pub const CLIENT_ADDRESS: &str = "x-danube-client-address";
/// Name of the header that carries the id of the original client's connection when one broker
/// forwards a call to another.
pub const CLIENT_CONNECTION: &str = "x-danube-client-connection";
/// Name of the header that carries the original client's `User-Agent` when one broker forwards a
/// consumer's call to another.
pub const CLIENT_AGENT: &str = "x-danube-client-agent";
/// Name of the header that marks a call between brokers as made on behalf of clients, although it
/// belongs to no client connection, as when it combines several clients' requests.
pub const FROM_CLIENT: &str = "x-danube-from-client";
/// Name of the header that marks a call as coming from another broker. In a secured cluster, its
/// value is the credential that authenticates that broker.
pub const FORWARDED: &str = "x-danube-handed-on";
/// Name of the header that marks an error as coming from a broker that does not serve the topic.
const NOT_HERE: &str = "x-danube-not-here";
/// Name of the header that marks a consumer's stream as ended because the consumer opened a newer
/// one.
const REPLACED: &str = "x-danube-replaced";

fn mark(metadata: &mut MetadataMap, name: &'static str) {
    metadata.insert(name, tonic::metadata::MetadataValue::from_static("1"));
}

/// Returns whether another broker has forwarded the call.
pub fn was_forwarded(metadata: &MetadataMap) -> bool {
    metadata.contains_key(FORWARDED)
}

/// Marks an error as coming from a broker that does not serve the topic.
pub fn not_here(metadata: &mut MetadataMap) {
    mark(metadata, NOT_HERE);
}

/// Returns whether a broker refused the call because it does not serve the topic.
pub fn was_not_here(metadata: &MetadataMap) -> bool {
    metadata.contains_key(NOT_HERE)
}

/// Marks the final status of a consumer's stream to show that it ended because the consumer opened
/// a newer one.
pub fn replace(metadata: &mut MetadataMap) {
    mark(metadata, REPLACED);
}

/// Returns whether a consumer's stream ended because the consumer opened a newer one. The old
/// stream must not be reopened, since that would end the newer one.
pub fn was_replaced(metadata: &MetadataMap) -> bool {
    metadata.contains_key(REPLACED)
}

#[cfg(test)]
mod tests {
    /// Pins the protobuf definitions of the RPCs between brokers. Two versions communicate during a
    /// rolling upgrade, so every change to `peer-contract.txt` must keep the encoded form.
    #[test]
    fn the_peer_contract_is_pinned() {
        let contract = include_str!(concat!(env!("OUT_DIR"), "/peer/contract.txt"));
        expect_test::expect_file!["../peer-contract.txt"].assert_eq(contract);
    }
}
