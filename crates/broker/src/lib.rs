//! The running broker: topic actors, the services for clients and administrators, HTTP.
//!
//! [`Broker::start`] composes the catalog, the log and the listeners; everything else in here is
//! reached through a listener. What this crate leaves to others: decisions about messages and
//! metadata (`core`), bytes on disk (`store`), replication (`meta`), the contract (`wire`), flags
//! and files (`danube`).
//!
//! Law: edges translate, actors own. No lock is held across an await, every queue is bounded, and
//! nothing that comes from a client or a disk can panic the process.

// They panic where stdout or stderr cannot be written.
#![cfg_attr(not(test), warn(clippy::print_stdout, clippy::print_stderr))]

mod admin;
mod answer;
mod audit;
mod broker;
mod clock;
mod cluster;
mod connections;
mod context;
mod data_dir;
mod doors;
mod guard;
mod health;
mod http;
mod inside;
mod logs;
#[doc(hidden)]
pub mod measured;
mod metrics;
mod node;
mod options;
mod peer;
mod reconcile;
mod restore;
mod rights;
mod rpc;
mod scan;
mod schedules;
mod schema;
mod services;
mod storage;
mod stream;
mod sync;
mod tasks;
mod topic;
mod topics;
mod traces;
mod wal;

pub use broker::{Broker, StartError, StopError};
pub use danube_meta::{CONSENSUS_LOG_QUIET, CONSENSUS_LOG_TARGET, FILE_NAME as CATALOG_FILE_NAME};
pub use http::BrowserGuard;
pub use inside::Inside;
pub use logs::{LogLine, Logs};
pub use metrics::{metrics_contract, metrics_page};
pub use node::Addresses;
pub use options::{
    BrokerOptions, ClusterOptions, ConfigFiles, DispatchOptions, MetricsOptions, Policies, Quota,
    Recovery, SecurityOptions, StorageOptions,
};
pub use restore::{RestoreFailed, restore};

/// A table that every message is looked up in: hashing takes a fraction of the default's time.
type FastMap<K, V> = std::collections::HashMap<K, V, foldhash::fast::RandomState>;

/// A list that has one item for a message of a quiet queue, and needs no memory of its own for that.
type Few<T> = smallvec::SmallVec<[T; 1]>;
