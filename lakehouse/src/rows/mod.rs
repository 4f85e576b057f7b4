//! Maps schemas to Iceberg columns and messages to Arrow rows. No I/O and no clock.
//!
//! 1. Create the table with [`fixed_schema`], or [`check`] the one that exists.
//! 2. Parse each registered schema version once, as a [`Version`].
//! 3. Before the first message of a version, add its [`missing_columns`] to the table. If there
//!    were any, finish the current [`Batch`] and make a new one from the table's new schema.
//! 4. [`Batch::push`] each [`Message`], and [`Batch::finish`] every few megabytes.
//!
//! Invariant: every message becomes exactly one row, and a row omits the raw payload only if the
//! columns derived from the message's schema hold all of the payload's data.

mod avro;
mod batch;
mod column;
mod comment;
mod evolve;
mod fixed;
mod json;
mod json_schema;
mod names;
mod plan;
mod protobuf;
mod scalars;
mod shape;
#[cfg(test)]
mod tests;
mod value;
mod version;

pub use batch::{Batch, Message, Typing};
pub use evolve::missing_columns;
pub use fixed::{Conflict, PARTITION_FIELD, PUBLISH_TIME, check, fixed_schema};
pub use plan::check_version;
pub use version::Version;
