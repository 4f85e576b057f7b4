//! The topics that a broker serves: one actor per topic partition, the table that loads and unloads
//! them, and the reconciler that applies catalog changes to them.
//!
//! This crate knows the cluster only through the traits in [`cluster_hooks`].

// They panic where stdout or stderr cannot be written.
#![cfg_attr(not(test), warn(clippy::print_stdout, clippy::print_stderr))]

pub mod cluster_hooks;
pub mod reconcile;
pub mod scan;
mod sync;
pub mod topic;
mod topics;

pub use topics::{Rest, Suspended, Topics, TopicsConfig, key_filters, look_again, schedules};

/// A table that every message is looked up in: hashing takes a fraction of the default's time.
pub type FastMap<K, V> = std::collections::HashMap<K, V, foldhash::fast::RandomState>;

/// A list that has one item for a message of a quiet queue, and needs no memory of its own for that.
pub type Few<T> = smallvec::SmallVec<[T; 1]>;
