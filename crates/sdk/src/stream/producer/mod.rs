//! Per-partition producer state: batching, flow control, resending and receipts.
//!
//! Invariant: a resent message keeps its sequence number, so the broker stores it only once.

mod batch;
pub(crate) mod measured;
mod partition;
mod queue;
mod receipt;

pub(crate) use batch::FrameBudget;
pub(crate) use partition::{
    AbandonedOpen, FirstAttempt, Following, OpenMode, OpenOutcome, PartitionProducer, ProducerSpec,
    reroute,
};
pub(crate) use queue::BatchLimits;
pub use receipt::{Receipt, Receipts};
