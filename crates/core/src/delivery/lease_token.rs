//! Journals which authentication token holds each lease, so that revoking the token finds the lease
//! after a restart or a topic move.
//!
//! Invariant: an authentication token is recorded only for a leased message, and is forgotten when
//! the lease ends.

use super::records::TaskStep;
use super::{DeliveryEngine, EngineEffect};
use crate::ids::{ConsumerId, FNV_OFFSET_BASIS, Offset, WallMs, fnv1a_64};
use crate::name::PrincipalName;

/// What a revocation needs to know of a token, in a fixed size. It contains no secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseToken {
    /// The [hash](Self::hash_subject) of the token's subject.
    pub subject_hash: u64,
    /// 0 for a token without an issue time, which every revocation of its subject covers.
    pub issued_at: WallMs,
}

impl LeaseToken {
    pub fn hash_subject(subject: &PrincipalName) -> u64 {
        fnv1a_64(FNV_OFFSET_BASIS, subject.as_str().as_bytes())
    }
}

impl DeliveryEngine {
    /// Returns whether the message at `offset` has a lease that the journal does not yet attribute
    /// to `token`.
    pub fn must_record_token(&self, offset: Offset, token: LeaseToken) -> bool {
        self.lease(offset).is_some()
            && self.progress.tasks().lease_tokens.get(&offset) != Some(&token)
    }

    /// Attributes the consumer's present and future leases to the authentication token `token`.
    pub(super) fn on_authenticated(
        &mut self,
        consumer: ConsumerId,
        token: LeaseToken,
        out: &mut Vec<EngineEffect>,
    ) {
        let stream = self.streams.number(consumer).and_then(|number| self.streams.get_mut(number));
        let Some(stream) = stream else { return };
        stream.token = Some(token);
        let leases = self.progress.tasks().leases.iter();
        let own = leases.filter(|(_, lease)| lease.consumer == consumer);
        for offset in own.map(|(offset, _)| *offset).collect::<Vec<_>>() {
            self.on_held(offset, token, out);
        }
    }

    pub(super) fn on_held(
        &mut self,
        offset: Offset,
        token: LeaseToken,
        out: &mut Vec<EngineEffect>,
    ) {
        if self.must_record_token(offset, token) {
            self.record(TaskStep::Held(offset, token).into(), out);
        }
    }
}
