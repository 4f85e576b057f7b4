//! This broker's lease: the period during which no other broker can have taken over its topics.
//!
//! Fencing stops a stale owner's appends but not its deliveries. Ordered subscriptions, worker
//! tasks and tasks of a tree that may have been cancelled are therefore delivered only while the
//! lease is held. Without it those deliveries wait: no stream ends, no delivery attempt is counted,
//! and no publish is rejected.

use danube_broker_node::{CatalogClient, fault_points};
use danube_broker_telemetry::Clock;
use danube_broker_topics::cluster_hooks::BrokerLease;
use danube_catalog::Catalog;
use danube_core::{NodeId, Tick, WallMs};
use danube_meta::Meta;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;

/// Interval between lease renewals.
const RENEW_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout of one lease renewal request.
const RENEW_TIMEOUT: Duration = Duration::from_secs(3);

/// When a lease ends. That is checked on two clocks, because the monotonic clock stops while the
/// machine is suspended and the wall clock can be set back.
#[derive(Default)]
struct LeaseEnd {
    tick: AtomicU64,
    wall: AtomicU64,
}

impl LeaseEnd {
    /// Makes the lease end `ms` after the time at which it was requested.
    fn set(&self, tick: Tick, wall: WallMs, ms: u64) {
        self.tick.store(tick.0.saturating_add(ms), Release);
        self.wall.store(wall.0.saturating_add(ms), Release);
    }

    fn revoke(&self) {
        self.tick.store(0, Release);
    }

    fn is_after(&self, tick: Tick, wall: WallMs) -> bool {
        tick.0 < self.tick.load(Acquire) && wall.0 < self.wall.load(Acquire)
    }
}

/// This broker's ownership lease.
pub struct Lease {
    catalog: CatalogClient,
    clock: Clock,
    end: LeaseEnd,
    renewed: Arc<Notify>,
}

impl Lease {
    /// Returns a lease that is not held yet.
    pub fn new(catalog: CatalogClient, clock: Clock) -> Lease {
        Lease { catalog, clock, end: LeaseEnd::default(), renewed: Arc::default() }
    }
}

impl BrokerLease for Lease {
    fn next_renewal(&self) -> OwnedNotified {
        Arc::clone(&self.renewed).notified_owned()
    }

    fn is_held(&self) -> bool {
        self.end.is_after(self.clock.now(), Clock::unguarded_wall())
    }
}

/// Returns whether a test has switched off the heartbeat timeout, and with it the expiry of leases,
/// so that a broker that gets too little CPU keeps its topics.
pub(crate) async fn is_unlimited() -> bool {
    fault_points::injected("liveness.unlimited").await.is_some()
}

async fn request_lease(meta: &Meta) -> Option<u64> {
    let granted = tokio::time::timeout(RENEW_TIMEOUT, meta.lease()).await.ok()?.ok()?;
    (!is_declared_dead(&meta.view(), meta.node())).then_some(granted)
}

fn is_declared_dead(view: &Catalog, node: NodeId) -> bool {
    view.broker(node).is_none_or(|broker| broker.unreachable_since.is_some())
}

impl Lease {
    /// Keeps the lease up to date. Never returns.
    pub async fn run(self: Arc<Self>) {
        tokio::join!(self.renew_periodically(), self.revoke_when_dead());
    }

    /// Ends the lease as soon as the catalog shows that this broker was declared dead. The clocks
    /// of a paused virtual machine stand still, so they may not have ended it.
    async fn revoke_when_dead(&self) {
        let node = self.catalog.node();
        loop {
            self.catalog.until(|view| is_declared_dead(view, node)).await;
            self.end.revoke();
            self.catalog.until(|view| !is_declared_dead(view, node)).await;
        }
    }

    async fn renew_periodically(&self) {
        let extra_ms = if is_unlimited().await { u64::MAX } else { 0 };
        let mut was_held = true;
        loop {
            let tick = self.clock.now();
            let wall = Clock::unguarded_wall();
            if let Some(ms) = request_lease(self.catalog.meta()).await {
                self.end.set(tick, wall, ms.saturating_add(extra_ms));
            }
            self.renewed.notify_waiters();
            let is_held = self.is_held();
            match (std::mem::replace(&mut was_held, is_held), is_held) {
                (true, false) => tracing::warn!(
                    "this broker's lease expired because no leader renewed it; ordered \
                     subscriptions and workers are paused on topics that could fail over; see \
                     danube ctl cluster status"
                ),
                (false, true) => tracing::info!("this broker's lease was renewed"),
                _ => {}
            }
            tokio::time::sleep(RENEW_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE_MS: u64 = 2_000;
    const DAY: u64 = 24 * 3_600_000;
    const NOW: u64 = 100 * DAY;

    #[test]
    fn a_clock_jump_ends_a_lease_until_its_renewal_and_never_prolongs_it() {
        for (before, after) in
            [(NOW, NOW + DAY), (NOW, NOW - DAY), (NOW + DAY, NOW), (NOW - DAY, NOW)]
        {
            let end = LeaseEnd::default();
            let is_held = |ms| end.is_after(Tick(ms), WallMs(after + ms));
            end.set(Tick(0), WallMs(before), LEASE_MS);
            assert_eq!([1, LEASE_MS].map(is_held), [after < before, false]);
            end.set(Tick(500), WallMs(after + 500), LEASE_MS);
            assert_eq!([499 + LEASE_MS, 500 + LEASE_MS].map(is_held), [true, false]);
        }
    }

    #[test]
    fn a_revoked_lease_is_over_although_no_time_has_passed() {
        let end = LeaseEnd::default();
        end.set(Tick(0), WallMs(NOW), LEASE_MS);
        end.revoke();
        assert!(!end.is_after(Tick(0), WallMs(NOW)));
    }
}
