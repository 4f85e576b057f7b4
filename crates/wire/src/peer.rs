//! The protocol between brokers: the code generated from `peer.proto`, and the headers of forwarded
//! calls.
//!
//! Invariant: a client's call is forwarded at most once. A broker that receives a forwarded call
//! answers it itself, if need be with the "not here" marker.

use tonic::metadata::MetadataMap;

#[allow(clippy::all, clippy::unwrap_used, rust_2018_idioms)]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/peer/danube.peer.v1.rs"));
}

pub use generated::*;

/// Largest message between brokers, in bytes. The largest are chunks of a catalog snapshot.
pub const PEER_MESSAGE_LEN_MAX: usize = 64 << 20;

/// Response header of a lookup: the addresses of the cluster's brokers, separated by commas.
pub const BROKERS: &str = "x-danube-brokers";
/// Response header of a lookup: the broker is standalone, so one session can serve every topic.
pub const ALONE: &str = "x-danube-alone";

/// Header of a forwarded call: the client's IP address.
pub const CLIENT_ADDRESS: &str = "x-danube-client-address";
/// Header of a forwarded call: a number that identifies the client's connection.
pub const CLIENT_CONNECTION: &str = "x-danube-client-connection";
/// Header of every call from another broker. In a secured cluster it holds that broker's introduction.
pub const HANDED_ON: &str = "x-danube-handed-on";
/// Marks an error from a broker that does not serve the topic.
const NOT_HERE: &str = "x-danube-not-here";
/// Marks the end of a consumer's stream that a newer stream has replaced.
const REPLACED: &str = "x-danube-replaced";

fn mark(metadata: &mut MetadataMap, name: &'static str) {
    metadata.insert(name, tonic::metadata::MetadataValue::from_static("1"));
}

/// Returns whether another broker has forwarded the call.
pub fn was_handed_on(metadata: &MetadataMap) -> bool {
    metadata.contains_key(HANDED_ON)
}

/// Marks an error as coming from a broker that does not serve the topic.
pub fn not_here(metadata: &mut MetadataMap) {
    mark(metadata, NOT_HERE);
}

/// Returns whether a broker refused the call because it does not serve the topic.
pub fn was_not_here(metadata: &MetadataMap) -> bool {
    metadata.contains_key(NOT_HERE)
}

/// Marks the end of a consumer's stream that a newer stream has replaced.
pub fn replace(metadata: &mut MetadataMap) {
    mark(metadata, REPLACED);
}

/// Returns whether a stream ended because a newer one replaced it. Reopening it would end that one.
pub fn was_replaced(metadata: &MetadataMap) -> bool {
    metadata.contains_key(REPLACED)
}

#[cfg(test)]
mod tests {
    /// Brokers of two versions talk to each other during a rolling upgrade, so lines may be added
    /// to this contract but none changed.
    #[test]
    fn the_peer_contract_is_pinned() {
        let contract = include_str!(concat!(env!("OUT_DIR"), "/peer/contract.txt"));
        expect_test::expect_file!["../peer-contract.txt"].assert_eq(contract);
    }
}
