//! Tests of the delivery engine under random histories, of the invariants against injected bugs,
//! and of the engine's memory use.
//!
//! A failure prints its seed, which `examples/subscriptions.rs` can replay.

mod delays;
mod memory;
mod mutants;
mod seeds;

#[global_allocator]
static HEAP: peak_alloc::PeakAlloc = peak_alloc::PeakAlloc;
