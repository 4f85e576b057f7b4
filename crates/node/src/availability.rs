//! Whether this broker can serve, and why not. `/readyz`, the reports to other brokers, the metrics
//! and the log all take that from [`Availability::cannot_serve`].
//!
//! A broker that is fenced and cut off, or whose disk has failed, may never see the catalog change
//! that takes its topics away. It must stop serving them on its own evidence.

use crate::CatalogClient;
use crate::storage::RemoteStorage;
use danube_catalog::{CannotServe, ProblemKind, Topic};
use danube_core::position::Rfc3339;
use danube_protocol::admission::{Displacement, PresumedDead};
use danube_protocol::watchdog::{Cause, Verdict};
use danube_store::{DiskFailure, Store};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::watch;

// Error texts for clients. The advice after the semicolon is left out of reports.
const LOG_HANGS: &str = "this broker's disk is not responding; connect to another broker";
const LOG_FAILS: &str = "this broker cannot write its log; connect to another broker";
const CATALOG_FAILS: &str = "this broker cannot update its catalog; connect to another broker";
const THREAD_BLOCKED: &str =
    "a serving thread of this broker is blocked; connect to another broker";
const OUTDATED_DISK: &str =
    "this broker's disk is older than its log in remote storage; connect to another broker";
const DAMAGED_DISK: &str = "this broker's log is damaged, and is being rebuilt from its \
                            replicas; connect to another broker";
const OTHER_CLUSTER: &str =
    "this broker's remote storage belongs to another cluster; see danube ctl cluster status";
const REMOVED: &str = "this broker was removed from its cluster; connect to another broker";

/// This broker's own evidence that it cannot serve, or that others may have taken over its topics.
pub struct Availability {
    pub(crate) catalog: CatalogClient,
    pub(crate) store: Arc<Store>,
    pub(crate) storage: Arc<RemoteStorage>,
    /// Set only by the [watchdog](crate::watchdog).
    verdict: watch::Sender<Verdict>,
    /// Whether this broker wants its topics to fail over because it cannot upload its log.
    is_evacuating: AtomicBool,
    /// Whether the cluster's leader has said that this broker is no member.
    is_removed: AtomicBool,
}

fn describe(cause: Cause) -> &'static str {
    match cause {
        Cause::LogHangs => LOG_HANGS,
        Cause::LogFails => LOG_FAILS,
        Cause::ThreadBlocked => THREAD_BLOCKED,
        Cause::CatalogFails => CATALOG_FAILS,
    }
}

fn why_aside(verdict: &Verdict) -> Option<&'static str> {
    verdict.cause.filter(|_| verdict.has_stepped_aside).map(describe)
}

impl Availability {
    pub fn new(
        catalog: CatalogClient,
        store: Arc<Store>,
        storage: Arc<RemoteStorage>,
    ) -> Availability {
        Availability {
            catalog,
            store,
            storage,
            verdict: watch::Sender::default(),
            is_evacuating: false.into(),
            is_removed: false.into(),
        }
    }

    /// Returns why this broker cannot serve, or `None` if it can. An error of the log or the
    /// catalog counts at once, and a hang once the watchdog has timed it.
    pub fn cannot_serve(&self) -> Option<CannotServe> {
        if let Some(DiskFailure { since, why, .. }) = self.store.disk_failure() {
            let why = format!("log writes have been failing since {}: {why}", Rfc3339(since));
            return Some(CannotServe { kind: ProblemKind::LogFailing, why });
        }
        let not_serving = |text: &str| {
            let why = text.split_once(';').map_or(text, |(why, _)| why).to_owned();
            CannotServe { kind: ProblemKind::NotServing, why }
        };
        if let Some(cause @ (Cause::LogHangs | Cause::ThreadBlocked)) = self.verdict().cause {
            return Some(not_serving(describe(cause)));
        }
        // With a failed catalog, a standalone broker can keep serving, but a cluster member would
        // forward calls to former topic owners.
        if let Some(why) = self.catalog_failure().filter(|_| self.catalog.in_cluster()) {
            return Some(CannotServe { kind: ProblemKind::CatalogFailing, why });
        }
        self.why_presumed_dead().map(not_serving)
    }

