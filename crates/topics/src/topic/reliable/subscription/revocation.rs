//! Releases the leases, pull requests and memory that clients with revoked access tokens hold in a
//! subscription.
//!
//! The messages of a revoked token are released without counting an attempt, because no task has
//! failed.

use super::workers::is_pulled;
use super::{ReliableSubscription, Turn};
use danube_broker_access::shares::Account;
use danube_broker_access::token_ref::TokenRef;
use danube_catalog::Catalog;
use danube_core::delivery::{EngineEvent, Extension, LeaseToken, Settlement};
use danube_core::{ConsumerId, Offset, WallMs};
use std::collections::{HashMap, HashSet};

impl ReliableSubscription {
    /// Releases the pull requests with revoked access tokens, and the messages of `consumers`,
    /// whose tokens are revoked too. Their memory that other clients still use is charged to
    /// `namespace`.
    pub(in crate::topic::reliable) fn release_revoked(
        &mut self,
        turn: &mut Turn<'_>,
        view: &Catalog,
        consumers: &HashSet<ConsumerId>,
        namespace: &Account,
    ) {
        self.remove_revoked_pulls(turn, view);
        // If a revoked consumer's stream is still open, release its messages only when it closes.
        // Otherwise they would be redelivered on that stream.
        for (_, queue) in self.streams.iter().filter(|(id, _)| consumers.contains(*id)) {
            queue.mark_clean();
        }
        let is_unopened = |id: &ConsumerId| {
            self.engine.members().is_attached(*id) && !self.streams.contains_key(id)
        };
        let unopened = consumers.iter().copied().filter(is_unopened);
        for consumer in unopened.collect::<Vec<_>>() {
            self.step(turn, EngineEvent::Abandoned { consumer });
        }
        let mut offsets = self.take_revoked_leases(view);
        offsets.extend(self.find_revoked_in_journal(view));
        let has_left = |id: &ConsumerId| consumers.contains(id) && !self.streams.contains_key(id);
        let tasks = self.engine.progress().tasks();
        // Skip leases that were journaled with an access token: it may be newer than the revoked
        // one that the catalog has for the consumer.
        let kept = tasks.leases.iter().filter(|(offset, lease)| {
            has_left(&lease.consumer) && !tasks.lease_tokens.contains_key(*offset)
        });
        offsets.extend(kept.map(|(offset, _)| *offset));
        self.release_leases(turn, offsets);
        self.replace_revoked_payer(turn, view, namespace);
    }

    /// See [`Dispatch::forget_consumer`](crate::topic::dispatch::Dispatch::forget_consumer).
    pub(in crate::topic::reliable) fn forget_consumer(
        &mut self,
        turn: &mut Turn<'_>,
        consumer: ConsumerId,
    ) -> bool {
        if self.streams.contains_key(&consumer) {
            return false;
        }
        self.step(turn, EngineEvent::Detached { consumer });
        self.names.remove(&consumer);
        self.end_wait_for_return();
        true
    }

    /// Releases the leases held under revoked access tokens, unless their consumer's stream is
    /// still open. It releases nothing else.
    pub(in crate::topic::reliable) fn release_revoked_leases(&mut self, turn: &mut Turn<'_>) {
        let view = turn.catalog.view();
        let mut offsets = self.take_revoked_leases(&view);
        offsets.extend(self.find_revoked_in_journal(&view));
        self.release_leases(turn, offsets);
    }

    /// Journals `token` as the access token of the pulled leases at `offsets`, where the engine
    /// requires such a record.
    pub(super) fn record_token(
        &mut self,
        turn: &mut Turn<'_>,
        token: &TokenRef,
        offsets: impl Iterator<Item = Offset>,
    ) {
        let token = token.to_lease_token();
        let engine = &self.engine;
        let events: Vec<_> = offsets
            .filter(|offset| engine.must_record_token(*offset, token) && is_pulled(engine, *offset))
            .map(|offset| EngineEvent::Held { offset, token })
            .collect();
        if !events.is_empty() {
            self.step_all(turn, events);
        }
    }

    /// Sets the access token that is journaled from now on with the leases of the consumer's open
    /// stream.
    pub(in crate::topic::reliable) fn record_stream_token(
        &mut self,
        turn: &mut Turn<'_>,
        consumer: ConsumerId,
        token: &TokenRef,
    ) {
        self.step(turn, EngineEvent::Authenticated { consumer, token: token.to_lease_token() });
    }

    /// Returns the leases whose journaled tokens `view` has revoked. An open stream releases its
    /// own when it ends.
    fn find_revoked_in_journal(&self, view: &Catalog) -> Vec<Offset> {
        let tokens = &self.engine.progress().tasks().lease_tokens;
        if tokens.is_empty() {
            return Vec::new();
        }
        let revoked: HashMap<u64, WallMs> =
            view.revoked().map(|(subject, at)| (LeaseToken::hash_subject(subject), at)).collect();
        let is_revoked = |token: &LeaseToken| {
            revoked.get(&token.subject_hash).is_some_and(|at| token.issued_at <= *at)
        };
        let has_stream = |offset: Offset| {
            self.engine.lease(offset).is_some_and(|held| self.streams.contains_key(&held.consumer))
        };
        let lost =
            tokens.iter().filter(|(offset, token)| is_revoked(token) && !has_stream(**offset));
        lost.map(|(offset, _)| *offset).collect()
    }

    fn release_leases(&mut self, turn: &mut Turn<'_>, mut offsets: Vec<Offset>) {
        if offsets.is_empty() {
            return;
        }
        offsets.sort_unstable();
        offsets.dedup();
        let release = |offset| Settlement::Extend(Extension::By(0)).event(offset, None);
        // Release the newest lease first, because fair scheduling puts each released task at the
        // front of its fairness key's queue.
        self.step_all(turn, offsets.into_iter().rev().map(release));
    }
}
