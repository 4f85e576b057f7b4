//! Admits the requests of one webhook, for all its partitions on this broker. Their number is
//! limited by the endpoint's health, and by the share of the broker's concurrent webhook requests
//! that belongs to the webhook's *holder*: the tenant to which they are charged.

use super::health::{Health, Observation, Round, State};
use danube_broker_access::push::{PushActivity, WebhookName};
use danube_broker_access::shares::{Account, Permit};
use danube_broker_telemetry::Clock;
use danube_catalog::Webhook;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout_at};

/// How often a webhook whose requests are all slow checks whether its tenant's quota allows more
/// concurrent requests.
const SHARE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What the partitions of one webhook share.
pub(super) struct Endpoint {
    pub name: WebhookName,
    activity: Arc<PushActivity>,
    clock: Clock,
    ledger: watch::Sender<Ledger>,
    /// Lets only one partition at a time reserve request slots.
    turn: Mutex<()>,
}

struct Ledger {
    health: Health,
    /// The webhook settings to which `health` applies, with `paused_at` cleared.
    webhook: Webhook,
    /// How much of its tenant's request quota this webhook currently uses.
    held: u64,
}

/// The right to send one request.
pub(super) struct Slot {
    endpoint: Arc<Endpoint>,
    round: Round,
    permit: Permit,
    /// The request's cost in units of the tenant's quota, which grows with the payload's size.
    /// `permit` holds less than this if the whole quota is smaller.
    weight: u64,
    /// Whether the request tests an endpoint that has been failing.
    pub is_probe: bool,
}

impl Endpoint {
    pub(super) fn new(name: WebhookName, webhook: &Webhook, activity: Arc<PushActivity>) -> Self {
        let ledger = Ledger { health: Health::default(), webhook: unpaused(webhook), held: 0 };
        let ledger = watch::Sender::new(ledger);
        Endpoint { name, activity, clock: Clock::start(), ledger, turn: Mutex::new(()) }
    }

    /// Ends the endpoint's backoff or pause if the webhook has been reconfigured.
    pub(super) fn follow(&self, webhook: &Webhook) {
        let webhook = unpaused(webhook);
        self.ledger.send_if_modified(|ledger| {
            let has_changed = ledger.webhook != webhook;
            if has_changed {
                ledger.webhook = webhook;
                ledger.health.reset();
                self.activity.end_outage(&self.name);
            }
            has_changed
        });
    }

    /// Makes a paused endpoint receive probe requests again. See [`Health::cancel_pause`].
    pub(super) fn cancel_pause(&self) {
        self.ledger.send_modify(|ledger| ledger.health.cancel_pause(self.clock.now()));
    }

    /// Waits until a request may start, and returns slots for up to `wanted` requests. Each takes
    /// `weight` units of the tenant's quota in `account`.
    ///
    /// A webhook with no request in flight queues for its tenant's quota. It gets further slots
    /// only while much of the quota is free, so slow endpoints cannot starve the tenant's other
    /// webhooks.
    pub(super) async fn reserve(
        self: &Arc<Self>,
        account: &Account,
        wanted: usize,
        weight: u64,
    ) -> Vec<Slot> {
        let _turn = self.turn.lock().await;
        let mut changes = self.ledger.subscribe();
        loop {
            let now = self.clock.now();
            let allowance = changes.borrow_and_update().health.allowance(now);
            let mut slots = Vec::new();
            if allowance > 0 && self.held() == 0 {
                let permit = account.take(weight).await;
                slots.extend(self.admit(permit, weight));
            }
            while slots.len() < wanted.min(allowance) {
                let mut permit = account.empty_permit();
                if !permit.grow_if_spare(weight, self.held()) {
                    break;
                }
                let Some(slot) = self.admit(permit, weight) else { break };
                slots.push(slot);
            }
            if !slots.is_empty() {
                return slots;
            }
            let next_probe = self.ledger.borrow().health.next_probe(now);
            let deadline = match next_probe {
                Some(tick) => self.clock.instant(tick),
                None => Instant::now() + SHARE_CHECK_INTERVAL,
            };
            let _ = timeout_at(deadline, changes.changed()).await;
        }
    }

    fn held(&self) -> u64 {
        self.ledger.borrow().held
    }

    fn admit(self: &Arc<Self>, permit: Permit, weight: u64) -> Option<Slot> {
        let mut slot = None;
        self.ledger.send_if_modified(|ledger| {
            if ledger.health.allowance(self.clock.now()) > 0 {
                ledger.held += permit.amount();
                let is_probe = matches!(ledger.health.state(), State::BackingOff { .. });
                let round = ledger.health.begin();
                slot = Some(Slot { endpoint: Arc::clone(self), round, permit, weight, is_probe });
            }
            // Do not wake the waiting partitions, because admitting a request frees nothing.
            false
        });
        slot
    }
}

impl Drop for Endpoint {
    fn drop(&mut self) {
        self.activity.end_outage(&self.name);
    }
}

fn unpaused(webhook: &Webhook) -> Webhook {
    Webhook { paused_at: None, ..webhook.clone() }
}

impl Slot {
    /// Returns whether the endpoint's state is still the one that admitted this request.
    pub(super) fn is_current(&self) -> bool {
        self.endpoint.ledger.borrow().health.round() == self.round
    }

    /// Changes how much of the tenant's quota the request takes, without waiting. Returns false if
    /// too little of the quota is free.
    pub(super) fn resize(&mut self, weight: u64) -> bool {
        let before = self.permit.amount();
        if weight <= self.weight {
            self.permit.shrink_to(weight);
        } else if !self.permit.grow_if_spare(weight - before, self.endpoint.held()) {
            return false;
        }
        self.weight = weight;
        let after = self.permit.amount();
        self.endpoint.ledger.send_if_modified(|ledger| {
            ledger.held = ledger.held + after - before;
            after < before
        });
        true
    }

    /// Updates the endpoint's health with the request's result; `reason` describes a failure.
    /// Returns true if that result pauses the endpoint.
    pub(super) fn finish(self, observation: Observation, reason: &str) -> bool {
        let Endpoint { name, activity, clock, ledger, .. } = &*self.endpoint;
        let mut has_paused = false;
        ledger.send_modify(|Ledger { health, .. }| {
            let round = health.round();
            health.observe(clock.now(), self.round, observation);
            if health.round() == round {
                return;
            }
            has_paused = health.state() == State::Paused;
            if matches!(health.state(), State::Healthy { .. }) {
                activity.end_outage(name);
            } else {
                activity.begin_outage(name, reason);
            }
        });
        has_paused
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let amount = self.permit.amount();
        // Release the quota first, so that the partition that is woken below finds it free.
        self.permit.shrink_to(0);
        self.endpoint.ledger.send_modify(|ledger| {
            ledger.held -= amount;
            ledger.health.end(self.round);
        });
    }
}
