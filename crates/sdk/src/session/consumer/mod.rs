//! Consumer state: subscribing on each broker, prefetching, leases and acknowledgements.
//!
//! The library extends the leases of prefetched messages and releases them on close, so a message
//! that the application never received does not use up a delivery attempt.

mod supervisor;
mod prefetch;
mod leases;
pub(crate) mod measured;
mod session_consumer;
mod message;
mod ranges;
mod settle;

pub(crate) use supervisor::{ConsumerSupervisor, ConsumerSpec};
pub(crate) use leases::{TaskLease, WorkerLeases, TaskCommand};
pub(crate) use session_consumer::{SessionConsumer, DeliveryQueue};
pub use message::Message;
pub(crate) use ranges::DeliveryRanges;
pub use settle::{Ack, Extension};
pub(crate) use settle::{ReplySource, SettleTicket};
