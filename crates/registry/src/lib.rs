//! The schema registry, and the validators that topics check messages with.
//!
//! The catalog stores subjects and versions, and `danube-schema` parses and compares definitions.
//! A compatibility check runs on a blocking thread against one catalog revision, and its result is
//! committed only if the subject is still at that revision.
//!
//! Invariant: a dry-run check and a registration use the same function, and a topic's validator is
//! updated before the administrator's call returns.

// The print macros panic if stdout or stderr cannot be written.
#![cfg_attr(not(test), warn(clippy::print_stdout, clippy::print_stderr))]

mod cache;
pub mod check;
pub mod compatibility;
pub mod convert;
mod decode;
pub mod delete;
pub mod get;
mod history;
mod infer;
pub mod native;
mod producers;
mod references;
pub mod register;
pub mod replace;
mod schemas;
pub mod topic_config;
mod verdict;

pub use schemas::Schemas;
pub use schemas::validator::{EnforcedSchema, TaggedPayload, TopicValidator, ValidatorSnapshot};
pub use topic_config::{RequestedSchemaVersion, adopt, choose, describe};

#[cfg(test)]
use test_limit as _;

/// Handlers of the schema RPCs that only the native control API has.
pub mod control {
    pub use crate::check::native as check;
    pub use crate::compatibility::{describe, set_with_levels};
    pub use crate::decode::decode;
    pub use crate::delete::subject as delete_subject;
    pub use crate::history::list as history;
    pub use crate::infer::{documents, infer};
}
