//! The workers that use this broker: the clients that consume, on any protocol.
//!
//! A streaming worker registers once, and its consumers are looked up on demand. A polling worker
//! is recorded at each pull request. It may serve topics whose owner it has not called for a long
//! time, so brokers report such workers to each other.
//!
//! Invariant: tracking workers never fails a call. A worker beyond its caller's share is served,
//! and is not listed.

mod client;
mod coverage;
mod patterns;
mod puller;

pub use client::{Client, Protocol, user_agent};
pub use coverage::{PullCoverage, may_consume};
pub use patterns::PatternMap;
pub use puller::{PullConsumer, PulledLease, Puller};

use crate::peer::{Role, RoleSource};
use crate::pull_source::PullSource;
use crate::shares::Pool;
use crate::token_ref::{TokenRef, is_revoked};
use danube_broker_telemetry::Clock;
use danube_catalog::Catalog;
use danube_catalog::security::Principal;
use danube_core::name::ConsumerName;
use danube_core::{NodeId, SubscriptionName, Tick};
use parking_lot::Mutex;
use puller::PullEnd;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;

/// How long another broker's report of its live workers stays valid, in milliseconds.
pub const REPORT_VALID_MS: u64 = 15_000;
/// How long a snapshot of the live workers is reused if no worker joins or leaves, in milliseconds.
const COVERAGE_VALID_MS: u64 = 1_000;
/// The number of workers above which a snapshot is reused for `COVERAGE_VALID_MS` even if workers
/// come or go. Otherwise a tenant could make each partition of a request build a new snapshot.
const COSTLY_WORKERS: usize = 256;
const FORGET_INTERVAL: Duration = Duration::from_secs(10);

/// The record of one broker's workers.
pub struct Workers {
    /// The memory pool that limits how many pulling workers are tracked. Streaming workers are
    /// bounded by the limit on open streams.
    pool: Pool,
    clock: Clock,
    streams: Mutex<Vec<Stream>>,
    pulls: Mutex<Pulls>,
}

#[derive(Clone)]
struct Stream {
    client: Arc<Client>,
    roles: Weak<dyn RoleSource>,
}

#[derive(Default)]
struct Pulls {
    local: HashMap<Arc<PullConsumer>, Arc<Puller>>,
    reports: HashMap<NodeId, Report>,
    /// Counts how often a worker has come or gone.
    changes: u64,
    snapshot: Option<Snapshot>,
}

struct Snapshot {
    coverage: Arc<PullCoverage>,
    workers: usize,
    /// The value of [`Pulls::changes`] when this snapshot was taken.
    changes: u64,
    valid_until: Tick,
}

impl Pulls {
    fn recent_coverage(&self, now: Tick) -> Option<Arc<PullCoverage>> {
        let last = self.snapshot.as_ref().filter(|last| now < last.valid_until)?;
        let is_used = last.changes == self.changes || last.workers > COSTLY_WORKERS;
        is_used.then(|| Arc::clone(&last.coverage))
    }

    fn live_consumers(&self, now: Tick) -> Vec<Arc<PullConsumer>> {
        let local = self.local.values().filter(|puller| puller.activity.lock().is_live(now));
        let reports = self.reports.values().filter(|report| now < report.valid_until);
        let reported = reports.flat_map(|report| &report.consumers);
        local.map(|puller| &puller.consumer).chain(reported).cloned().collect()
    }
}

struct Report {
    consumers: Vec<Arc<PullConsumer>>,
    valid_until: Tick,
}

/// A worker as one of its calls describes it.
#[derive(Debug, Clone)]
pub struct PullingClient {
    consumer: PullConsumer,
    client: Client,
    token: Option<TokenRef>,
}

impl PullingClient {
    /// Describes a worker that pulls messages. `principal` is set if role bindings restrict its
    /// access, and `worker` is its self-reported name.
    pub fn new(
        client: Client,
        token: Option<TokenRef>,
        principal: Option<Principal>,
        source: PullSource,
        subscription: SubscriptionName,
        worker: Option<&ConsumerName>,
    ) -> PullingClient {
        let identity = client.identity(worker);
        let name = worker.map_or_else(|| client.default_name(), ToString::to_string);
        let consumer = PullConsumer { source, subscription, principal, identity, name };
        PullingClient { consumer, client, token }
    }

    pub fn token(&self) -> Option<&TokenRef> {
        self.token.as_ref()
    }

