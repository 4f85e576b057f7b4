//! Holds the pulls of a subscription until its engine has messages for them.

use super::{ReliableSubscription, Turn};
use crate::topic::pull::{PULL_NAME, PullCall, PulledBatch, PulledMessage};
use crate::topic::reliable::Completion;
use crate::topic::settlement::JournalWaiter;
use danube_broker_access::token_ref::{TokenRef, is_revoked};
use danube_catalog::Catalog;
use danube_core::delivery::{
    EngineEvent, Extension, LeaseReceipt, PULLED_LEASES_MAX, PullDemand, Settlement,
};
use danube_core::name::ConsumerName;
use danube_core::{ConsumerId, Fault, Offset, RetryPolicy, Tick};
use danube_wire::record::Record;
use std::collections::{HashMap, VecDeque};

/// How long after the last pull the subscription still counts as having a consumer, and reads
/// ahead.
const DETACH_AFTER_MS: u64 = 30_000;
/// The number of recent workers that a subscription tells apart. Further ones count as unnamed.
const RECENT_WORKERS: usize = 256;

/// The unanswered pulls, oldest first. The broker's limit on waiting calls bounds them.
#[derive(Default)]
pub(super) struct Pulls {
    /// Those that wait for a message.
    waiting: VecDeque<PullCall>,
    /// Those that wait for a message and take none.
    watching: VecDeque<PullCall>,
    /// Those that wait only for log reads in progress.
    immediate: VecDeque<PullCall>,
    /// The messages that the current engine step has leased.
    staged: Vec<PulledMessage>,
    pub(super) detach_at: Option<Tick>,
    /// The workers that have pulled recently, by name. All unnamed workers share the key `None`.
    present: HashMap<Option<ConsumerName>, Presence>,
    /// The named worker that last pulled each message. Entries of ended leases are dropped in
    /// batches.
    holders: HashMap<Offset, ConsumerName>,
}

struct Presence {
    /// When the worker stops counting as a consumer of the subscription, unless it pulls again.
    until: Tick,
    /// The token of the worker's last pull.
    token: Option<TokenRef>,
    /// The retry options that a named worker need not repeat in its next pull.
    retry: RetryPolicy,
}

impl Pulls {
    fn note_present(&mut self, now: Tick, call: &mut PullCall) {
        let worker = call.worker.clone();
        if worker.is_some()
            && call.demand.retry == RetryPolicy::default()
            && let Some(presence) = self.present.get(&worker)
        {
            call.demand.retry = presence.retry;
        }
        if !self.present.contains_key(&worker) {
            self.present.retain(|_, presence| presence.until > now);
        }
        let fits = self.present.len() < RECENT_WORKERS || self.present.contains_key(&worker);
        let presence = Presence {
            until: now.after_ms(DETACH_AFTER_MS),
            token: call.token.clone(),
            retry: call.demand.retry,
        };
        self.present.insert(worker.filter(|_| fits), presence);
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.waiting.iter().chain(&self.watching).any(|call| !call.reply.is_closed())
    }

    /// Returns the oldest waiting pull request. It gets the next message, unless a new request
    /// takes that first.
    pub(super) fn oldest_waiting(&self) -> Option<&PullCall> {
        self.waiting.iter().find(|call| !call.reply.is_closed())
    }

    pub(super) fn is_active(&self) -> bool {
        self.detach_at.is_some() || self.watching.iter().any(|call| !call.reply.is_closed())
    }
}

/// Removes and returns the oldest pull whose caller has not left.
fn pop_live(calls: &mut VecDeque<PullCall>) -> Option<PullCall> {
    std::iter::from_fn(|| calls.pop_front()).find(|call| !call.reply.is_closed())
}

impl ReliableSubscription {
    fn pulls(&mut self) -> &mut Pulls {
        self.pulls.get_or_insert_default()
    }

