//! Drives the publish and delivery paths of a real broker without a network, for the `path`
//! benchmark.
//!
//! Encoded request bodies go directly to the `Stream` service, and response bodies are read back.
//! Client work is done before each round or allocates almost nothing, so the allocations in a round
//! are the broker's.
//!
//! This module is not public API and may change without notice.

mod bench_broker;
mod one_topic;
mod queues;
mod replies;
mod requests;

pub use bench_broker::{BenchBroker, Round};
pub use one_topic::{Delivering, FanningOut, Publishing};
pub use queues::Queues;
pub use requests::Load;