    pub fn subscription(&self) -> &SubscriptionName {
        &self.consumer.subscription
    }
}

/// Keeps a worker live during a pull. Dropping it before [`answered`](Self::answered) means that
/// the worker has left.
pub struct PullInProgress<'a> {
    workers: &'a Workers,
    puller: Arc<Puller>,
    end: PullEnd,
    /// How many times the worker had interrupted its long polls when this one began.
    interrupts: u32,
}

impl PullInProgress<'_> {
    pub fn puller(&self) -> &Arc<Puller> {
        &self.puller
    }

    /// Marks the call as a sub-request of a pull request for several topics. How a sub-request ends
    /// does not show whether the worker is still live.
    pub fn mark_as_part(&mut self) {
        self.end = PullEnd::Part;
    }

    /// Waits until the worker has [interrupted](Workers::interrupt) this pull.
    pub async fn interrupted(&self) {
        loop {
            let notified = self.puller.interrupted.notified();
            if self.puller.activity.lock().interrupts != self.interrupts {
                return;
            }
            notified.await;
        }
    }

    pub fn answered(mut self) {
        if self.end == PullEnd::Abandoned {
            self.end = PullEnd::Answered;
        }
    }
}

impl Drop for PullInProgress<'_> {
    fn drop(&mut self) {
        self.puller.activity.lock().end_pull(self.workers.clock.now(), self.end);
        if self.end == PullEnd::Abandoned {
            self.workers.pulls.lock().changes += 1;
        }
    }
}

impl Workers {
    pub(crate) fn new(pool: Pool, clock: Clock) -> Workers {
        Workers { pool, clock, streams: Mutex::default(), pulls: Mutex::default() }
    }

    /// Registers a streaming `client`, whose consumers are looked up through `roles`. It stays
    /// registered until `roles` is dropped.
    pub fn add_stream(&self, client: Client, roles: Weak<dyn RoleSource>) {
        let mut streams = self.streams.lock();
        if streams.len() == streams.capacity() {
            streams.retain(|stream| stream.roles.strong_count() > 0);
            let len = streams.len();
            streams.reserve(len);
        }
        streams.push(Stream { client: Arc::new(client), roles });
    }

    /// Calls `visit` with each open stream's client, and its producers and consumers.
    pub fn for_each_stream(&self, mut visit: impl FnMut(&Client, Vec<Role>)) {
        let streams = self.streams.lock().clone();
        for Stream { client, roles: source } in streams {
            let Some(source) = source.upgrade() else { continue };
            let mut roles = Vec::new();
            source.append_roles(&mut roles);
            visit(&client, roles);
        }
    }

