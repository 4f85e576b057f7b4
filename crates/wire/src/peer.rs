//! What brokers send each other: letters, whose words are the business of who writes them, calls of clients that another
//! broker serves, and topics that move.
//!
//! Law: a call is handed on once. Whoever gets one that was handed on answers it, also with "not here".

use bytes::Bytes;
use std::collections::BTreeMap;
use tonic::metadata::MetadataMap;

/// Has a letter answered. At the port for brokers.
pub const ASK: &str = "/danube.peer.v1.Peer/Ask";
/// Has a part of a topic's log taken over. At the port for clients, as it may be much.
pub const TAKE: &str = "/danube.peer.v1.Peer/Take";
/// Has messages published that a broker has made of others. At the port for clients.
pub const PUBLISH: &str = "/danube.peer.v1.Peer/Publish";
/// Asks with an empty letter what a broker has to do. At the port for clients.
pub const LOAD: &str = "/danube.peer.v1.Peer/Load";
/// Asks with an empty letter how many files of a broker's log are in the shared store only. At the port for clients.
pub const AWAY: &str = "/danube.peer.v1.Peer/Away";
/// Asks with an empty request which folders of a shared directory a broker cannot use. At the port for clients.
pub const CHECK_FOLDERS: &str = "/danube.peer.v1.Peer/CheckFolders";
/// Asks the owner of a topic what only it knows. At the port for clients.
pub const INSPECT: &str = "/danube.peer.v1.Peer/Inspect";
/// Hands calls of clients on, as a stream of [`Tunnelled`] each way. At the port for clients.
pub const TUNNEL: &str = "/danube.peer.v1.Peer/Tunnel";
/// Longest letter, in bytes: a part of a catalog, or the changes of a moment.
pub const LETTER_LEN_MAX: usize = 64 << 20;

/// Names, beside the answer to a lookup, where the brokers of the cluster are, with commas between them.
pub const BROKERS: &str = "x-danube-brokers";

/// Says, beside the answer to a lookup, that the broker is in no cluster: a session with it takes every topic.
pub const ALONE: &str = "x-danube-alone";

/// The address of the client whose call was handed on.
pub const CLIENT_ADDRESS: &str = "x-danube-client-address";
/// A number that tells the connection of that client from others.
pub const CLIENT_CONNECTION: &str = "x-danube-client-connection";
/// Says that a call comes from another broker; in a secured cluster it has the introduction of that one.
pub const HANDED_ON: &str = "x-danube-handed-on";
/// Says in an answer that the broker does not serve the topic.
const NOT_HERE: &str = "x-danube-not-here";
/// Says at the end of a consumer's stream that another one has taken its place.
const REPLACED: &str = "x-danube-replaced";

/// A letter, and its answer.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Letter {
    /// What it says.
    #[prost(bytes = "bytes", tag = "1")]
    pub body: Bytes,
}

/// A call of a client, or its answer.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Tunnelled {
    /// The same in both.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// Of a call: its path. Of a refusal: its sentence.
    #[prost(string, tag = "2")]
    pub text: String,
    /// Of an answer: its status code.
    #[prost(int32, tag = "3")]
    pub code: i32,
    /// Names and values of its metadata, by turns.
    #[prost(bytes = "bytes", repeated, tag = "4")]
    pub metadata: Vec<Bytes>,
    /// Its message.
    #[prost(bytes = "bytes", tag = "5")]
    pub body: Bytes,
}

/// A part of the log of a topic that moves. It is answered once it is as safe as the topic promises.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct LogPart {
    /// The topic's number.
    #[prost(uint32, tag = "1")]
    pub topic: u32,
    /// The epoch that begins with its new owner.
    #[prost(uint32, tag = "2")]
    pub epoch: u32,
    /// Whether it is the first one of an attempt, which has no frames and asks where to go on.
    #[prost(bool, tag = "3")]
    pub is_first: bool,
    /// Frames, as the log has them.
    #[prost(bytes = "bytes", tag = "4")]
    pub frames: Bytes,
    /// The sender's incarnation in the upper half and a count in the lower, so that it grows. 0 from earlier versions.
    #[prost(uint64, tag = "5")]
    pub attempt: u64,
    /// Whether it is the last one, after which the copy takes no more messages.
    #[prost(bool, tag = "6")]
    pub is_last: bool,
}

/// The answer to a [`LogPart`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct PartTaken {
    /// The offset that follows on what the copy has. 0 from earlier versions, which begin anew with each attempt.
    #[prost(uint64, tag = "2")]
    pub next: u64,
}

/// Messages that a broker has made of others: dead letters, replays of them, and what it recovers after a failover. They are
/// answered with an empty letter once they are as safe as their topic promises.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Copies {
    /// The number of the topic that takes them.
    #[prost(uint32, tag = "1")]
    pub topic: u32,
    /// As they are stored.
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub records: Vec<Bytes>,
    /// The producer as which they count against the topic's limits; without one no limit holds them up.
    #[prost(string, optional, tag = "3")]
    pub producer: Option<String>,
    /// Whether a person has changed their payloads, which are then checked as those of any publish.
    #[prost(bool, tag = "4")]
    pub is_edited: bool,
}

/// A question to the owner of a topic.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Inspect {
    /// The topic or topic partition.
    #[prost(string, tag = "1")]
    pub topic: String,
    /// Where a new subscription is wanted to start; without it, where the topic has new ones start.
    #[prost(string, optional, tag = "2")]
    pub position: Option<String>,
    /// Whether producers and subscriptions are wanted too.
    #[prost(bool, tag = "3")]
    pub with_clients: bool,
}

/// Its answer. Offsets and messages are 0 where the topic keeps nothing.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Inspected {
    /// The offset of that position.
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    /// How many it keeps.
    #[prost(uint64, tag = "2")]
    pub messages: u64,
    /// How many are attached.
    #[prost(uint64, tag = "3")]
    pub producers: u64,
    /// Unfinished messages, by subscription.
    #[prost(btree_map = "string, uint64", tag = "4")]
    pub backlog: BTreeMap<String, u64>,
    /// Connected consumers, by subscription.
    #[prost(btree_map = "string, uint64", tag = "5")]
    pub consumers: BTreeMap<String, u64>,
}

fn mark(metadata: &mut MetadataMap, name: &'static str) {
    metadata.insert(name, tonic::metadata::MetadataValue::from_static("1"));
}

/// Whether another broker has handed a call on.
pub fn was_handed_on(metadata: &MetadataMap) -> bool {
    metadata.contains_key(HANDED_ON)
}

/// Marks the refusal of a broker that does not serve the topic.
pub fn not_here(metadata: &mut MetadataMap) {
    mark(metadata, NOT_HERE);
}

/// Whether a broker has refused a call because it does not serve the topic.
pub fn was_not_here(metadata: &MetadataMap) -> bool {
    metadata.contains_key(NOT_HERE)
}

/// Marks the end of a stream in whose place another one is.
pub fn replace(metadata: &mut MetadataMap) {
    mark(metadata, REPLACED);
}

/// Whether a stream has ended because another one is in its place: opening it again would end that one.
pub fn was_replaced(metadata: &MetadataMap) -> bool {
    metadata.contains_key(REPLACED)
}
