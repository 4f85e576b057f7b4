//! A worker that pulls, and the evidence that it is alive.
//!
//! A pull has no stream whose end would show that the worker is gone. The worker counts as live
//! while it has a pull in progress or a lease, and for a while after a pull that was answered.

use super::Client;
use crate::pull_source::PullSource;
use crate::shares::Permit;
use crate::token_ref::TokenRef;
use danube_catalog::security::Principal;
use danube_core::{SubscriptionName, Tick};
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::Notify;

/// How long a worker counts as live after the response to its last pull, in milliseconds.
const LIVE_AFTER_PULL_MS: u64 = 30_000;
/// The estimated memory of a [`Puller`] and its entries in the tables, without its texts.
const PULLER_BYTES: usize = 640;

/// A worker and one subscription from which it pulls. Brokers report these to each other.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct PullConsumer {
    pub source: PullSource,
    pub subscription: SubscriptionName,
    /// The principal whose permissions limit which of a pattern's topics the worker pulls from.
    /// `None` if there is no such limit.
    pub principal: Option<Principal>,
    /// An identifier that is the same for all pull requests of one worker.
    pub identity: String,
    /// The name under which the worker is listed among the subscription's consumers.
    pub name: String,
}

impl PullConsumer {
    /// Estimates the memory of this worker's `Puller`. `identity` is counted twice, because
    /// `client` holds a copy of its parts.
    pub(super) fn bytes(&self, client: &Client) -> u64 {
        let source = match &self.source {
            PullSource::Topic(name) => name.as_str(),
            PullSource::Pattern(pattern) => pattern.as_str(),
        };
        let names = source.len() + self.subscription.as_str().len() + self.name.len();
        let process = client.process.iter();
        let library: usize = process.map(|own| own.library.len() + own.version.len()).sum();
        (PULLER_BYTES + names + 2 * self.identity.len() + client.user_agent.len() + library) as u64
    }
}

/// A [`PullConsumer`] whose calls this broker has seen.
#[derive(Debug)]
pub struct Puller {
    pub consumer: Arc<PullConsumer>,
    pub client: Client,
    /// The token of the worker's first call.
    pub(super) token: Option<TokenRef>,
    pub(super) activity: Mutex<Activity>,
    /// Notified when [`Activity::interrupts`] grows.
    pub(super) interrupted: Notify,
    pub(super) _permit: Permit,
}

impl Puller {
    /// Returns the time since the worker's last call, which is 0 while it has a pull in progress.
    pub fn silent_ms(&self, now: Tick) -> u64 {
        let activity = self.activity.lock();
        if activity.pulls > 0 { 0 } else { now.0.saturating_sub(activity.last_contact.0) }
    }
}

#[derive(Debug, Default)]
pub(super) struct Activity {
    pulls: u32,
    leases: u32,
    /// How many times the worker has interrupted its own long polls.
    pub(super) interrupts: u32,
    last_contact: Tick,
    /// The time until which the worker counts as live because of its last answered pull.
    answered_until: Tick,
}

/// How a pull has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PullEnd {
    Answered,
    /// The worker has disconnected, or the pull has failed.
    Abandoned,
    /// The call was a sub-request of a pull request for several topics. The broker that received
    /// the original request records its outcome.
    Part,
}

impl Activity {
    pub(super) fn is_live(&self, now: Tick) -> bool {
        self.pulls > 0 || self.leases > 0 || now < self.answered_until
    }

    /// Returns whether the worker's entry can be removed. It is kept for a while after the last
    /// call, or each sub-request of a pull from several topics would create it again.
    pub(super) fn is_gone(&self, now: Tick) -> bool {
        !self.is_live(now) && now >= self.last_contact.after_ms(LIVE_AFTER_PULL_MS)
    }

    pub(super) fn begin_pull(&mut self) {
        self.pulls += 1;
    }

    pub(super) fn end_pull(&mut self, now: Tick, end: PullEnd) {
        self.pulls -= 1;
        self.last_contact = now;
        match end {
            PullEnd::Answered => self.answered_until = now.after_ms(LIVE_AFTER_PULL_MS),
            PullEnd::Abandoned => self.answered_until = now,
            PullEnd::Part => {}
        }
    }
}

/// Keeps a worker live for as long as it holds one lease.
#[derive(Debug)]
pub struct PulledLease(Arc<Puller>);

impl PulledLease {
    pub fn new(puller: &Arc<Puller>) -> PulledLease {
        puller.activity.lock().leases += 1;
        PulledLease(Arc::clone(puller))
    }

    pub fn consumer(&self) -> &Arc<PullConsumer> {
        &self.0.consumer
    }

    pub fn token(&self) -> Option<&TokenRef> {
        self.0.token.as_ref()
    }

    /// Records that the worker has settled or extended the lease.
    pub fn touch(&self, now: Tick) {
        self.0.activity.lock().last_contact = now;
    }
}

impl Drop for PulledLease {
    fn drop(&mut self) {
        self.0.activity.lock().leases -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(end: PullEnd) -> Activity {
        let mut activity = Activity::default();
        activity.begin_pull();
        assert!(activity.is_live(Tick(900_000)), "a pull may wait for long");
        activity.end_pull(Tick(1_000), end);
        activity
    }

    #[test]
    fn only_an_answered_pull_or_a_lease_keeps_a_worker_live() {
        assert!(after(PullEnd::Answered).is_live(Tick(30_999)));
        assert!(after(PullEnd::Answered).is_gone(Tick(31_000)));
        for end in [PullEnd::Abandoned, PullEnd::Part] {
            assert!(!after(end).is_live(Tick(1_000)) && !after(end).is_gone(Tick(1_000)));
            let busy = Activity { leases: 1, ..after(end) };
            assert!(busy.is_live(Tick(900_000)) && !busy.is_gone(Tick(900_000)));
        }
    }
}