    /// Records the start of a pull. Returns `None` if the caller has used up its share of the
    /// memory for tracking workers.
    pub fn begin_pull(&self, worker: PullingClient) -> Option<PullInProgress<'_>> {
        let mut pulls = self.pulls.lock();
        let puller = self.find_or_add(&mut pulls, worker)?;
        let mut activity = puller.activity.lock();
        activity.begin_pull();
        let interrupts = activity.interrupts;
        drop(activity);
        Some(PullInProgress { workers: self, puller, end: PullEnd::Abandoned, interrupts })
    }

    /// Makes the long polls that `worker` has open at this broker stop waiting for messages.
    pub fn interrupt(&self, worker: &PullingClient) {
        let Some(puller) = self.pulls.lock().local.get(&worker.consumer).cloned() else { return };
        let mut activity = puller.activity.lock();
        activity.interrupts = activity.interrupts.wrapping_add(1);
        drop(activity);
        puller.interrupted.notify_waiters();
    }

    /// Records a lease that a worker got before this broker loaded the topic. Returns `None` if the
    /// caller has used up its share of the memory for tracking workers.
    pub fn adopt_lease(&self, worker: PullingClient) -> Option<PulledLease> {
        let mut pulls = self.pulls.lock();
        let lease = PulledLease::new(&self.find_or_add(&mut pulls, worker)?);
        lease.touch(self.clock.now());
        Some(lease)
    }

    /// Finds or creates the record of a worker whose pull request or lease is about to be
    /// registered.
    fn find_or_add(&self, pulls: &mut Pulls, worker: PullingClient) -> Option<Arc<Puller>> {
        let PullingClient { consumer, client, token } = worker;
        let puller = match pulls.local.get(&consumer) {
            Some(known) => Arc::clone(known),
            None => {
                let account = self.pool.account(&client.holder);
                let permit = account.try_take(consumer.bytes(&client)).ok()?;
                let consumer = Arc::new(consumer);
                let activity = Mutex::default();
                let interrupted = Notify::new();
                let puller = Arc::new(Puller {
                    consumer,
                    client,
                    token,
                    activity,
                    interrupted,
                    _permit: permit,
                });
                pulls.local.insert(Arc::clone(&puller.consumer), Arc::clone(&puller));
                puller
            }
        };
        if !puller.activity.lock().is_live(self.clock.now()) {
            pulls.changes += 1;
        }
        Some(puller)
    }

    /// Forgets a worker that has said that it will not pull again.
    pub fn leave(&self, worker: &PullingClient) {
        let mut pulls = self.pulls.lock();
        pulls.local.remove(&worker.consumer);
        for report in pulls.reports.values_mut() {
            report.consumers.retain(|reported| **reported != worker.consumer);
        }
        pulls.changes += 1;
    }

    /// Forgets the workers that have pulled with a token that `view` has revoked.
    pub fn forget_revoked(&self, view: &Catalog) {
        let mut pulls = self.pulls.lock();
        pulls.local.retain(|_, puller| !is_revoked(view, puller.token.as_ref()));
        pulls.changes += 1;
    }

    /// Returns the live workers whose pulls or leases this broker has seen.
    pub fn pullers(&self) -> Vec<Arc<Puller>> {
        let now = self.clock.now();
        let pulls = self.pulls.lock();
        pulls.local.values().filter(|puller| puller.activity.lock().is_live(now)).cloned().collect()
    }

    /// Replaces the live workers that `broker` has reported.
    pub fn set_report(&self, broker: NodeId, consumers: Vec<Arc<PullConsumer>>) {
        let valid_until = self.clock.now().after_ms(REPORT_VALID_MS);
        let mut pulls = self.pulls.lock();
        pulls.reports.insert(broker, Report { consumers, valid_until });
        pulls.changes += 1;
    }

    /// Returns the live workers that pull, including those that other brokers have reported.
    pub fn coverage(&self) -> Arc<PullCoverage> {
        let now = self.clock.now();
        let pulls = self.pulls.lock();
        if let Some(coverage) = pulls.recent_coverage(now) {
            return coverage;
        }
        let consumers = pulls.live_consumers(now);
        let changes = pulls.changes;
        // Build and free snapshots outside the lock, because every pull request needs it.
        drop(pulls);
        let mut coverage = PullCoverage::default();
        for consumer in &consumers {
            coverage.add(consumer);
        }
        let coverage = Arc::new(coverage);
        let snapshot = Snapshot {
            coverage: Arc::clone(&coverage),
            workers: consumers.len(),
            changes,
            valid_until: now.after_ms(COVERAGE_VALID_MS),
        };
        let _replaced = self.pulls.lock().snapshot.replace(snapshot);
        coverage
    }

    /// Frees the memory of workers that are gone, until the future is dropped.
    pub(crate) async fn keep_forgetting(&self) {
        loop {
            tokio::time::sleep(FORGET_INTERVAL).await;
            self.forget_gone();
        }
    }

    fn forget_gone(&self) {
        let now = self.clock.now();
        self.streams.lock().retain(|stream| stream.roles.strong_count() > 0);
        let mut pulls = self.pulls.lock();
        pulls.local.retain(|_, puller| !puller.activity.lock().is_gone(now));
        pulls.reports.retain(|_, report| now < report.valid_until);
        let _freed = pulls.snapshot.take();
        drop(pulls);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_costly_snapshot_outlasts_a_change() {
        for (workers, is_kept) in [(COSTLY_WORKERS, false), (COSTLY_WORKERS + 1, true)] {
            let coverage = Arc::default();
            let snapshot = Snapshot { coverage, workers, changes: 0, valid_until: Tick(10) };
            let mut pulls = Pulls { snapshot: Some(snapshot), ..Pulls::default() };
            assert!(pulls.recent_coverage(Tick(9)).is_some());
            pulls.changes += 1;
            assert_eq!(pulls.recent_coverage(Tick(9)).is_some(), is_kept);
            assert!(pulls.recent_coverage(Tick(10)).is_none());
        }
    }
}
