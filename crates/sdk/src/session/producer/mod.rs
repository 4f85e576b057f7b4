//! Per-partition producer state: batching, flow control, resending and receipts.
//!
//! Invariant: a resent message keeps its sequence number, so the broker stores it only once.

mod batch;
mod lane;
pub(crate) mod measured;
mod queue;
mod receipt;

pub(crate) use batch::Budget;
pub(crate) use lane::{Lane, Spec};
pub(crate) use queue::Limits;
pub use receipt::{Receipt, Receipts};
