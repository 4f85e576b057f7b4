//! Danube's domain types and decision logic, as pure values and functions.
//!
//! The crate contains names and topic [`pattern`]s, intents and policies, the [`delivery`] engine
//! that dispatches and redelivers messages, the topic lifecycle on a broker ([`ownership`]),
//! [`idle`] topic tracking, and fair scheduling of a connection ([`scheduler`]).
//!
//! Invariant: no IO, async, clock or randomness. Time is passed in ([`Tick`], [`WallMs`]) and
//! effects are returned as values, so tests never sleep and a run is reproducible from its seed.

pub mod choice;
pub mod chunk_map;
pub mod clock;
pub mod cookie;
pub mod delivery;
pub mod edge;
pub mod failure_cause;
pub mod fault;
pub mod filter;
pub mod idle;
pub mod ids;
pub mod input;
pub mod intent;
pub mod key_moves;
pub mod lazy_box;
pub mod liveness;
pub mod name;
pub mod ownership;
pub mod pattern;
pub mod policy;
pub mod position;
pub mod prefetch;
pub mod quantity;
pub mod rate;
mod reason;
pub mod receipts;
pub mod retention;
pub mod rewind;
pub mod scheduler;
pub mod schema;
pub mod scrub;
pub mod secret;
pub mod sequence;
pub mod session;
pub mod small_map;
pub mod task;
pub mod text;
pub mod upload;

pub use fault::{Fault, FaultKind};
pub use filter::AttributeFilter;
pub use ids::{
    ConsumerId, Epoch, Incarnation, NodeId, Offset, ProducerId, SchemaId, SubscriptionId, Tick,
    TopicId, WallMs,
};
pub use intent::{Delivery, Intent, StreamSettings, WalSyncMode};
pub use name::{
    BindingId, ConsumerName, NamespaceName, PrincipalName, ProducerName, RoleName,
    SubscriptionName, TopicName,
};
pub use pattern::TopicPattern;
pub use policy::{
    Backoff, FailurePolicy, PoisonPolicy, PolicySource, PolicySources, RetryPolicy,
    SubscriptionType,
};
pub use position::Position;
pub use reason::Reason;
pub use retention::Retention;
pub use schema::{Compatibility, CompatibilityLevels, SchemaType, SubjectName, ValidationPolicy};
pub use secret::Secret;

#[cfg(test)]
use test_limit as _;