    pub(in crate::topic::reliable) fn add_pull(&mut self, turn: &mut Turn<'_>, mut call: PullCall) {
        if call.leaves {
            self.remove_worker(turn, &call.worker);
            return drop(call.reply.send(Ok(None)));
        }
        if let Err(conflict) = self.engine.admits(turn.now, ConsumerId::PULL) {
            let why =
                format!("cannot pull from `{}` of `{}`: {conflict}", self.name, turn.topic.name);
            return drop(call.reply.send(Err(Fault::precondition(why))));
        }
        if self.pulls.is_none() {
            self.names
                .insert(ConsumerId::PULL, ConsumerName::parse(PULL_NAME).expect("a valid name"));
            self.widen_window(turn, PULLED_LEASES_MAX);
        }
        if call.demand.messages > 0 {
            self.pulls().note_present(turn.now, &mut call);
        }
        let calls = match (call.waits, call.demand.messages) {
            (false, _) => &mut self.pulls().immediate,
            (true, 0) => &mut self.pulls().watching,
            (true, _) => &mut self.pulls().waiting,
        };
        if calls.len() == calls.capacity() {
            calls.retain(|call| !call.reply.is_closed());
            calls.reserve(calls.len());
        }
        calls.push_back(call);
    }

    /// Raises the in-flight limit to `window_min`, unless the limit was set explicitly or the
    /// subscription delivers in order.
    fn widen_window(&mut self, turn: &mut Turn<'_>, window_min: u32) {
        if self.window_max < window_min
            && self.native_window.is_some()
            && !self.engine.config().is_serial()
        {
            self.window_max = window_min;
            self.step(turn, EngineEvent::WindowChanged(window_min));
        }
    }

    /// Ends the worker's waiting pull requests. If it was the last worker, detaches the consumer
    /// that all pull requests share.
    fn remove_worker(&mut self, turn: &mut Turn<'_>, worker: &Option<ConsumerName>) {
        let Some(pulls) = self.pulls.as_deref_mut() else { return };
        for call in std::mem::take(&mut pulls.waiting) {
            if call.worker == *worker {
                drop(call.reply.send(Ok(None)))
            } else {
                pulls.waiting.push_back(call)
            }
        }
        pulls.present.remove(worker);
        self.detach_if_unused(turn);
    }

    /// Like [`remove_worker`](Self::remove_worker), for the workers whose tokens are revoked.
    pub(super) fn remove_revoked_pulls(&mut self, turn: &mut Turn<'_>, view: &Catalog) {
        let Some(pulls) = self.pulls.as_deref_mut() else { return };
        pulls.waiting.retain(|call| !is_revoked(view, call.token.as_ref()));
        pulls.immediate.retain(|call| !is_revoked(view, call.token.as_ref()));
        let workers = pulls.present.len();
        pulls.present.retain(|_, presence| !is_revoked(view, presence.token.as_ref()));
        if pulls.present.len() < workers {
            // Pulls that only watch for messages carry no token, so drop them all. Callers that are
            // still authorized ask again.
            pulls.watching.clear();
            self.detach_if_unused(turn);
        }
    }

    fn detach_if_unused(&mut self, turn: &mut Turn<'_>) {
        let pulls = self.pulls();
        pulls.present.retain(|_, presence| presence.until > turn.now);
        let is_last =
            pulls.present.is_empty() && pulls.waiting.iter().all(|call| call.reply.is_closed());
        if is_last && pulls.detach_at.take().is_some() {
            self.step(turn, EngineEvent::Detached { consumer: ConsumerId::PULL });
        }
    }

    /// Returns the worker that has `consumer`'s lease on a message, if it was pulled under a name.
    pub(in crate::topic::reliable) fn puller(
        &self,
        consumer: ConsumerId,
        offset: Offset,
    ) -> Option<&ConsumerName> {
        self.pulls.as_ref().filter(|_| consumer == ConsumerId::PULL)?.holders.get(&offset)
    }

    fn note_holder(&mut self, worker: Option<&ConsumerName>, messages: &[PulledMessage]) {
        let holders = &mut self.pulls.get_or_insert_default().holders;
        for PulledMessage { receipt, .. } in messages {
            match worker {
                Some(worker) => holders.insert(receipt.offset, worker.clone()),
                None => holders.remove(&receipt.offset),
            };
        }
        let leases = &self.engine.progress().tasks().leases;
        if holders.len() > 2 * leases.len() {
            holders.retain(|offset, _| leases.contains_key(offset));
        }
    }

