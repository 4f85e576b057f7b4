//! The parts of the broker that the queue service uses, and its limits on waiting.

use super::attached::AttachedConsumers;
use danube_broker_access::AccessControl;
use danube_broker_access::guard::StreamAuthorization;
use danube_broker_access::shares::{Holder, Permit, Resource};
use danube_broker_node::CatalogClient;
use danube_broker_registry::Schemas;
use danube_broker_telemetry::Clock;
use danube_broker_telemetry::traces::Traces;
use danube_broker_topics::Topics;
use danube_broker_topics::topic::TopicHandle;
use danube_core::{Delivery, Fault, Intent, NodeId, TopicId, TopicName};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::{BuildHasher, Hash};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

/// A call that waits at several topics counts once for each this many.
const TOPICS_PER_PERMIT: usize = 25;
/// The longest that one call waits for a message.
const WAIT_MS_MAX: u64 = 60_000;
/// The size at which the map of round-robin counters, or of pull positions, is cleared to drop
/// unused entries.
const COUNTERS_MAX: usize = 65_536;

/// The handles that the handlers of the queue service share.
pub struct QueueDeps {
    pub catalog: CatalogClient,
    pub topics: Arc<Topics>,
    pub access: Arc<AccessControl>,
    pub schemas: Arc<Schemas>,
    pub traces: Traces,
    pub clock: Clock,
    pub round_robin: RoundRobin,
    pub attached: AttachedConsumers,
    pub pull_positions: PullPositions,
    pub stopping: CancellationToken,
    /// Counts the calls that have chosen among partitions.
    pub turns: AtomicU64,
}

/// Counts the messages without a key of each partitioned topic, by the id of its first partition.
#[derive(Default)]
pub struct RoundRobin(Mutex<HashMap<TopicId, usize>>);

impl RoundRobin {
    pub(super) fn next(&self, topic: TopicId) -> usize {
        let mut counters = self.0.lock();
        if counters.len() >= COUNTERS_MAX {
            counters.clear();
        }
        *counters.entry(topic).and_modify(|turn| *turn = turn.wrapping_add(1)).or_default()
    }
}

/// For each series of pulls from several topics, the topic of each owner that had the last turn.
#[derive(Default)]
pub struct PullPositions(Mutex<HashMap<u64, HashMap<NodeId, TopicName>>>);

impl PullPositions {
    /// Returns the key of the series that `identity` describes, and whether it has a position.
    pub(super) fn series(&self, identity: impl Hash) -> (u64, bool) {
        let positions = self.0.lock();
        let series = positions.hasher().hash_one(identity);
        (series, positions.contains_key(&series))
    }

    pub(super) fn get(&self, series: u64, owner: NodeId) -> Option<TopicName> {
        self.0.lock().get(&series)?.get(&owner).cloned()
    }

    pub(super) fn set(&self, series: u64, owner: NodeId, topic: &TopicName) {
        let mut positions = self.0.lock();
        if positions.len() >= COUNTERS_MAX {
            positions.clear();
        }
        positions.entry(series).or_default().insert(owner, topic.clone());
    }
}

/// Returns the time at which a wait of `wait_ms` from now ends.
pub(super) fn deadline(wait_ms: u64) -> Result<Instant, Fault> {
    if wait_ms > WAIT_MS_MAX {
        return Err(Fault::invalid(format!(
            "`wait_ms` is {wait_ms}; at most {WAIT_MS_MAX} is allowed"
        )));
    }
    Ok(Instant::now() + Duration::from_millis(wait_ms))
}

impl QueueDeps {
    /// Creates a topic as a producer with this delivery mode would, or else a task queue.
    pub(super) async fn create_topic(
        &self,
        name: &TopicName,
        delivery: Option<Delivery>,
    ) -> Result<TopicHandle, Fault> {
        let intent = delivery.is_none().then_some(Intent::TaskQueue);
        let created =
            self.topics.create(name, delivery.unwrap_or(Delivery::Reliable), intent).await;
        // A concurrent request may have created the topic on another broker, or with partitions.
        created.map_err(|fault| {
            if self.catalog.view().partitions(name).is_empty() {
                fault
            } else {
                Fault::retry(format!("topic `{name}` has just been created; try again"))
            }
        })
    }

    /// Returns the permit that a call must hold while it long-polls this many topics. The broker's
    /// own calls are exempt, because their number does not depend on clients.
    pub(super) fn admit_waiting(&self, holder: &Holder, topics: usize) -> Result<Permit, Fault> {
        let weight =
            if *holder == Holder::Operator { 0 } else { topics.div_ceil(TOPICS_PER_PERMIT) };
        self.access.shares().try_take(Resource::WaitingCalls, holder, weight as u64)
    }

    /// Returns the result of `event`, or the default value at the deadline. Fails if the broker
    /// stops or the caller loses its rights first.
    pub(super) async fn wait<T: Default>(
        &self,
        auth: &StreamAuthorization,
        deadline: Instant,
        event: impl Future<Output = Result<T, Fault>>,
    ) -> Result<T, Fault> {
        tokio::select! {
            biased;
            fault = auth.ended(&self.access) => Err(fault),
            result = timeout_at(deadline, event) => result.unwrap_or_else(|_| Ok(T::default())),
            () = self.stopping.cancelled() => Err(
                Fault::retry("the broker is stopping; try again")
            ),
        }
    }

    /// Returns a number for choosing a partition. It is scrambled, so that clients whose calls
    /// alternate do not each keep getting the same partitions.
    pub(super) fn next_turn(&self) -> u64 {
        self.turns.fetch_add(1, Ordering::Relaxed).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32
    }
}
