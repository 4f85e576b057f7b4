//! Starts and stops a broker.
//!
//! Startup binds the listeners first, so that a port conflict is reported before any file changes.
//! It then opens the catalog, checks the log against it and against remote storage, recovers the
//! log and begins to serve, at the minimum format level or above. Shutdown disconnects MQTT clients
//! and lets webhook requests finish, stops the topics, drains connections, syncs the log and closes
//! the catalog.
//!
//! Invariant: every write acknowledged before a shutdown survives it, and shutdown ends within five
//! seconds after MQTT clients and webhook requests have been drained.

use crate::clock_record;
use crate::cluster;
use crate::edge::EdgeServices;
use crate::error::STOP_TIMEOUT;
use crate::error::{StartError, StopError};
use crate::in_process::{self, InProcessAccess};
use crate::listeners::Listeners;
use crate::log_id;
use crate::log_identity;
use crate::open_log::{self, OpenedLog};
use crate::options::BrokerOptions;
use crate::parts::{Opened, Parts};
use crate::serve::Servers;
use crate::start_commit::{RETRY_DELAY, commit, retry};
use danube_broker_access::connections::{self};
use danube_broker_cluster::{drain, register};
use danube_broker_node::Addresses;
use danube_broker_node::data_dir;
use danube_broker_node::fault_points;
use danube_broker_node::watchdog::{self, WatchdogThread};
use danube_broker_telemetry::Clock;
use danube_catalog::change::{Change, CreateNamespace, OpenLog, UNACKED_MESSAGES_MAX};
use danube_core::{FaultKind, NamespaceName};
use danube_meta::{Meta, MetaError, MetaOptions};
use danube_store::OpenError;
use danube_store::disk::OsDisk;
use danube_store::started::{self, StartMarker};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// How often a restart is repeated although the disks work. Their fault may just have ended.
const UNEXPLAINED_FAILURES_MAX: u32 = 2;
/// Delay at shutdown between ending the streams and closing the connections. A consumer of the
/// upstream client libraries reopens its stream at once. During this delay it gets `UNAVAILABLE`,
/// which it retries; a closing connection would give it `CANCELLED`, which it treats as fatal.
const STREAM_REOPEN_GRACE: Duration = Duration::from_millis(250);
/// How long connections may take to drain when the broker stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a restart waits for the broker to stop, and then for its ports and files.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);

/// A running broker.
pub struct Broker {
    parts: Arc<Parts>,
    addresses: Addresses,
    /// The options with which the broker was started, with the ports that it actually bound.
    options: BrokerOptions,
    edge: EdgeServices,
    servers: JoinSet<()>,
    stop: CancellationToken,
    _watchdog: WatchdogThread,
}

impl Broker {
    /// Starts a broker and returns once it is serving. `progress` receives status messages during
    /// slow steps such as log recovery.
    ///
    /// # Errors
    /// See [`StartError`]. Nothing is left running after an error.
    pub async fn start(
        options: BrokerOptions,
        progress: impl FnMut(String) + Send,
    ) -> Result<Broker, StartError> {
        Broker::start_with_pages(options, |_| axum::Router::new(), progress).await
    }

