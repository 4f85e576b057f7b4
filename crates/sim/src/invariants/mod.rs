//! The invariants that the simulation checks, one per file.
//!
//! Each compares an [`Observation`] with the [`Model`] and describes any violation. Every invariant
//! must detect at least one injected bug; `tests/it/mutants.rs` verifies that.

mod attempt_numbers;
mod bodies_released;
mod cursor_never_skips;
mod delays_do_not_block;
mod key_order;
mod liveness;
mod no_message_loss;
mod no_redelivery_after_ack;
mod one_holder;
mod prefetch_is_not_an_attempt;
mod stale_requests;
mod window;

use crate::{Model, Observation};

/// An invariant's name and the function that checks it.
pub type Invariant = (&'static str, fn(&Model, &Observation<'_>) -> Result<(), String>);

/// Every invariant that the simulation checks.
pub const ALL: &[Invariant] = &[
    ("no redelivery after an ack", no_redelivery_after_ack::check),
    ("no message is lost", no_message_loss::check),
    ("per-key order", key_order::check),
    ("one holder per message", one_holder::check),
    ("the cursor never skips", cursor_never_skips::check),
    ("attempts rise by one", attempt_numbers::check),
    ("the window is never exceeded", window::check),
    ("stale requests are rejected", stale_requests::check),
    ("prefetching is not an attempt", prefetch_is_not_an_attempt::check),
    ("bodies are cached while needed", bodies_released::check),
    ("delayed messages do not block others", delays_do_not_block::check),
    ("liveness", liveness::check),
];
