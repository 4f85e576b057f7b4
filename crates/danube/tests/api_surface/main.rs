//! Tests backward compatibility with the APIs of every release: the protobuf services,
//! `danube-sdk` and `danube_wire::proto`. `tests/system` checks the Python package.
//!
//! [`releases`] compares the current sources with the APIs recorded in `compat/surface`.
//! [`programs`] has programs written against each release. `compat/surface/README.md` explains how
//! to record a release.

mod conventions;
#[path = "../support/harness.rs"]
mod harness;
mod programs;
mod protobuf;
mod publish_consume;
mod records;
mod releases;
mod rust;

use std::time::Duration;
use test_limit as _;

/// Awaits `future`, and panics if it takes longer than two minutes.
async fn within<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(120), future)
        .await
        .expect("the test does not time out")
}
