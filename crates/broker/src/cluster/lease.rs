//! This broker's lease: the time in which no other one can have taken over its topics.
//!
//! A store fences appends, but nothing fences a delivery. So what must have one consumer at a time leaves only under the lease:
//! ordered subscriptions, a worker's tasks, and tasks of a tree that may have been cancelled. What this leaves to others: how long
//! a lease is (`danube_core::liveness`).
//!
//! Law: without it deliveries wait; no stream ends, no attempt is used, and no publish is refused.

use crate::clock::Clock;
use crate::node::Node;
use crate::topics::Topics;
use danube_catalog::change::TASKS_LEVEL;
use danube_core::intent::Persistence;
use danube_core::liveness::lease_ms;
use danube_core::{Epoch, TopicId};
use danube_meta::Meta;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::task::Context;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;

/// Pause between two renewals.
const RENEW: Duration = Duration::from_millis(500);
/// How long one may take.
const TIMEOUT: Duration = Duration::from_secs(3);

/// When it ends, on two clocks: the monotonic one stands still while a machine is suspended, and the other can be set back.
#[derive(Default)]
pub(crate) struct Lease {
    until_tick: AtomicU64,
    until_wall: AtomicU64,
    renewed: Arc<Notify>,
}

impl Lease {
    fn holds(&self, clock: Clock) -> bool {
        clock.now().0 < self.until_tick.load(Acquire)
            && Clock::wall().0 < self.until_wall.load(Acquire)
    }
}

/// Renews it; never ends.
pub(super) async fn run(topics: Arc<Topics>) {
    let Some(lease) = topics.brokers.as_ref().map(|it| &it.lease) else { return };
    let mut held = true;
    loop {
        let (tick, wall) = (topics.clock.now(), Clock::wall());
        if let Some(ms) = ask(&topics.meta).await {
            lease.until_tick.store(tick.0.saturating_add(ms), Release);
            lease.until_wall.store(wall.0.saturating_add(ms), Release);
        }
        lease.renewed.notify_waiters();
        let holds = lease.holds(topics.clock);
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

async fn ask(meta: &Meta) -> Option<u64> {
    // Until the upgrade is finalized, the leader may be of a version that grants none.
    if meta.view().level() < TASKS_LEVEL {
        return Some(lease_ms(0));
    }
    let granted = tokio::time::timeout(TIMEOUT, meta.lease()).await.ok()?.ok()?;
    meta.view().broker(meta.node())?.away_since.is_none().then_some(granted)
}

/// Tells one consumer's stream whether its topic is surely this broker's.
pub(crate) struct Ownership {
    lease: Arc<Lease>,
    meta: Meta,
    clock: Clock,
    topic: (TopicId, Epoch),
    renewed: Option<Pin<Box<OwnedNotified>>>,
}

impl Ownership {
    /// `None` for a broker that is alone.
    pub(crate) fn of(node: &Node, topic: (TopicId, Epoch)) -> Option<Ownership> {
        let lease = Arc::clone(&node.brokers.as_ref()?.lease);
        Some(Ownership { lease, meta: node.meta.clone(), clock: node.clock, topic, renewed: None })
    }

    /// If it is not, `cx` is woken when that may have changed.
    pub(crate) fn is_sure(&mut self, cx: &mut Context<'_>) -> bool {
        // The lease first: the catalog is at least as new as the renewal then.
        let (holds, view) = (self.lease.holds(self.clock), self.meta.view());
        let is_sure = view.topic_by_id(self.topic.0).is_some_and(|(_, topic)| {
            topic.epoch == self.topic.1 && (holds || topic.persistence() == Persistence::Wal)
        });
        self.renewed =
            (!is_sure).then(|| Box::pin(Arc::clone(&self.lease.renewed).notified_owned()));
        if self.renewed.as_mut().is_some_and(|renewed| renewed.as_mut().poll(cx).is_ready()) {
            cx.waker().wake_by_ref();
        }
        is_sure
    }
}
