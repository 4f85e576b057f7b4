//! The APIs of every release still work: protobuf services, `danube-sdk`, `danube_wire::proto` and the Python
//! package.
//!
//! [`records`] compares today's sources with the facts in `compat/surface`. [`programs`] has programs written
//! against each release. `compat/surface/README.md` says how to record a release.

mod conventions;
#[path = "../it/harness.rs"]
mod harness;
mod programs;
mod protobuf;
mod publish_consume;
mod records;
mod rust;

use std::time::Duration;

/// Fails a test that hangs.
async fn within<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(120), future).await.expect("it ends in time")
}
