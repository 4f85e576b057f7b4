//! A whole broker: its options, the wiring of its parts, and the order of start and stop.
//!
//! [`Broker::start`] opens the catalog and the log, builds the parts, and serves them on the
//! listeners. The parts are the crates `danube-broker-*`. Their common prefix makes one log filter,
//! such as `danube_broker=debug`, cover all of them.

// The print macros panic if stdout or stderr cannot be written.
#![cfg_attr(not(test), warn(clippy::print_stdout, clippy::print_stderr))]

#[doc(hidden)]
pub mod bench_support;
mod broker;
mod catch_up;
mod clock_record;
mod cluster;
mod cluster_tasks;
mod edge;
mod error;
mod in_process;
mod listeners;
mod log_id;
mod log_identity;
mod open_log;
mod options;
mod parts;
mod restore;
mod serve;
mod start_commit;
#[cfg(test)]
mod tests;

pub use broker::Broker;
pub use danube_broker_access::push::PushHost;
pub use danube_broker_access::shares::{Holder, Pool, Resource, SharedLimits};
pub use danube_broker_access::{BrowserGuard, Quota, SecurityOptions};
pub use danube_broker_admin::ConfigFiles;
pub use danube_broker_cluster::{ClusterOptions, Recovery};
pub use danube_broker_node::watchdog::start_serving_threads;
pub use danube_broker_node::{Addresses, StorageOptions};
pub use danube_broker_telemetry::logs::{LogLine, Logs};
pub use danube_broker_telemetry::metrics::{MetricsOptions, metrics_contract, metrics_page};
pub use danube_broker_topics::serving_thread::start_serving_thread;
pub use danube_edge::{EdgeOptions, WhenFull};
pub use danube_meta::{CONSENSUS_LOG_QUIET, CONSENSUS_LOG_TARGET, FILE_NAME as CATALOG_FILE_NAME};
pub use danube_mqtt::{MqttOptions, TopicMapping};
pub use danube_web::{ApiMode, WebOptions, parse_origin};
pub use error::{StartError, StopError};
pub use in_process::InProcessAccess;
pub use options::{BrokerOptions, DispatchOptions, Policies};
pub use restore::{RestoreFailed, RestoreOptions, restore};

#[cfg(test)]
use test_limit as _;
