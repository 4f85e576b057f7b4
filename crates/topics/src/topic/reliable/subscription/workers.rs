//! Remembers which worker holds each pulled lease, and lists such workers as consumers.

use super::{ReliableSubscription, Turn};
use crate::topic::describe::{ConsumerDescription, SubscriptionDescription};
use crate::topic::pull::{PullCall, PulledMessage};
use crate::topic::workers::RunningTasks;
use danube_broker_access::pull_source::PullSource;
use danube_broker_access::token_ref::{TokenRef, is_revoked};
use danube_broker_access::workers::{PullConsumer, PulledLease, PullingClient, Workers};
use danube_catalog::Catalog;
use danube_core::delivery::{DeliveryEngine, WaitReason};
use danube_core::name::ConsumerName;
use danube_core::{ConsumerId, Offset, Tick, TopicId};
use std::collections::HashMap;
use std::sync::Arc;

/// The worker of each pulled lease. Each update of the gauges drops the entries of ended leases.
#[derive(Default)]
pub(super) struct LeaseWorkers(HashMap<Offset, LeaseHolder>);

#[derive(Default)]
struct LeaseHolder {
    /// The worker that holds the lease, or `None` if it is not in the broker's list of workers.
    worker: Option<PulledLease>,
    /// The token that has last taken or extended the lease.
    token: Option<TokenRef>,
}

impl LeaseWorkers {
    /// Records a settlement of the lease at `offset` as a sign of life of its worker.
    pub(super) fn touch(&self, offset: Offset, now: Tick) {
        if let Some(lease) = self.0.get(&offset).and_then(|holder| holder.worker.as_ref()) {
            lease.touch(now);
        }
    }
}

pub(super) fn is_pulled(engine: &DeliveryEngine, offset: Offset) -> bool {
    engine.lease(offset).is_some_and(|lease| lease.consumer == ConsumerId::PULL)
}

impl ReliableSubscription {
    pub(super) fn note_puller(
        &mut self,
        turn: &mut Turn<'_>,
        call: &PullCall,
        messages: &[PulledMessage],
    ) {
        if let Some(token) = &call.token {
            self.record_token(turn, token, messages.iter().map(|message| message.receipt.offset));
        }
        let is_known = call.puller.is_some() || call.token.is_some();
        if !is_known && self.lease_workers.is_none() {
            return;
        }
        let leases = &mut self.lease_workers.get_or_insert_default().0;
        for PulledMessage { receipt, .. } in messages {
            if is_known {
                let worker = call.puller.as_ref().map(PulledLease::new);
                leases.insert(receipt.offset, LeaseHolder { worker, token: call.token.clone() });
            } else {
                leases.remove(&receipt.offset);
            }
        }
    }

    /// Records the access token of `worker` on the leases that it has renewed, and makes it the
    /// holder of those whose worker is unknown.
    pub(in crate::topic::reliable) fn adopt_leases(
        &mut self,
        turn: &mut Turn<'_>,
        workers: &Workers,
        worker: &PullingClient,
        offsets: &[Offset],
    ) {
        if let Some(token) = worker.token() {
            self.record_token(turn, token, offsets.iter().copied());
        }
        let leases = &mut self.lease_workers.get_or_insert_default().0;
        for offset in offsets.iter().filter(|offset| is_pulled(&self.engine, **offset)) {
            let holder = leases.entry(*offset).or_default();
            holder.token = worker.token().cloned();
            if holder.worker.is_none() {
                holder.worker = workers.adopt_lease(worker.clone());
            }
        }
    }

    /// Forgets the tokens that `view` has revoked and their workers, and returns their leases.
    pub(super) fn take_revoked_leases(&mut self, view: &Catalog) -> Vec<Offset> {
        let mut offsets = Vec::new();
        let Some(leases) = &mut self.lease_workers else { return offsets };
        leases.0.retain(|offset, holder| {
            holder.worker.take_if(|worker| is_revoked(view, worker.token()));
            let has_lost_token = is_revoked(view, holder.token.as_ref());
            if has_lost_token && is_pulled(&self.engine, *offset) {
                offsets.push(*offset);
            }
            !has_lost_token
        });
        offsets
    }

    /// Forgets the workers of ended leases. Returns whether a known worker holds a lease.
    pub(super) fn prune_lease_workers(&mut self) -> bool {
        let Some(leases) = &mut self.lease_workers else { return false };
        leases.0.retain(|offset, _| is_pulled(&self.engine, *offset));
        if leases.0.is_empty() {
            self.lease_workers = None;
        }
        self.lease_workers.is_some()
    }

    /// Returns whether the subscription has the virtual consumer that stands for all pull requests.
    pub(in crate::topic::reliable) fn has_pull_consumer(&self) -> bool {
        self.lease_workers.is_some()
            || self.pulls.as_ref().is_some_and(|pulls| pulls.detach_at.is_some())
    }

    fn count_pulled(&self) -> HashMap<&Arc<PullConsumer>, u64> {
        let mut counts = HashMap::new();
        for (offset, holder) in self.lease_workers.iter().flat_map(|leases| &leases.0) {
            if let Some(lease) = &holder.worker
                && is_pulled(&self.engine, *offset)
            {
                *counts.entry(lease.consumer()).or_default() += 1;
            }
        }
        counts
    }

    pub(in crate::topic::reliable) fn add_running(&self, running: &mut RunningTasks) {
        let held =
            self.streams.keys().map(|consumer| (*consumer, self.engine.running_at(*consumer)));
        running.by_stream.extend(held.filter(|(_, count)| *count > 0));
        let pulled = self.count_pulled().into_iter();
        running.by_pull.extend(pulled.map(|(consumer, count)| (Arc::clone(consumer), count)));
    }

    /// Adds the live `workers` that pull from this subscription to its description.
    pub(in crate::topic::reliable) fn describe_pullers(
        &self,
        topic: TopicId,
        workers: &[&Arc<PullConsumer>],
        described: &mut SubscriptionDescription,
    ) {
        let mut held: HashMap<&str, u64> = HashMap::new();
        for (consumer, count) in self.count_pulled() {
            *held.entry(&consumer.identity).or_default() += count;
        }
        for worker in workers {
            let Ok(name) = ConsumerName::parse(&worker.name) else { continue };
            described.consumers.push(ConsumerDescription {
                id: ConsumerId::derive(topic, self.name.as_str(), &worker.identity),
                name,
                connected: true,
                pulls: true,
                in_flight: held.get(worker.identity.as_str()).copied().unwrap_or(0),
                key_filters: Vec::new(),
                pattern: match &worker.source {
                    PullSource::Pattern(pattern) => Some(pattern.clone()),
                    PullSource::Topic(_) => None,
                },
            });
        }
        // A fully busy worker sends no pull requests, so the engine wrongly reports that there is
        // no consumer.
        if described.why_code == WaitReason::NoConsumer.code() && !workers.is_empty() {
            described.why = "every worker is busy, and pulls again when it has a free slot".into();
            described.why_code = WaitReason::ConsumersFull.code();
        }
    }
}