    /// Returns why this broker cannot update its catalog, if it cannot.
    pub fn catalog_failure(&self) -> Option<String> {
        let meta = self.catalog.meta();
        if let Some(fault) = meta.failure() {
            return Some(fault.message.clone());
        }
        let hangs = self.verdict().cause.is_some() && meta.is_failing();
        hangs.then(|| "the catalog's disk is not responding".to_owned())
    }

    /// Returns whether writes to the log fail or hang.
    pub fn is_log_failing(&self) -> bool {
        self.store.disk_failure().is_some() || self.verdict().cause == Some(Cause::LogHangs)
    }

    pub fn verdict(&self) -> Verdict {
        *self.verdict.borrow()
    }

    pub fn watch_verdict(&self) -> watch::Receiver<Verdict> {
        self.verdict.subscribe()
    }

    pub(crate) fn set_verdict(&self, verdict: Verdict) {
        self.verdict.send_if_modified(|old| std::mem::replace(old, verdict) != verdict);
    }

    /// Returns the error text for clients while this broker leaves them to the others.
    pub fn why_stepped_aside(&self) -> Option<&'static str> {
        why_aside(&self.verdict())
    }

    /// Waits until this broker has stepped aside, and returns the error text for clients.
    pub async fn until_stepped_aside(&self) -> &'static str {
        let mut verdicts = self.watch_verdict();
        loop {
            if let Some(why) = why_aside(&verdicts.borrow_and_update()) {
                return why;
            }
            // Cannot fail: `self` owns the sender.
            let _ = verdicts.changed().await;
        }
    }

    /// Returns why the cluster may be continuing without this broker, and the text for clients.
    fn presumed_dead(&self) -> Option<(PresumedDead, &'static str)> {
        let why_aside = self.why_stepped_aside();
        let reason = if self.is_removed.load(Ordering::Relaxed) {
            PresumedDead::Removed
        } else {
            self.storage.phase().presumed_dead(why_aside.is_some())?
        };
        let text = match reason {
            PresumedDead::SteppedAside => why_aside?,
            PresumedDead::Displaced(Displacement::OutdatedDisk) => OUTDATED_DISK,
            PresumedDead::Displaced(Displacement::DamagedDisk) => DAMAGED_DISK,
            PresumedDead::Displaced(Displacement::OtherCluster) => OTHER_CLUSTER,
            PresumedDead::Removed => REMOVED,
            PresumedDead::CutOff => self.storage.cut_off_text(),
        };
        Some((reason, text))
    }

    /// Returns why the cluster may be continuing without this broker, or `None` if it is healthy.
    pub fn why_presumed_dead(&self) -> Option<&'static str> {
        self.presumed_dead().map(|(_, why)| why)
    }

    /// Returns whether this broker must declare itself dead, so that its topics fail over.
    pub fn must_fail_over(&self) -> bool {
        let is_displaced =
            self.storage.phase().presumed_dead(false).is_some_and(PresumedDead::must_fail_over);
        let is_member = !self.is_removed.load(Ordering::Relaxed);
        self.is_evacuating.load(Ordering::Relaxed)
            || (is_member && (is_displaced || self.verdict().must_fail_over))
    }

    /// Returns why this broker must not serve `topic` although the local catalog assigns it here.
    pub fn may_have_lost(&self, topic: &Topic) -> Option<&'static str> {
        self.presumed_dead().filter(|(reason, _)| reason.stops(topic)).map(|(_, why)| why)
    }

    pub fn set_evacuating(&self, is_evacuating: bool) {
        self.is_evacuating.store(is_evacuating, Ordering::Relaxed);
    }

    /// Records whether this broker was removed, and returns the previous value.
    pub fn replace_removed(&self, is_removed: bool) -> bool {
        self.is_removed.swap(is_removed, Ordering::Relaxed)
    }
}
