//! Commits the catalog changes of a starting broker, through changes of the Raft leader.

use danube_broker_telemetry::Clock;
use danube_catalog::change::{Change, Outcome};
use danube_core::{Fault, FaultKind};
use danube_meta::Meta;
use std::time::Duration;

pub(crate) const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often a cluster member repeats a change after a transient error.
const RETRIES: u32 = 10;

/// Commits `change`, which must be safe to apply twice.
pub(crate) async fn commit(meta: &Meta, change: impl Into<Change>) -> Result<Outcome, Fault> {
    let change = change.into();
    retry(meta, || meta.propose(change.clone(), Clock::wall())).await
}

pub(crate) async fn retry<T, F: Future<Output = Result<T, Fault>>>(
    meta: &Meta,
    attempt: impl Fn() -> F,
) -> Result<T, Fault> {
    for _ in 0..RETRIES {
        match attempt().await {
            Err(fault) if fault.kind == FaultKind::Retry && !meta.node().is_alone() => {
                tracing::warn!(%fault, "cannot record this broker's start in the catalog yet");
            }
            result => return result,
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    attempt().await
}
