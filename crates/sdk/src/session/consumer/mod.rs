//! Consumer state: subscribing on each broker, prefetching, leases and acknowledgements.
//!
//! The library extends the leases of prefetched messages and releases them on close, so a message
//! that the application never received does not use up a delivery attempt.

mod crew;
mod inbox;
mod leases;
pub(crate) mod measured;
mod member;
mod message;
mod ranges;
mod settle;

pub(crate) use crew::{Crew, Spec};
pub(crate) use leases::{Lease, Leases, Word};
pub(crate) use member::{Member, Queue};
pub use message::Message;
pub(crate) use ranges::Ranges;
pub use settle::{Ack, Extension};
pub(crate) use settle::{Answering, Ticket};