    /// Starts a broker like [`start`](Broker::start), with additional routes on the HTTP listener.
    /// `pages` builds those routes once the listen addresses are known.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn start_with_pages(
        mut options: BrokerOptions,
        pages: impl FnOnce(InProcessAccess) -> axum::Router + Send,
        mut progress: impl FnMut(String) + Send,
    ) -> Result<Broker, StartError> {
        validate_options(&options)?;
        connections::check().map_err(StartError::Options)?;
        let mut listeners = Listeners::bind(&options).await?;
        listeners.pin_ports(&mut options);
        let watchdog = WatchdogThread::start().map_err(|error| {
            StartError::Options(format!("cannot start the watchdog's thread: {error}"))
        })?;
        clock_record::resume(&options.log_dir());
        make_dir(&options.data_dir)?;
        started::make_room(&OsDisk, &options.log_dir());
        let (meta, membership) = match (&options.cluster, listeners.raft.take()) {
            (Some(cluster), Some(listener)) => {
                let public = listeners.public();
                let (meta, membership) =
                    cluster::join(&options, cluster, listener, &public, &mut progress).await?;
                (meta, Some(membership))
            }
            _ => (Meta::open(MetaOptions::new(options.data_dir.join("raft"))).await?, None),
        };
        let addresses = listeners.addresses;
        let broker_url = broker_url(&options, addresses.broker);
        let log_dir = options.log_dir();
        let replicas = membership.as_ref().map(|membership| &membership.replicas);
        let is_new_member = membership.is_some() && meta.view().broker(meta.node()).is_none();
        if membership.is_some() {
            log_identity::check(&log_dir, &meta)?;
        }
        log_id::check(&log_dir, &meta.view(), meta.node())?;
        let is_waiting = Notify::new();
        let public = listeners.public();
        let member = membership.as_ref();
        let report =
            cluster::report_wait_for_replicas(&options, &meta, member, &public, &is_waiting);
        let opening = open_log::open(&options, &meta, replicas, &is_waiting, &mut progress);
        let OpenedLog { store, disk, incarnation, accepts_loss } = tokio::select! {
            opened = opening => opened?,
            error = report => return Err(error),
        };
        // Register with the cluster only once the log is usable, because registering cancels the
        // failovers of this broker's topics.
        if let (Some(cluster), Some(membership)) = (&options.cluster, &membership) {
            let raft = membership.raft_address.clone();
            let advertised = cluster::advertised_addresses(&options, addresses, &broker_url, raft);
            retry(&meta, || register(&meta, cluster, advertised.clone())).await?;
        }
        for namespace in &options.bootstrap_namespaces {
            create_namespace(&meta, namespace).await?;
        }
        if let Some(edge) = &options.edge {
            create_namespace(&meta, edge.name.as_str()).await?;
        }
        // Record the log's new owner now, because the operator's consent to use another broker's
        // log does not last until the next start.
        if membership.is_some() && accepts_loss {
            log_identity::record(&log_dir, meta.node());
        }
        // Record the start in the log before the catalog, so that a crash in between is not
        // mistaken for a mismatch.
        let marker = StartMarker { incarnation, accepted: false };
        let choose_id = || log_id::choose(&log_dir, &meta.view(), meta.node());
        let log_id = choose_id();
        marker.write_with_log_id(&OsDisk, &log_dir, log_id)?;
        let record_time = clock_record::start(&log_dir);
        commit(&meta, OpenLog { incarnation, log_id }).await?;
        if membership.is_some() {
            log_identity::record(&log_dir, meta.node());
        } else {
            // A cluster member has raised the level when it joined. A standalone broker waits until
            // its log is accepted, because only the level of the first release's catalog tells that
            // a log must exist. A refused start thus also leaves the data to its own release.
            meta.raise_to_min_level(Clock::wall, drop).await?;
            // The level may only now allow an id.
            if log_id.is_none()
                && let log_id @ Some(_) = choose_id()
            {
                marker.write_with_log_id(&OsDisk, &log_dir, log_id)?;
                clock_record::record(&log_dir);
                commit(&meta, OpenLog { incarnation, log_id }).await?;
            }
        }
        let opened = Opened {
            meta,
            store,
            disk: Some(disk),
            incarnation,
            accepts_loss,
            membership,
            addresses,
            broker_url,
        };
        let parts = Parts::start(&options, opened);
        let watching = watchdog::run(Arc::clone(&parts.availability), Handle::current());
        watchdog.spawn(parts.stopping.clone().run_until_cancelled_owned(watching));
        crate::restore::wait_for_first_upload(&log_dir, &parts.catalog, &parts.storage, progress)
            .await;
        crate::cluster_tasks::start(&options, &parts, &watchdog);
        let schedule = Arc::clone(&parts.admin_deps.backups).run_schedule();
        tokio::spawn(parts.stopping.clone().run_until_cancelled_owned(schedule));
        let erasing = crate::catch_up::erase_leftovers(parts.catalog.clone(), options.log_dir());
        tokio::spawn(parts.stopping.clone().run_until_cancelled_owned(erasing));
        if is_new_member {
            cluster::wait_until_formed(&parts.catalog, &parts.storage).await;
        }

        let mut servers = JoinSet::new();
        let stop = CancellationToken::new();
        let edge = match EdgeServices::start(&options, &parts, listeners.mqtt.take()).await {
            Ok(edge) => edge,
            Err(fault) => {
                let edge = EdgeServices::default();
                let broker =
                    Broker { parts, addresses, options, edge, servers, stop, _watchdog: watchdog };
                if let Err(error) = broker.stop().await {
                    tracing::warn!(%error, "cannot stop cleanly after a failed start");
                }
                return Err(StartError::Options(fault.message));
            }
        };
        let topics = Arc::clone(&parts.topics);
        servers.spawn(async move { topics.load_backlogged().await });
        let webhooks = danube_web::webhooks::run(
            parts.catalog.clone(),
            parts.queues.internal(),
            &parts.access,
            parts.push_policy.clone(),
        );
        let schedules = danube_broker_api::schedules::run(parts.queues.clone());
        let children = danube_broker_api::children::run(&parts.queues, parts.task_deps.clone());
        for task in [record_time, webhooks, schedules, children] {
            let stopping = parts.stopping.clone();
            servers.spawn(async move { _ = stopping.run_until_cancelled(task).await });
        }
        let (channel, in_process) = in_process::pair();
        let pages = pages(InProcessAccess {
            addresses,
            stopping: parts.stopping.clone(),
            channel,
            shares: parts.access.shares().clone(),
        });
        Servers { options: &options, parts: &parts, addresses, tasks: &mut servers, stop: &stop }
            .serve(listeners, in_process, pages);
        Ok(Broker { parts, addresses, options, edge, servers, stop, _watchdog: watchdog })
    }

    /// Returns the broker's components, for tests and benchmarks that bypass the network.
    pub(crate) fn parts(&self) -> Arc<Parts> {
        Arc::clone(&self.parts)
    }

    /// Returns the addresses that this broker listens on.
    pub fn addresses(&self) -> Addresses {
        self.addresses
    }

    /// Returns the address of the MQTT listener, if there is one.
    pub fn mqtt_address(&self) -> Option<SocketAddr> {
        self.edge.mqtt_address()
    }

    /// Waits until this broker serves no topic because of something that only a
    /// [restart](Broker::restart) repairs. Returns what the restart is for.
    pub async fn until_restart_is_needed(&self) -> &'static str {
        let dirs = storage_dirs(&self.options);
        tokio::select! {
            () = self.parts.storage.until_log_is_given_up() => {
                "rebuild the damaged log from its replicas"
            }
            () = watchdog::until_catalog_disk_recovers(&self.parts.availability, &dirs) => {
                "open the catalog, whose disk works again"
            }
        }
    }

    /// Stops this broker and starts it again on the same ports. The arguments are those of
    /// [`start_with_pages`](Broker::start_with_pages). It waits for a disk that fails meanwhile.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn restart(
        self,
        pages: impl FnOnce(InProcessAccess) -> axum::Router + Send + Clone,
        mut progress: impl FnMut(String) + Send,
    ) -> Result<Broker, StartError> {
        let options = self.options.clone();
        let dirs = storage_dirs(&options);
        // Give the shutdown time to finish, also after a disk that hangs. If it is cut short, the
        // files stay locked, because the process does not exit during this restart.
        let limit = async {
            tokio::time::sleep(RELEASE_TIMEOUT).await;
            watchdog::until_disks_work(&dirs).await;
            tokio::time::sleep(RELEASE_TIMEOUT).await;
        };
        if let Err(error) = self.stop_before(limit).await {
            tracing::warn!(%error, "cannot stop cleanly before the restart");
        }
        fault_points::reach("restart.before_start").await;
        // Background threads release their ports and files a moment after the stop.
        let mut deadline = tokio::time::Instant::now() + RELEASE_TIMEOUT;
        let mut unexplained_failures = 0;
        loop {
            match Broker::start_with_pages(options.clone(), pages.clone(), &mut progress).await {
                Err(
                    StartError::Listen { .. }
                    | StartError::Catalog(MetaError::InUse { .. })
                    | StartError::Log(OpenError::Locked { .. }),
                ) if tokio::time::Instant::now() < deadline => {
                    tokio::time::sleep(RETRY_DELAY).await
                }
                Err(error)
                    if error.may_be_a_disk_fault()
                        && unexplained_failures < UNEXPLAINED_FAILURES_MAX =>
                {
                    tracing::warn!(%error, "cannot restart; trying again once the disks work");
                    if !watchdog::until_disks_work(&dirs).await {
                        unexplained_failures += 1;
                    }
                    deadline = tokio::time::Instant::now() + RELEASE_TIMEOUT;
                }
                started => return started,
            }
        }
    }

    /// Moves this broker's topics to other cluster members, waiting at most 30 seconds. The broker
    /// accepts no new topics until it restarts. A standalone broker returns immediately.
    pub async fn drain(&self) {
        if self.parts.catalog.in_cluster() {
            self.parts.store.postpone_compaction();
        }
        drain::before_stop(&self.parts.catalog).await;
    }

    /// Shuts the broker down within five seconds, preserving acknowledged writes. MQTT clients
    /// and webhook requests first get up to three seconds to finish.
    ///
    /// # Errors
    /// Returns [`StopError`] if shutdown times out or the log does not close cleanly.
    pub async fn stop(self) -> Result<(), StopError> {
        self.stop_before(async { tokio::time::sleep(STOP_TIMEOUT).await }).await
    }

    /// Stops the broker, unless `limit` ends first. That is polled once the clients have drained.
    async fn stop_before(mut self, limit: impl Future<Output = ()>) -> Result<(), StopError> {
        let edge = std::mem::take(&mut self.edge);
        let webhooks = Arc::clone(self.parts.push_policy.activity());
        let ((), _drained_webhooks) = tokio::join!(edge.stop(), webhooks.drain_all());
        tokio::select! {
            biased;
            stopped = self.shut_down() => stopped,
            () = limit => Err(StopError::Timeout),
        }
    }

    async fn shut_down(mut self) -> Result<(), StopError> {
        self.parts.topics.announce_stop();
        self.parts.stopping.cancel();
        // Streams end first, so that the connections have nothing left to wait for.
        if tokio::time::timeout(DRAIN_TIMEOUT, self.parts.topics.stop_all()).await.is_err() {
            tracing::warn!("the log has not confirmed the last writes of some topics");
        }
        let recorded = self.parts.transfers.log_end().record_before_stop();
        tokio::join!(tokio::time::sleep(STREAM_REOPEN_GRACE), recorded);
        self.stop.cancel();
        let drained = async { while self.servers.join_next().await.is_some() {} };
        if tokio::time::timeout(DRAIN_TIMEOUT, drained).await.is_err() {
            tracing::warn!("some connections did not drain; closing them");
            self.servers.shutdown().await;
        }
        self.parts.finish_uploading().await;
        let store = Arc::clone(&self.parts.store);
        let closed = tokio::task::spawn_blocking(move || store.close()).await;
        if let Some(replicas) = self.parts.storage.replicas() {
            replicas.stop().await;
        }
        self.parts.catalog.meta().close().await;
        closed.map_err(|error| StopError::Panic(error.to_string()))?.map_err(StopError::Log)
    }
}

