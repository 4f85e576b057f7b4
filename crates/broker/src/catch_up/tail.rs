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
        // Delete the saved end position of the local log first. After a crash, the frames fetched
        // from the replicas would otherwise be mistaken for new local writes.
        danube_tier::forget_local_end(&self.location, dir)
            .map_err(|error| StartError::Options(error.to_string()))?;
        tail.append_to(dir)?;
        tracing::info!(from = end, "fetched the last writes of the log from its replicas");
        Ok(Event::TailAppended)
    }
}

/// Waits until the replicas of this broker's log can be read, or the log has none any more.
///
/// The failure detector runs during the wait, because this broker may be the catalog's leader.
/// Otherwise lost brokers would never be declared dead, so their replicas would not be dropped and
/// their topics would not fail over.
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
    tasks.spawn(failure_detector::run(
        catalog.clone(),
        tokio::runtime::Handle::current(),
        move || {
            // If this broker was declared dead, leave it so until its log is open. Only then may it
            // cancel the failover of its topics.
            catalog.view().is_declared_dead(catalog.node()) || begun.elapsed() >= ALIVE_TIMEOUT
        },
    ));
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
