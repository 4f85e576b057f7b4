//! Forwards the topics of an edge broker to a cluster. `docs/design/edge.md` explains the design.
//!
//! ```text
//! forwarder ─▶ sender, one per topic ─▶ link ─▶ stream, one per broker
//!     │          │       │
//!  backlog    source   window
//!                │
//!             epochs
//! ```
//!
//! The modules `epochs`, `window`, `backlog`, `backoff`, `grace` and `link::pacer` do no I/O.
//!
//! Invariants:
//! - E1: an acknowledged message reaches the cluster, or is counted as dropped or dead-lettered.
//! - E2: each local offset arrives at most once, and in order.
//! - E3: no message stays in memory once it is sent. A retry reads the log again.

// The print macros panic if stdout or stderr cannot be written.
#![cfg_attr(not(test), warn(clippy::print_stdout, clippy::print_stderr))]

mod activity;
mod admission;
mod backend;
mod backlog;
mod backoff;
mod dead_letters;
mod epochs;
mod forwarder;
mod grace;
mod last_error;
mod link;
mod options;
mod random;
mod schemas;
mod sender;
mod source;
mod window;

pub use backend::Backend;
pub use forwarder::{EdgeStatus, Forwarder};
pub use options::{EdgeOptions, WhenFull};

#[cfg(test)]
use test_limit as _;
