//! Pulls the messages of one subscription on one partition, and starts a request for each.
//!
//! Invariant: a message stays leased only if its request can start at once.

use super::endpoint::Slot;
use super::request;
use super::source::Source;
use danube_broker_access::shares::Holder;
use danube_broker_api::queues::{Lease, Pull, PullCreates, PullSource};
use danube_core::{Fault, FaultKind};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Maximum number of concurrent webhook requests for one subscription of one partition.
const PARTITION_REQUESTS_MAX: usize = 16;
/// A request takes one unit of its tenant's request quota for this many payload bytes, rounded up,
/// so the limit on requests also bounds their memory.
const WEIGHT_BYTES: u64 = 256 << 10;
/// A probe of a failing endpoint leases this many messages, and sends the one with the fewest
/// attempts. That spreads the attempts, and gets past messages that always fail.
const PROBE_CANDIDATES: u32 = 64;
/// How long a pull waits for a message that was ready, but is held back by a rate limit.
const PULL_WAIT_MS: u64 = 1_000;
/// Delay before webhook delivery tries again, after it has failed to pull messages or has found the
/// webhook suspended.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Posts a subscription's messages to its webhook until the future is dropped, which also aborts
/// the requests in progress.
pub(super) async fn run(source: Source) {
    let mut pusher = Pusher { source: Arc::new(source), requests: JoinSet::new(), weight: 1 };
    let mut logged = None;
    loop {
        let fault = pusher.start_requests().await.err();
        if let Some(fault) = &fault {
            let is_routine = matches!(fault.kind, FaultKind::Retry | FaultKind::NotFound);
            if !is_routine && logged.as_ref() != Some(fault) {
                tracing::warn!(
                    topic = %pusher.source.topic,
                    subscription = %pusher.source.subscription,
                    %fault,
                    "webhook is suspended"
                );
            }
            sleep(RETRY_DELAY).await;
        }
        logged = fault;
    }
}

struct Pusher {
    source: Arc<Source>,
    requests: JoinSet<()>,
    /// The size of the last pull's largest message, in units of `WEIGHT_BYTES`. The next pull
    /// reserves this much quota for each message.
    weight: u64,
}

impl Pusher {
    async fn start_requests(&mut self) -> Result<(), Fault> {
        let source = Arc::clone(&self.source);
        // Fail early if the webhook is removed or no longer allowed, so that the wait below does
        // not keep its topic loaded in memory.
        source.destination()?;
        source.deps.queues.until_ready(&source.topic, &source.subscription).await?;
        source.deps.client.prepare().await?;
        let mut slots = self.reserve().await?;
        let pass = Arc::new(source.gate.enter().await);
        let is_ordered = source.destination()?.is_ordered;
        let leases = self.pull(&mut slots, is_ordered).await?;

        let mut unsent = Vec::new();
        let mut largest_weight = 1;
        for lease in leases {
            let Some(mut slot) = slots.pop() else {
                unsent.push(lease.receipt);
                continue;
            };
            let weight = (lease.message.payload.len() as u64).div_ceil(WEIGHT_BYTES).max(1);
            largest_weight = largest_weight.max(weight);
            if slot.resize(weight) {
                let request = request::send(Arc::clone(&source), lease, slot, Arc::clone(&pass));
                self.requests.spawn(request);
            } else {
                unsent.push(lease.receipt);
            }
        }
        drop(slots);
        self.weight = largest_weight;
        if !unsent.is_empty() {
            source.give_back(unsent).await;
        }
        Ok(())
    }

    /// Waits until a request may start, and returns one slot for each that may start now.
    async fn reserve(&mut self) -> Result<Vec<Slot>, Fault> {
        // Concurrent requests could arrive out of order.
        let is_ordered = self.source.destination()?.is_ordered;
        let concurrency = if is_ordered { 1 } else { PARTITION_REQUESTS_MAX };
        while self.requests.try_join_next().is_some() {}
        while self.requests.len() >= concurrency {
            self.requests.join_next().await;
        }
        let holder = match &self.source.destination()?.webhook.creator {
            Some(creator) => Holder::Principal(creator.principal.clone()),
            None => Holder::Namespace(self.source.topic.namespace()),
        };
        let account = self.source.deps.requests.account(&holder);
        let wanted = concurrency - self.requests.len();
        Ok(self.source.endpoint.reserve(&account, wanted, self.weight).await)
    }

    /// Leases up to one message for each reserved webhook request in `slots`. When probing a
    /// failing endpoint of an unordered subscription, leases more, and sorts them by fewest
    /// attempts.
    async fn pull(&self, slots: &mut Vec<Slot>, is_ordered: bool) -> Result<Vec<Lease>, Fault> {
        let Source { deps, topic, subscription, .. } = &*self.source;
        let one = Pull {
            creates: PullCreates::Nothing,
            ..Pull::new(PullSource::Topic(topic.clone()), subscription.clone())
        };
        let chooses = !is_ordered && slots.iter().any(|slot| slot.is_probe);
        let pull = if chooses {
            Pull { max: PROBE_CANDIDATES, ..one.clone() }
        } else {
            let bytes = slots.len() as u64 * self.weight * WEIGHT_BYTES;
            Pull { max: slots.len() as u32, bytes_max: u32::try_from(bytes).ok(), ..one.clone() }
        };
        let mut leases = deps.queues.pull(pull).await?.leases;
        if chooses {
            leases.sort_by_key(|lease| lease.receipt.attempt);
        }
        if leases.is_empty() {
            // A message was ready, but a rate limit holds it back or another consumer has taken it.
            slots.truncate(1);
            leases = deps.queues.pull(Pull { wait_ms: PULL_WAIT_MS, ..one }).await?.leases;
        }
        Ok(leases)
    }
}