    /// Answers the pulls that can be answered now. Returns whether that has made the engine read
    /// more messages from the log's cache.
    pub(in crate::topic::reliable) fn serve_pulls(&mut self, turn: &mut Turn<'_>) -> bool {
        // A stopped actor could not release what a caller abandons.
        if self.pulls.is_none() || turn.signals.stopping().is_some() || self.awaits_expiry() {
            return false;
        }
        // Watching an empty queue must not keep its topic loaded.
        if self.engine.progress().backlog(turn.log.end()) > 0 {
            self.serve(turn, |pulls| &mut pulls.watching);
        }
        self.serve(turn, |pulls| &mut pulls.immediate);
        // These come last, because only a step with demand sets the timer of a rate limit.
        self.serve(turn, |pulls| &mut pulls.waiting);
        if self.pulls().detach_at.take_if(|at| *at <= turn.now).is_some() {
            self.step(turn, EngineEvent::Detached { consumer: ConsumerId::PULL });
        }
        self.cached.is_some()
    }

    fn serve(&mut self, turn: &mut Turn<'_>, calls: fn(&mut Pulls) -> &mut VecDeque<PullCall>) {
        while let Some(call) = pop_live(calls(self.pulls())) {
            self.end_offer_of_other_token(turn, &call);
            let steps_before = turn.steps.len();
            let messages = self.pull(turn, call.demand);
            if !messages.is_empty() {
                self.note_holder(call.worker.as_ref(), &messages);
                self.note_puller(turn, &call, &messages);
                let completions = turn.completions.clone();
                let subscription = self.id;
                let release = move |receipts| {
                    completions.send(Completion::PullAbandoned { subscription, receipts })
                };
                let batch = PulledBatch { messages, release: Some(Box::new(release)) };
                let response = JournalWaiter::Pulled(call.reply, Box::new(batch));
                // If serving this pull request left nothing to journal, the publish has already
                // journaled the lease with its message, so respond at once.
                if turn.steps.len() == steps_before {
                    response.complete(Ok(()));
                } else {
                    turn.waiting.push(response);
                }
            } else if call.demand.messages == 0 && self.engine.has_pullable(call.demand) {
                drop(call.reply.send(Ok(Some(PulledBatch::default()))));
            } else if call.waits || self.engine.is_reading() {
                return calls(self.pulls()).push_front(call);
            } else {
                drop(call.reply.send(Ok(None)));
            }
        }
    }

    fn pull(&mut self, turn: &mut Turn<'_>, demand: PullDemand) -> Vec<PulledMessage> {
        self.pulls().detach_at = Some(turn.now.after_ms(DETACH_AFTER_MS));
        // The read-ahead grows with the in-flight window, so widen the window only as far as the
        // leases need.
        let leases = self.engine.progress().tasks().leases.len();
        self.widen_window(turn, (2 * leases).min(demand.leases_max as usize) as u32);
        self.step(turn, EngineEvent::Pulled(demand));
        std::mem::take(&mut self.pulls().staged)
    }

    pub(super) fn stage_pulled(&mut self, turn: &Turn<'_>, offset: Offset, record: Record) {
        let Some(lease) = self.engine.lease(offset) else { return };
        let receipt = LeaseReceipt {
            topic: turn.topic.id,
            subscription: self.id,
            consumer: ConsumerId::PULL,
            offset,
            attempt: lease.attempt,
            epoch: lease.epoch,
        };
        let lease_ms = lease.until.0.saturating_sub(lease.since.0);
        let mut terms = self.engine.attempt_terms(offset, lease.attempt);
        terms.is_awaited = self.engine.is_awaited(offset);
        self.metrics.delivered(1, record.bytes().len());
        self.pulls().staged.push(PulledMessage { receipt, lease_ms, terms, record });
    }

    pub(in crate::topic::reliable) fn release_pulled(
        &mut self,
        turn: &mut Turn<'_>,
        receipts: &[LeaseReceipt],
    ) {
        let release = |receipt: &LeaseReceipt| {
            Settlement::Extend(Extension::Return).event(receipt.offset, Some(receipt.attempt_id()))
        };
        self.step_all(turn, receipts.iter().map(release));
    }
}
