//! Tests of the delivery engine: random histories, the invariants against injected bugs, and
//! scripted scenarios at scale.
//!
//! A failing history prints its seed, which `examples/subscriptions.rs` can replay.

mod buffers;
mod delays;
mod expiry;
mod holds;
mod known_waits;
mod logs;
mod mutants;
mod offers;
mod seeds;
mod sessions;
mod tasks;

use test_limit as _;
