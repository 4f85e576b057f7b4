//! Consumer state: subscribing on each broker, prefetching, leases and acknowledgements.
//!
//! The library extends the leases of prefetched messages and releases them on close, so a message
//! that the application never received does not use up a delivery attempt.

mod leases;
pub(crate) mod measured;
mod message;
mod prefetch;
mod ranges;
mod session_consumer;
mod settle;
mod supervisor;

pub(crate) use leases::{TaskCommand, TaskLease, WorkerLeases};
pub use message::Message;
pub(crate) use ranges::DeliveryRanges;
pub(crate) use session_consumer::{DeliveryQueue, SessionConsumer};
pub use settle::{Ack, Extension};
pub(crate) use settle::{ReplySource, SettleTicket};
pub(crate) use supervisor::{ConsumerSpec, ConsumerSupervisor};
