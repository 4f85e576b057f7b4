//! Tells the rest of the broker what its webhooks are doing: which endpoints are failing, and which
//! partitions have requests that a stop or a move should wait for.

use danube_broker_node::fault_points::injected;
use danube_core::{SubscriptionName, TopicId, TopicName};
use futures::future::join_all;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// How long a broker shutdown or a topic move waits for the responses to webhook requests.
const RESPONSE_GRACE: Duration = Duration::from_millis(2_500);
/// How long a shutdown or a topic move waits for interrupted webhook requests to release their
/// messages.
const RELEASE_GRACE: Duration = Duration::from_millis(500);

/// Names a webhook, which covers all partitions of its topic.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct WebhookName {
    pub topic: TopicName,
    pub subscription: SubscriptionName,
}

impl WebhookName {
    pub fn of(partition: &TopicName, subscription: &SubscriptionName) -> WebhookName {
        WebhookName { topic: partition.base(), subscription: subscription.clone() }
    }
}

/// The state of one broker's webhooks.
#[derive(Default)]
pub struct PushActivity {
    /// The [`RequestGate`] that admits each partition's webhook requests. A map entry lives as long
    /// as its gate.
    gates: Arc<Gates>,
    /// The last failure of each webhook that is backing off.
    outages: Mutex<HashMap<WebhookName, String>>,
}

type Gates = Mutex<HashMap<TopicId, Weak<RequestGate>>>;

/// Admits the webhook requests of one partition.
pub struct RequestGate {
    partition: TopicId,
    gates: Arc<Gates>,
    /// Webhook requests hold this lock for reading, and a drain of the partition for writing.
    lock: Arc<RwLock<()>>,
    interrupt: Mutex<CancellationToken>,
}

/// A guard that makes a shutdown or a topic move wait for webhook requests. Keep it until their
/// outcomes are recorded.
pub struct GatePass {
    _guard: OwnedRwLockReadGuard<()>,
    interrupt: CancellationToken,
}

/// Keeps a partition from starting webhook requests until it is dropped.
#[must_use]
pub struct DrainedGate {
    _guard: OwnedRwLockWriteGuard<()>,
}

impl PushActivity {
    /// Returns the gate that all webhooks of a partition share.
    pub fn gate(&self, partition: TopicId) -> Arc<RequestGate> {
        let mut gates = self.gates.lock();
        if let Some(gate) = gates.get(&partition).and_then(Weak::upgrade) {
            return gate;
        }
        let gate = Arc::new(RequestGate {
            partition,
            gates: Arc::clone(&self.gates),
            lock: Arc::default(),
            interrupt: Mutex::default(),
        });
        gates.insert(partition, Arc::downgrade(&gate));
        gate
    }

    /// Lets the requests of a partition finish, and interrupts those that take too long. Returns
    /// within three seconds, with `None` if the partition has no webhook or its log is stalled.
    pub async fn drain(&self, partition: TopicId) -> Option<DrainedGate> {
        let gate = self.gates.lock().get(&partition)?.upgrade()?;
        let mut drained = pin!(Arc::clone(&gate.lock).write_owned());
        if let Ok(guard) = timeout(RESPONSE_GRACE, &mut drained).await {
            return Some(DrainedGate { _guard: guard });
        }
        let interrupt = std::mem::take(&mut *gate.interrupt.lock());
        interrupt.cancel();
        let released = timeout(release_grace().await, drained).await;
        released.ok().map(|guard| DrainedGate { _guard: guard })
    }

    /// Drains all partitions at once.
    pub async fn drain_all(&self) -> Vec<DrainedGate> {
        let partitions: Vec<TopicId> = self.gates.lock().keys().copied().collect();
        let drains = partitions.into_iter().map(|partition| self.drain(partition));
        join_all(drains).await.into_iter().flatten().collect()
    }

    /// Records the failure from which a webhook is backing off.
    pub fn begin_outage(&self, webhook: &WebhookName, reason: &str) {
        self.outages.lock().insert(webhook.clone(), reason.to_owned());
    }

    pub fn end_outage(&self, webhook: &WebhookName) {
        self.outages.lock().remove(webhook);
    }

    pub(super) fn outage(&self, webhook: &WebhookName) -> Option<String> {
        self.outages.lock().get(webhook).cloned()
    }
}

/// Returns [`RELEASE_GRACE`], unless a test has injected another time in milliseconds.
async fn release_grace() -> Duration {
    let injected_ms = injected("webhook.release_grace").await.and_then(|text| text.parse().ok());
    injected_ms.map_or(RELEASE_GRACE, Duration::from_millis)
}

impl RequestGate {
    /// Waits while the partition is being drained.
    pub async fn enter(&self) -> GatePass {
        let guard = Arc::clone(&self.lock).read_owned().await;
        GatePass { _guard: guard, interrupt: self.interrupt.lock().clone() }
    }
}

impl Drop for RequestGate {
    fn drop(&mut self) {
        let mut gates = self.gates.lock();
        // Remove the partition's map entry, unless a new `RequestGate` has already replaced this
        // one.
        if gates.get(&self.partition).is_some_and(|gate| gate.strong_count() == 0) {
            gates.remove(&self.partition);
        }
    }
}

impl GatePass {
    /// Waits until a drain of the partition interrupts the webhook requests.
    pub async fn until_interrupted(&self) {
        self.interrupt.cancelled().await;
    }
}
