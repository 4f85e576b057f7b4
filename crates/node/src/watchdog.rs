//! Drives `danube_protocol::watchdog` on a thread of its own, which waits neither for a disk nor
//! for a serving thread.

mod probe;
mod threads;

pub use probe::{until_catalog_disk_recovers, until_disks_work};
pub use threads::{SERVING_THREAD, start_serving_threads};

use crate::Availability;
use danube_catalog::{BrokerHealth, CannotServe, RaftMemberStatus};
use danube_meta::RaftMember;
use danube_protocol::watchdog::{CHECK_INTERVAL, LogStatus, Observation, Part, Verdict, Watchdog};
use probe::DiskProbe;
use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use threads::{ServingThreads, ThreadStates};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::time::{Instant, sleep_until, timeout};

/// How long the watchdog waits for its broker's Raft thread, which pings the other brokers. It is
/// shorter than the interval between checks.
const POLL_TIMEOUT: Duration = Duration::from_millis(900);

/// Owns the watchdog's thread. Dropping it ends everything that runs there.
pub struct WatchdogThread {
    runtime: Option<Runtime>,
    handle: Handle,
}

impl WatchdogThread {
    /// # Errors
    /// Fails if the thread cannot be started.
    pub fn start() -> io::Result<WatchdogThread> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name_fn(threads::watchdog_thread_names())
            .enable_time()
            .build()?;
        Ok(WatchdogThread { handle: runtime.handle().clone(), runtime: Some(runtime) })
    }

    /// Runs `task` on this thread. It may use timers, but no sockets, and must not block.
    pub fn spawn(&self, task: impl Future<Output: Send + 'static> + Send + 'static) {
        self.handle.spawn(task);
    }
}

impl Drop for WatchdogThread {
    fn drop(&mut self) {
        // A probe may be waiting for its disk.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Watches the broker whose clients the runtime `serving` serves. Never returns.
pub async fn run(availability: Arc<Availability>, serving: Handle) {
    let catalog = &availability.catalog;
    let mut watchdog = Watchdog::new(catalog.node());
    let mut threads = ServingThreads::new(serving);
    let mut probe = DiskProbe::new(Arc::clone(&availability.store));
    let mut log = ChangeLog::default();
    let mut checked_at = Instant::now();
    loop {
        sleep_until(checked_at + CHECK_INTERVAL).await;
        checked_at = Instant::now();
        let found = observe(&availability, &mut threads, &mut probe);
        let effects = {
            let states = LazyCell::new(ThreadStates::read);
            watchdog.on_check(&found, |part| states.is_runnable(part))
        };
        if effects.probe_disk {
            probe.start();
        }
        if effects.ask_peers && catalog.in_cluster() {
            let polled = timeout(POLL_TIMEOUT, catalog.meta().poll_members()).await;
            let members = polled.ok().and_then(Result::ok);
            let members = members.map(|members| Vec::from_iter(members.iter().map(status)));
            // A Raft thread that is only late says nothing about the other brokers.
            if members.is_some() || catalog.meta().is_failing() {
                watchdog.on_peers(members.as_deref(), &catalog.view());
            }
        }
        let verdict = watchdog.verdict(&catalog.view());
        availability.set_verdict(verdict);
        let cannot_serve = availability.cannot_serve();
        catalog.meta().report_health(BrokerHealth {
            is_suspect: verdict.is_suspect,
            cannot_serve: cannot_serve.clone(),
            ..BrokerHealth::default()
        });
        log.record(cannot_serve, verdict);
    }
}

fn observe(
    availability: &Availability,
    threads: &mut ServingThreads,
    probe: &mut DiskProbe,
) -> Observation {
    let meta = availability.catalog.meta();
    let io = availability.store.pending_io();
    let operations = [
        (Part::LogWriter, io.writer),
        (Part::LogSync, io.background),
        (Part::DiskProbe, probe.pending()),
        (Part::CatalogWriter, meta.pending_operation()),
    ];
    let mut pending: BTreeMap<Part, u64> =
        operations.into_iter().filter_map(|(part, operation)| Some((part, operation?))).collect();
    pending.extend(threads.pending());
    let log = match availability.store.disk_failure() {
        None => LogStatus::Working,
        Some(failure) if failure.is_full => LogStatus::Full,
        Some(_) => LogStatus::Failing,
    };
    Observation {
        pending,
        log,
        has_catalog_stopped: meta.failure().is_some(),
        has_probe_failed: probe.has_failed(),
        has_upload_problem: !availability.storage.phase().is_healthy(),
        is_probe_requested: meta.take_probe_request(),
    }
}

fn status(member: &RaftMember) -> RaftMemberStatus {
    RaftMemberStatus {
        node: member.node,
        is_voter: member.is_voter,
        is_alive: member.is_alive(),
        cannot_serve: member.health.is_suspect || member.health.cannot_serve.is_some(),
    }
}

/// Logs the changes of the broker's state.
#[derive(Default)]
struct ChangeLog {
    cannot_serve: Option<CannotServe>,
    has_stepped_aside: bool,
}

impl ChangeLog {
    fn record(&mut self, cannot_serve: Option<CannotServe>, verdict: Verdict) {
        // The text of a failure changes with each journal file, so compare only the kinds.
        let kind = |state: &Option<CannotServe>| state.as_ref().map(|state| state.kind);
        if kind(&cannot_serve) != kind(&self.cannot_serve) {
            match &cannot_serve {
                Some(CannotServe { kind, why }) => {
                    tracing::error!(problem = kind.code(), why, "this broker cannot serve");
                }
                None => tracing::info!("this broker can serve again"),
            }
        }
        if verdict.has_stepped_aside && !self.has_stepped_aside {
            tracing::warn!(
                "another broker can serve, so this one ends its sessions and gives up its topics \
                 where possible"
            );
        }
        *self = ChangeLog { cannot_serve, has_stepped_aside: verdict.has_stepped_aside };
    }
}
