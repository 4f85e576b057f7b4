//! The process tests that are slow, or need more than Rust and a C compiler: user namespaces,
//! Python or bash. `cargo test` leaves them out, and `cargo xtask verify system` runs them.

#![cfg(target_os = "linux")]

mod admin_port;
mod bench;
mod cluster;
mod crash_many_topics;
mod disk_full;
mod mocks;
mod read_only;
#[path = "../support/mod.rs"]
mod support;
mod terminal;
mod untrusted;
mod unwritable_stderr;

use support::{harness, load, observe, puller, queues, random, results, wire, workers};
use test_limit as _;
