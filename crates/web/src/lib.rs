//! The broker's HTTP interfaces to its queues: the HTTP API, the Amazon SQS API and webhooks.
//!
//! Invariant: these interfaces only translate to the RPCs of a [`Backend`]. Delivery decisions,
//! authorization, quotas, auditing and forwarding all happen behind those RPCs.

// The print macros panic if stdout or stderr cannot be written.
#![cfg_attr(not(test), warn(clippy::print_stdout, clippy::print_stderr))]

mod api;
mod backend;
mod body;
mod cloud_events;
mod cors;
mod digest;
mod options;
mod server;
mod sqs;
pub mod webhooks;

pub use backend::{Backend, CatalogReader};
pub use digest::RecentDigests;
pub use options::{ApiMode, WebOptions, parse_origin};
pub use server::WebServer;

#[cfg(test)]
use test_limit as _;