fn validate_options(options: &BrokerOptions) -> Result<(), StartError> {
    let window = options.dispatch.max_unacked_messages;
    if !(1..=UNACKED_MESSAGES_MAX).contains(&window) {
        return Err(StartError::Options(format!(
            "dispatch.max_unacked_messages is {window}; it can be 1 to {UNACKED_MESSAGES_MAX}"
        )));
    }
    if options.edge.is_some() && options.cluster.is_some() {
        return Err(StartError::Options("an edge cannot be a member of a cluster".into()));
    }
    if options.policies.max_message_size == 0 {
        return Err(StartError::Options(
            "policies.max_message_size is 0, so no message could be published; set a size in \
             bytes"
                .into(),
        ));
    }
    Ok(())
}

/// Returns the directories of the catalog, the replicas and the log.
fn storage_dirs(options: &BrokerOptions) -> [PathBuf; 3] {
    [options.data_dir.join("raft"), options.data_dir.join("replicas"), options.log_dir()]
}

fn make_dir(path: &Path) -> Result<(), StartError> {
    data_dir::prepare(path).map_err(|error| StartError::DataDir { path: path.to_owned(), error })
}

/// Returns the URL advertised to clients.
fn broker_url(options: &BrokerOptions, bound: SocketAddr) -> String {
    let scheme = if options.security.tls.is_some() { "https" } else { "http" };
    match &options.advertised_addr {
        Some(advertised) => {
            let bare = advertised.rsplit("://").next().unwrap_or_default();
            format!("{scheme}://{}", bare.trim_end_matches('/'))
        }
        None => {
            if bound.ip().is_unspecified() {
                tracing::warn!(%bound, "clients may be unable to reach this broker; set \
                    --advertised-addr, since {bound} is a wildcard address");
            }
            format!("{scheme}://{bound}")
        }
    }
}

async fn create_namespace(meta: &Meta, name: &str) -> Result<(), StartError> {
    let name = NamespaceName::parse(name)?;
    let change = Change::CreateNamespace(CreateNamespace { name });
    match commit(meta, change).await {
        Err(fault) if fault.kind != FaultKind::AlreadyExists => Err(fault.into()),
        _ => Ok(()),
    }
}
