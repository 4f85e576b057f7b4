//! Consumer state: subscribing on each broker, prefetching, leases and acknowledgements.
//!
//! The library extends the leases (ack deadlines) of prefetched messages, reports which ones the
//! application has received, and returns the others to the broker on close. A message that the
//! application never received therefore does not count towards its limit of delivery attempts.

mod chunk;
mod dispatcher;
mod in_hand;
mod leases;
pub(crate) mod measured;
mod message;
mod prefetch;
mod ranges;
mod scheduler;
mod settle;
mod slots;
mod starts;
mod stream_consumer;
mod supervisor;

pub(crate) use dispatcher::{Admission, Intake, Waiting};
pub(crate) use leases::{Entries, TaskCommand, TaskLease, WorkerLeases};
pub use message::Message;
pub(crate) use ranges::DeliveryRanges;
pub use settle::{Ack, Extension};
pub(crate) use settle::{ReplySource, SettleTicket};
pub(crate) use stream_consumer::{DeliveryQueue, StreamConsumer};
pub(crate) use supervisor::{ConsumerSpec, ConsumerSupervisor};
