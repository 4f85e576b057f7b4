//! Fetches the last frames of this broker's log from its replicas, if they stored frames whose
//! local fsync never completed.

use super::{RemoteLog, SURVEY_TIMEOUT};
use crate::error::StartError;
use crate::options::BrokerOptions;
use crate::start_commit::RETRY_DELAY;
use danube_broker_cluster::{failure_detector, replication};
use danube_broker_node::CatalogClient;
use danube_meta::Meta;
use danube_protocol::startup::{Event, has_replicas};
use danube_replica::Replicas;
use danube_store::UploadedTail;
use std::path::Path;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// How long a broker waits for its replicas before it declares itself dead, so that it is given no
/// topics.
const ALIVE_TIMEOUT: Duration = Duration::from_secs(30);

impl RemoteLog {
    /// Appends the remote frames after `end` to the local log in `dir`, which ends there. Calls
    /// `close` to close the local log first, but only if there are such frames.
    pub(crate) async fn fetch_tail(
        &self,
        dir: &Path,
        end: u64,
        close: impl FnOnce(),
    ) -> Result<Event, StartError> {
        let fetch = danube_tier::fetch_tail(&self.store, end);
        let Ok(Ok(chunk)) = tokio::time::timeout(SURVEY_TIMEOUT, fetch).await else {
            return Ok(Event::TailInterrupted);
        };
        let Some(tail) = chunk.as_deref().and_then(|chunk| UploadedTail::find(chunk, end)) else {
            return Ok(Event::NoTail { end });
        };
        close();
        // Clear the record of where the local log ended at startup. After a crash, the appended
        // frames would otherwise look like new local writes.
        danube_tier::forget_local_end(&self.location, dir)
            .map_err(|error| StartError::Options(error.to_string()))?;
        tail.append_to(dir)?;
        tracing::info!(from = end, "fetched the last writes of the log from its replicas");
        Ok(Event::TailAppended)
    }
}

/// Waits until the replicas of this broker's log can be read, or the log has none any more.
///
/// This broker may be the catalog's leader while it waits, so it runs the failure detector.
/// Replicas on lost brokers could otherwise never be given up, and the topics of those brokers
/// would not fail over.
pub(crate) async fn wait_for_replicas(
    options: &BrokerOptions,
    meta: &Meta,
    replicas: Option<&Replicas>,
    progress: &mut (impl FnMut(String) + Send),
) {
    let catalog = CatalogClient::new(meta.clone(), true, options.defaults());
    let mut tasks = JoinSet::new();
    if options.cluster.as_ref().is_some_and(|cluster| cluster.recovery.seeds_are_survivors) {
        tasks.spawn(replication::give_up_lost_brokers(catalog.clone()));
    }
    let begun = Instant::now();
    tasks.spawn(failure_detector::run(catalog.clone(), move || {
        // A broker that is declared dead stays so until its log is open, because only then may it
        // cancel its failovers.
        catalog.view().is_declared_dead(catalog.node()) || begun.elapsed() >= ALIVE_TIMEOUT
    }));
    let dir = options.log_dir();
    loop {
        progress(
            "waiting for a majority of the log's replicas, which may have the last writes before \
             a power loss. Start their brokers. If one is lost for good, run `danube ctl cluster \
             remove-node` at a broker that is running"
                .to_owned(),
        );
        tokio::time::sleep(RETRY_DELAY).await;
        let has_replicas = has_replicas(&meta.view(), meta.node());
        if !has_replicas || RemoteLog::find(meta, replicas, &dir).await.is_ok() {
            return tasks.shutdown().await;
        }
    }
}
