//! Identifies the token behind state that outlives its call, such as a lease, so that a revocation
//! can find that state.

use danube_catalog::{Catalog, IssuedToken};
use danube_core::WallMs;
use danube_core::delivery::LeaseToken;
use danube_keys::TokenClaims;
use std::sync::Arc;

/// What a revocation needs to know of a token. As small as a pointer, and cheap to clone.
#[derive(Debug, Clone)]
pub struct TokenRef(pub Arc<IssuedToken>);

impl TokenRef {
    pub fn new(claims: &TokenClaims) -> TokenRef {
        let subject = claims.subject.clone();
        TokenRef(Arc::new(IssuedToken { subject, issued_at: claims.issued_at }))
    }

    /// Returns the form in which the journal stores the token.
    pub fn to_lease_token(&self) -> LeaseToken {
        LeaseToken {
            subject_hash: LeaseToken::hash_subject(&self.0.subject),
            issued_at: self.0.issued_at.unwrap_or(WallMs(0)),
        }
    }
}

/// Returns whether `token` is present and revoked. Expiry does not count, because the client can
/// continue with a renewed token.
pub fn is_revoked(view: &Catalog, token: Option<&TokenRef>) -> bool {
    token.is_some_and(|TokenRef(issue)| view.is_revoked(&issue.subject, issue.issued_at))
}
