//! The task that uploads this broker's log to the remote storage that the catalog names, and
//! restarts the upload after a failure, a fence or a change of configuration.

use super::location::{buffer, place_made};
use super::status::{CUT_OFF, Live, RemoteStorage, State};
use crate::rejoin::mark_alive;
use danube_broker_telemetry::Clock;
use danube_catalog::{Catalog, OnWaitTimeout, Storage};
use danube_meta::Meta;
use danube_store::{Bases, Cutter};
use danube_tier::{
    Beside, BufferError, Buffering, LocalRetention, OwnerError, PlaceError, ShipError, Shipped,
    Shipping, begin, watch,
};
use parking_lot::Mutex;
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch as watched;

/// Delay before a failed upload is restarted.
const PAUSE: Duration = Duration::from_secs(5);
/// How long to wait for the catalog leader after a fence before this broker considers itself
/// isolated.
const REACH_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay between attempts to reach the catalog leader.
const REJOIN_PAUSE: Duration = Duration::from_millis(250);
/// Minimum interval between uploaded catalog snapshots in a cluster. A successor uses its own
/// replica, so no journal frame has to wait for a snapshot.
const REPLICATED_PAUSE: Duration = Duration::from_secs(10);

/// An error that stopped the upload of the log.
#[derive(Debug, thiserror::Error)]
enum Failed {
    #[error(transparent)]
    Place(#[from] PlaceError),
    #[error(transparent)]
    Owner(#[from] OwnerError),
    #[error(transparent)]
    Ship(#[from] ShipError),
}

impl Failed {
    /// Returns whether the error is permanent, so that retrying cannot help.
    fn is_final(&self) -> bool {
        matches!(
            self,
            Failed::Owner(OwnerError::Taken { .. })
                | Failed::Ship(ShipError::Fenced(_) | ShipError::Foreign(_))
        )
    }
}

/// The task that uploads a broker's log to remote storage.
pub struct Shipper {
    pub shared: Arc<RemoteStorage>,
    pub meta: Meta,
    /// The journal's directory.
    pub dir: PathBuf,
    /// Limits on the uploaded segments that are kept on the local disk.
    pub retention: watched::Receiver<LocalRetention>,
    /// Whether another broker may take over this broker's topics in a failover.
    pub has_heirs: bool,
    /// Opens a journal reader for the write buffer, starting at the given frame.
    pub buffer_cutter: Box<dyn Fn(u64) -> Option<Cutter> + Send + Sync>,
    /// Stops the topics that have failed over, or may have.
    pub fence: Box<dyn Fn() + Send + Sync>,
}

impl Shipper {
    /// Uploads the log to the storage that the catalog names, restarting when that setting changes.
    /// Returns when `store` returns `None` because the log is closed.
    pub async fn run(self, store: impl Fn() -> Option<(Cutter, Bases)>) {
        loop {
            let wanted = self.meta.view().storage().cloned();
            let changed = self.other_than(&wanted, Catalog::storage);
            let Some(storage) = wanted.clone() else {
                self.shared.set(State::Local);
                changed.await;
                continue;
            };
            self.shared.set(State::Opening(None));
            tokio::select! {
                () = changed => {}
                () = self.keep_shipping(&storage, &store) => return,
            }
        }
    }

    /// Uploads to `storage`, retrying after transient failures. Returns only when the local log is
    /// closed.
    async fn keep_shipping(&self, storage: &Storage, store: &impl Fn() -> Option<(Cutter, Bases)>) {
        while let Some((cutter, bases)) = store() {
            let Err(failed) = self.ship(storage, cutter, bases).await else { return };
            let why = failed.to_string();
            let is_in_cluster = self.meta.view().broker(self.meta.node()).is_some();
            if is_in_cluster && matches!(failed, Failed::Ship(ShipError::Fenced(_))) {
                tracing::warn!(
                    "this broker was declared dead and its log was fenced; starting a new log"
                );
                self.reach_others(store).await;
                continue;
            }
            if failed.is_final() {
                tracing::error!(why, "log uploads have stopped");
                self.shared.set(State::Ended(why));
                self.refuse_waiting(store);
                return std::future::pending().await;
            }
            tracing::warn!(why, "cannot upload the log; retrying");
            self.shared.set(State::Opening(Some(why)));
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn ship(&self, storage: &Storage, cutter: Cutter, bases: Bases) -> Result<(), Failed> {
        let place = place_made(storage, self.meta.node())?;
        let secrets = storage.clone();
        let (store, pulse) = watch(&place, move |text| secrets.redact(text))?;
        self.shared.set(State::Beginning(Arc::clone(&pulse)));
        let run = begin(&store, &place.to_string(), &self.dir, Clock::wall().0).await?;
        self.rejoin().await;
        let (tell, told) = watched::channel(Shipped::default());
        let mut shipping = Shipping::new(store, run, beside(self.meta.clone()), tell);
        if self.has_heirs {
            shipping = shipping.with_a_state_for_each_file();
        }
        let shipping = match self.shared.disk.get() {
            Some(disk) => shipping.leaving(Arc::clone(disk), self.retention.clone()),
            None => shipping,
        };
        let (wanted, costs, states) = (shipping.wanted(), shipping.costs(), shipping.states());
        let buffering = self.keep_buffering(place.to_string(), run, told.clone());
        self.shared.set(State::Shipping(Live { told, pulse, wanted, costs, states }));
        tracing::info!(%place, run, "log uploads are working");
        tokio::select! {
            done = shipping.run(cutter, bases) => Ok(done?),
            never = buffering => match never {},
            never = danube_tier::keep_sweeping(&place) => match never {},
        }
    }

    /// Waits until the catalog leader is reachable after a fence. An unreachable leader alone may
    /// be a lost quorum, which stops no topic. Together with a fence it means that the cluster
    /// continues without this broker, so clients are told to reconnect elsewhere.
    async fn reach_others(&self, store: &impl Fn() -> Option<(Cutter, Bases)>) {
        while !matches!(tokio::time::timeout(REACH_TIMEOUT, self.meta.catch_up()).await, Ok(Ok(())))
        {
            if !self.shared.is_cut_off() {
                tracing::error!("{CUT_OFF}");
                self.shared.set(State::CutOff);
            }
            (self.fence)();
            self.refuse_waiting(store);
            tokio::time::sleep(REJOIN_PAUSE).await;
        }
    }

    /// Fails the writes that were waiting for upload at a fence. They pass to the next journal
    /// readers, so this opens and drops those readers.
    fn refuse_waiting(&self, store: &impl Fn() -> Option<(Cutter, Bases)>) {
        drop((store(), (self.buffer_cutter)(0)));
    }

    /// Registers this broker as alive, then stops the topics that have failed over. Call this after
    /// starting a log generation and before its first acknowledgement: a successor that fenced the
    /// previous generation does not know the new one, so its failover must be cancelled or already
    /// complete.
    async fn rejoin(&self) {
        while let Err(fault) = mark_alive(&self.meta).await {
            self.shared.set(State::Opening(Some(fault.message)));
            tokio::time::sleep(REJOIN_PAUSE).await;
        }
        (self.fence)();
    }

    /// Waits until the catalog value that `read` selects differs from `current`.
    async fn other_than<T: PartialEq>(
        &self,
        known: &Option<T>,
        read: impl Fn(&Catalog) -> Option<&T>,
    ) {
        let mut revisions = self.meta.watch();
        while read(&self.meta.view()) == known.as_ref() {
            if revisions.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Copies journal data that is not yet uploaded to the write buffer, whenever the catalog
    /// configures one.
    async fn keep_buffering(
        &self,
        place: String,
        run: u64,
        shipped: watched::Receiver<Shipped>,
    ) -> Infallible {
        loop {
            let wanted = self.meta.view().write_buffer().cloned();
            let changed = self.other_than(&wanted, Catalog::write_buffer);
            let Some(config) = &wanted else {
                *self.shared.buffer.lock() = None;
                changed.await;
                continue;
            };
            let (tell, told) = watched::channel(None);
            *self.shared.buffer.lock() =
                Some((config.on_wait_timeout == OnWaitTimeout::Fail, told));
            let buffering = Buffering::new(
                buffer(config),
                (&place, run),
                beside(self.meta.clone()),
                shipped.clone(),
                tell,
            );
            let kept = async {
                if let BufferError::Fenced = buffering.run(&self.buffer_cutter).await {
                    tracing::error!("the write buffer has another owner");
                }
                std::future::pending::<()>().await;
            };
            tokio::select! {
                () = changed => {}
                () = kept => {}
            }
        }
    }
}

/// Returns the callback that encodes catalog snapshots to upload with the log, for use in a
/// restore. Unless forced, it skips a snapshot that is unchanged or too recent.
fn beside(meta: Meta) -> Beside {
    let last: Mutex<Option<(Arc<Catalog>, Instant)>> = Mutex::default();
    Arc::new(move |in_any_case| {
        let view = meta.view();
        let mut last = last.lock();
        let is_fresh = last.as_ref().is_some_and(|(last, at)| {
            let is_replicated = view.brokers().nth(1).is_some();
            Arc::ptr_eq(last, &view) || (is_replicated && at.elapsed() < REPLICATED_PAUSE)
        });
        if is_fresh && !in_any_case {
            return None;
        }
        let bytes = view.without_storage().encode();
        *last = Some((view, Instant::now()));
        Some(bytes)
    })
}
