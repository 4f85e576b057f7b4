//! Access to a broker: listeners and connection limits, authentication, authorization, quotas, and
//! the queue of audit entries.

// The print macros panic if stdout or stderr cannot be written.
#![cfg_attr(not(test), warn(clippy::print_stdout, clippy::print_stderr))]

pub mod audit;
mod broker_auth;
mod browser_guard;
pub mod budget;
pub mod connections;
pub mod guard;
pub mod health;
pub mod misdirected;
mod options;
pub mod peer;
pub mod pull_source;
pub mod push;
pub mod quota;
pub mod rights;
pub mod server;
pub mod shares;
mod slots;
pub mod token_ref;
pub mod unread_timeout;
pub mod watchdog;
pub mod workers;

pub use broker_auth::BrokerAuth;
pub use browser_guard::BrowserGuard;
pub use guard::AccessControl;
pub use options::{Quota, SecurityOptions};

#[cfg(test)]
use test_limit as _;
