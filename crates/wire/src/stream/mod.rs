//! The native session with messages left encoded.
//!
//! A batch crosses the broker without a message being decoded: a producer encodes its messages
//! once ([`Message`]), the broker walks them for what could hurt others and puts them into the log
//! as they are ([`record::native`](crate::record::native)), and a consumer gets the stored bytes
//! behind a few bytes of its own ([`Delivered`]). The types here stand for those that prost
//! generates from `stream.proto` ([`proto::stream`](crate::proto::stream)); tests hold the two
//! against each other. What is left to others: windows, sequences, who receives what.
//!
//! Law: on the wire nobody can tell these types from the generated ones, and hostile bytes are
//! refused with what is wrong and where.

mod broker_frame;
mod chunks;
mod client_frame;
mod codec;
mod consume;
mod message;
mod session;
#[cfg(test)]
mod tests;

pub use broker_frame::{BrokerFrame, Delivered, Deliveries};
pub use client_frame::{Batch, ClientFrame, EncodedMessages};
pub use consume::ConsumeResponse;
pub use message::Message;
pub use session::{ClientFrames, Serve, SessionServer, encode, open};
