//! An MQTT 3.1.1 and 5 listener that stores what devices publish in a broker's topics.
//!
//! ```text
//! listener ─▶ connection ─▶ ingest ─▶ batcher ─▶ store ─▶ Queues/Publish
//!              │   │          │
//!           codec session  mapping
//! ```
//!
//! `codec`, `session` and `mapping` are pure. Each connection is one task. A batcher collects the
//! messages of all connections that have the same token, and stores them in batches by topic.
//!
//! Invariant: a message is acknowledged as stored only after the log has synced it, and after every
//! earlier message of its connection has been answered.

// The print macros panic if stdout or stderr cannot be written.
#![cfg_attr(not(test), warn(clippy::print_stdout, clippy::print_stderr))]

mod backend;
mod batcher;
mod clients;
mod codec;
mod connection;
mod credentials;
mod framing;
#[cfg(test)]
mod fuzzing;
mod ingest;
mod listener;
mod mailbox;
mod mapping;
mod options;
mod packet;
mod refusals;
mod session;
mod store;
mod topics;
mod warnings;

pub use backend::{Backend, EdgeAdmission};
pub use listener::{MqttServer, MqttStatus};
pub use mapping::TopicMapping;
pub use options::MqttOptions;

#[cfg(test)]
use test_limit as _;
