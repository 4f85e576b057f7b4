//! The native protocol, implemented so that messages stay encoded from producer to consumer.
//!
//! A producer encodes each [`Message`] once. The broker validates it and stores it unchanged
//! ([`record::native`](crate::record::native)), and a consumer receives the stored bytes with a
//! small prefix ([`Delivered`]). These types replace the ones that prost generates from
//! `stream.proto` ([`proto::stream`](crate::proto::stream)).
//!
//! Invariant: these types are wire-compatible with the generated ones, which the tests verify.
//! Malformed input is rejected with the problem and its position.

mod broker_frame;
mod chunks;
mod client_frame;
mod codec;
mod message;
#[cfg(test)]
mod tests;
mod transport;

pub use broker_frame::{BrokerFrame, Delivered, Deliveries};
pub use client_frame::{Batch, ClientFrame, EncodedMessages};
pub use message::Message;
pub use transport::{ClientFrames, NativeStreamServer, StreamHandler, encode, open};
