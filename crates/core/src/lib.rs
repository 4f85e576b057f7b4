//! Decisions only: everything Danube decides, as pure values and functions.
//!
//! Here live the names and their [`pattern`]s, the intents, the policies, the [`delivery`] engine that
//! says who receives a message and when it comes back, the life of a topic on a broker ([`ownership`]) and
//! when one has been [`idle`] for its time, and who has the next turn on a connection ([`turns`]). What this crate leaves to others: what the brokers have
//! agreed upon (`danube-catalog`), sockets, files, clocks, threads, random numbers.
//!
//! Law: no IO, no async, no clock, no randomness. Time comes in as an argument ([`Tick`],
//! [`WallMs`]), effects go out as values, so that a test of a thirty-second backoff takes a
//! microsecond and one seed replays a whole history.

pub mod delivery;
pub mod fault;
pub mod idle;
pub mod ids;
pub mod intent;
pub mod liveness;
pub mod name;
pub mod ownership;
pub mod pattern;
pub mod policy;
pub mod position;
pub mod prefetch;
pub mod quantity;
pub mod rate;
pub mod retention;
pub mod schema;
pub mod secret;
pub mod sequence;
pub mod shipping;
pub mod small_map;
pub mod task;
pub mod text;
pub mod turns;

pub use fault::{Fault, FaultKind};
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
    Backoff, FailurePolicy, PoisonPolicy, PolicySource, PolicySources, SubscriptionType,
};
pub use position::Position;
pub use retention::Retention;
pub use schema::{Compatibility, Levels, SchemaType, SubjectName, ValidationPolicy};
pub use secret::Secret;
