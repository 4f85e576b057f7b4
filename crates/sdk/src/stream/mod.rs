//! The connection layer that the public `Producer` and `Consumer` are built on.
//!
//! A client has one stream to each broker, which carries the traffic of all its producers and
//! consumers. The stream pulls outgoing data from their state and routes responses back to it, so
//! these modules form one unit.

pub(crate) mod broker_stream;
pub(crate) mod cluster;
pub(crate) mod consumer;
mod executor;
pub(crate) mod growth;
pub(crate) mod producer;
mod schema_cache;
