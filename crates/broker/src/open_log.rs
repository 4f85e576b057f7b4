//! Opens a starting broker's log, after checking it against the catalog and remote storage.

use crate::catch_up::RemoteLog;
use crate::error::StartError;
use crate::options::BrokerOptions;
use danube_broker_node::{data_dir, storage};
use danube_broker_telemetry::Clock;
use danube_catalog::change::{AcceptLog, Change, Outcome, StartIncarnation};
use danube_core::{Fault, Incarnation};
use danube_meta::Meta;
use danube_store::disk::OsDisk;
use danube_store::started::{self, LogMismatch, StartMarker};
use danube_store::{RecoveryProgress, Store, StoreOptions};
use danube_tier::{OwnershipError, TieredDisk};
use std::path::Path;
use std::sync::Arc;

/// A log that is open, and that the catalog does not record as opened yet.
pub(crate) struct OpenedLog {
    pub(crate) store: Store,
    pub(crate) disk: Arc<TieredDisk>,
    pub(crate) incarnation: Incarnation,
    /// Whether an operator has accepted the loss of data that the log lacks.
    pub(crate) accepts_loss: bool,
}

/// Opens the log, replacing it first if remote storage has a newer one.
pub(crate) async fn open(
    options: &BrokerOptions,
    meta: &Meta,
    progress: &mut (impl FnMut(String) + Send),
) -> Result<OpenedLog, StartError> {
    let (dir, view) = (options.log_dir(), meta.view());
    let opened = view.log_opened_by(meta.node());
    let mut found = StartMarker::read(&OsDisk, &dir)?;
    let accepts_loss = found.is_some_and(|found| found.accepted);
    let checked = started::check(&dir, found, view.incarnation(), opened);
    let remote = RemoteLog::find(meta, &dir).await;
    let is_older = found.is_some_and(|found| found.incarnation < opened);
    match (checked, remote.as_ref().filter(|remote| is_older && remote.includes(opened))) {
        (Err(LogMismatch::Older { .. }), Some(remote)) => {
            found = Some(remote.replace_local(meta, &dir).await?);
        }
        (Err(mismatch), _) => return Err(mismatch.into()),
        // The operator has given up the newer disk, but remote storage may still have its messages.
        (Ok(()), Some(remote)) => match remote.replace_local(meta, &dir).await {
            Ok(marker) => found = Some(marker),
            Err(error) => tracing::warn!(%error, "cannot use the log in remote storage"),
        },
        (Ok(()), None) => {}
    }
    if accepts_loss {
        tracing::warn!(log = %dir.display(), "opening the log as it is, because the operator accepted the data loss");
    }
    let location = view.storage().and_then(|at| storage::log_location(at, meta.node()).ok());
    let location = location.map(|location| location.to_string());
    let not_written = |error: OwnershipError| StartError::Options(error.to_string());
    loop {
        let accepted = found.filter(|found| found.accepted).map(|found| found.incarnation);
        if let Some(last_start) = accepted {
            meta.propose(AcceptLog { last_start, is_empty: last_start.0 == 0 }, Clock::wall())
                .await?;
        }
        data_dir::create_private(&dir)
            .map_err(|error| StartError::LogDir { path: dir.clone(), error })?;
        let incarnation = start_incarnation(meta).await?;
        let disk = Arc::new(TieredDisk::new(Arc::new(OsDisk), tokio::runtime::Handle::current()));
        let store = open_store(options, &dir, incarnation, &disk, progress)?;
        if let (Some(location), Some(_)) = (&location, accepted) {
            let overrides_claims = accepts_loss && meta.cluster_name().is_some();
            danube_tier::accept_local_log(location, &dir, overrides_claims).map_err(not_written)?;
        } else if let Some(location) = &location {
            let end = store.end_at_open();
            let resumed_at =
                danube_tier::record_local_end(location, &dir, end).map_err(not_written)?;
            if let Some(remote) = remote.as_ref().filter(|remote| remote.is_ahead_of(resumed_at)) {
                if end > resumed_at {
                    return Err(remote.diverged(&dir));
                }
                drop(store);
                found = Some(remote.replace_local(meta, &dir).await?);
                continue;
            }
        }
        return Ok(OpenedLog { store, disk, incarnation, accepts_loss });
    }
}

async fn start_incarnation(meta: &Meta) -> Result<Incarnation, StartError> {
    let change = Change::StartIncarnation(StartIncarnation {});
    match meta.propose(change, Clock::wall()).await? {
        Outcome::IncarnationStarted { incarnation } => Ok(incarnation),
        other => Err(StartError::Refused(Fault::internal(format!(
            "unexpected catalog response to the request for an incarnation: {other:?}"
        )))),
    }
}

fn open_store(
    options: &BrokerOptions,
    dir: &Path,
    incarnation: Incarnation,
    disk: &Arc<TieredDisk>,
    progress: &mut (impl FnMut(String) + Send),
) -> Result<Store, StartError> {
    let mut store = StoreOptions::new(dir, incarnation);
    store.file_bytes_max = options.storage.journal_file_bytes;
    store.flush_interval_ms = options.storage.flush_interval_ms;
    store.sync_interval_ms = options.storage.sync_interval_ms;
    store.flush_max_batch_bytes = bytes(options.storage.flush_max_batch_bytes);
    store.cache_bytes_max = bytes(options.storage.cache_bytes);
    store.clock = Arc::new(Clock::start());
    let mut report_progress = |at: RecoveryProgress| {
        progress(format!(
            "recovering the log: file {} of {}, {} of {} MiB",
            at.files,
            at.files_total,
            at.bytes >> 20,
            at.bytes_total >> 20
        ));
    };
    Ok(Store::open_on(Arc::clone(disk) as _, store, &mut report_progress)?)
}

fn bytes(count: u64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}
