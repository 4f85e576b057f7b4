//! This broker's lease: the time in which no other one can have taken over its topics.
//!
//! A store fences appends, but nothing fences a delivery. So what must have one consumer at a time leaves only under the lease:
//! ordered subscriptions, a worker's tasks, and tasks of a tree that may have been cancelled. What this leaves to others: how long
//! a lease is (`danube_core::liveness`).
//!
//! Law: without it deliveries wait; no stream ends, no attempt is used, and no publish is refused.

use danube_broker_node::CatalogClient;
use danube_broker_telemetry::Clock;
use danube_broker_topics::cluster_hooks::BrokerLease;
use danube_catalog::change::TASKS_LEVEL;
use danube_core::liveness::lease_ms;
use danube_meta::Meta;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;

/// Pause between two renewals.
const RENEW: Duration = Duration::from_millis(500);
/// How long one may take.
const TIMEOUT: Duration = Duration::from_secs(3);

/// When it ends, on two clocks: the monotonic one stands still while a machine is suspended, and the other can be set back.
pub struct Lease {
    catalog: CatalogClient,
    clock: Clock,
    until_tick: AtomicU64,
    until_wall: AtomicU64,
    renewed: Arc<Notify>,
}

impl Lease {
    /// Returns a lease that is not held yet.
    pub fn new(catalog: CatalogClient, clock: Clock) -> Lease {
        Lease {
            catalog,
            clock,
            until_tick: AtomicU64::new(0),
            until_wall: AtomicU64::new(0),
            renewed: Arc::default(),
        }
    }
}

impl BrokerLease for Lease {
    fn next_renewal(&self) -> OwnedNotified {
        Arc::clone(&self.renewed).notified_owned()
    }

    fn is_held(&self) -> bool {
        self.clock.now().0 < self.until_tick.load(Acquire)
            && Clock::wall().0 < self.until_wall.load(Acquire)
    }
}

async fn ask(meta: &Meta) -> Option<u64> {
    // Until the upgrade is finalized, the leader may be of a version that grants none.
    if meta.view().level() < TASKS_LEVEL {
        return Some(lease_ms(0));
    }
    let granted = tokio::time::timeout(TIMEOUT, meta.lease()).await.ok()?.ok()?;
    meta.view().broker(meta.node())?.away_since.is_none().then_some(granted)
}

impl Lease {
    /// Renews it; never ends.
    pub async fn run(self: Arc<Self>) {
        let mut held = true;
        loop {
            let (tick, wall) = (self.clock.now(), Clock::wall());
            if let Some(ms) = ask(self.catalog.meta()).await {
                self.until_tick.store(tick.0.saturating_add(ms), Release);
                self.until_wall.store(wall.0.saturating_add(ms), Release);
            }
            self.renewed.notify_waiters();
            let holds = self.is_held();
            match (std::mem::replace(&mut held, holds), holds) {
                (true, false) => tracing::warn!(
                    "this broker's lease has ended, as no leader confirms it; ordered subscriptions and workers wait on topics that \
                 could fail over; see danube ctl cluster status"
                ),
                (false, true) => tracing::info!("this broker has its lease again"),
                _ => {}
            }
            tokio::time::sleep(RENEW).await;
        }
    }
}
