//! Task tokens, which pass on a principal's rights over one task, typically to a browser.
//!
//! Invariant: [`TokenKey::verify`] accepts no task token, because of its audience.

use super::{Audience, TokenClaims, TokenError, TokenKey};
use super::{ISSUERS, IssuedToken, JwtPayload, NumericDate};
use danube_core::task::TaskId;
use danube_core::{Offset, TopicId, WallMs};
use jsonwebtoken::{Algorithm, Header};
use ring::rand::{SystemRandom, generate};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

const TASK_AUDIENCE: &str = "danube-task";

/// What a task token is limited to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskScope {
    pub task: TaskId,
    /// The first task in the chain of continuations that includes `task`. It is used to find the
    /// later tasks once `task` has expired.
    pub first: Offset,
    /// Distinguishes the task's topic from a later topic of the same name.
    pub topic_id: TopicId,
    pub may_cancel: bool,
    /// Distinguishes this token from other tokens for the same task.
    pub token_id: u64,
}

impl TaskScope {
    /// Returns the scope of a new token.
    pub fn new(task: TaskId, topic_id: TopicId, may_cancel: bool) -> TaskScope {
        let random = generate(&SystemRandom::new()).expect("the system has random numbers");
        let token_id = u64::from_be_bytes(random.expose());
        TaskScope { first: task.offset, task, topic_id, may_cancel, token_id }
    }
}

#[derive(Serialize, Deserialize)]
struct TaskPayload {
    #[serde(flatten)]
    issuer: JwtPayload,
    jti: String,
    task: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    first: Option<u64>,
    topic_id: u32,
    may_cancel: bool,
}

/// Converts `at` to a JWT date in seconds that parses back to the same millisecond.
fn exact_date(at: WallMs) -> NumericDate {
    if at.0.is_multiple_of(1_000) {
        NumericDate::Whole(at.0 / 1_000)
    } else {
        NumericDate::Fractional((at.0 as f64 + 0.5) / 1_000.0)
    }
}

impl TokenKey {
    /// Issues a task token for the holder of the token `issuer`. It has that token's subject and
    /// time of issue, so both are revoked together, and it expires no later.
    pub fn issue_for_task(
        &self,
        issuer: &TokenClaims,
        scope: TaskScope,
        expires_at: WallMs,
    ) -> IssuedToken {
        let expires_at = expires_at.min(issuer.expires_at);
        let payload = TaskPayload {
            issuer: JwtPayload {
                sub: issuer.subject.to_string(),
                principal_name: issuer.principal.name.to_string(),
                principal_type: issuer.principal.kind.as_str().to_owned(),
                iss: ISSUERS[0].to_owned(),
                aud: Some(Audience::One(TASK_AUDIENCE.to_owned())),
                exp: exact_date(expires_at),
                nbf: None,
                iat: issuer.issued_at.map(exact_date),
            },
            jti: scope.token_id.to_string(),
            task: scope.task.to_string(),
            first: (scope.first != scope.task.offset).then_some(scope.first.0),
            topic_id: scope.topic_id.0,
            may_cancel: scope.may_cancel,
        };
        let token = jsonwebtoken::encode(&Header::new(Algorithm::HS256), &payload, &self.encoding);
        IssuedToken {
            token: token.expect("the claims serialize to JSON and the key is an HS256 key"),
            claims: TokenClaims { expires_at, scope: Some(Arc::new(scope)), ..issuer.clone() },
        }
    }

    /// Like [`verify`](Self::verify), but also accepts a task token. The caller must enforce the
    /// [`scope`](TokenClaims::scope) of the result.
    ///
    /// # Errors
    /// As [`verify`](Self::verify).
    pub fn verify_scoped(&self, token: &str, now: WallMs) -> Result<TokenClaims, TokenError> {
        match self.verify(token, now) {
            Err(TokenError::Audience) => self.verify_task_token(token, now),
            verified => verified,
        }
    }

    fn verify_task_token(&self, token: &str, now: WallMs) -> Result<TokenClaims, TokenError> {
        let decoded = jsonwebtoken::decode::<TaskPayload>(token, &self.decoding, &self.validation);
        let TaskPayload { issuer, jti, task, first, topic_id, may_cancel } =
            decoded.map_err(|_| TokenError::Audience)?.claims;
        if !matches!(&issuer.aud, Some(Audience::One(name)) if name == TASK_AUDIENCE) {
            return Err(TokenError::Audience);
        }
        let task: TaskId = task.parse().map_err(|_| TokenError::Malformed)?;
        let scope = TaskScope {
            first: first.map_or(task.offset, Offset),
            task,
            topic_id: TopicId(topic_id),
            may_cancel,
            token_id: jti.parse().map_err(|_| TokenError::Malformed)?,
        };
        Ok(TokenClaims { scope: Some(Arc::new(scope)), ..issuer.into_claims(now)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_catalog::security::Principal;
    use zeroize::Zeroizing;

    const NOW: WallMs = WallMs(1_700_000_000_000);

    fn key(byte: u8) -> TokenKey {
        TokenKey::new(&Zeroizing::new(vec![byte; 32])).expect("long enough")
    }

    fn issue(issued_at: Option<WallMs>, ttl_ms: u64) -> IssuedToken {
        let principal = Principal::parse("user:ann").expect("well formed");
        let issuer = TokenClaims { issued_at, ..TokenClaims::new(principal, NOW, 60_000) };
        let task = "/default/jobs@17".parse().expect("well formed");
        let scope = TaskScope::new(task, TopicId(3), true);
        key(7).issue_for_task(&issuer, scope, WallMs(NOW.0 + ttl_ms))
    }

    #[test]
    fn a_task_token_is_accepted_only_with_its_scope() {
        let issued = issue(Some(NOW), 1_000);
        assert_eq!(key(7).verify_scoped(&issued.token, NOW), Ok(issued.claims));
        assert_eq!(key(7).verify(&issued.token, NOW), Err(TokenError::Audience));
        assert_eq!(key(8).verify_scoped(&issued.token, NOW), Err(TokenError::Signature));
        let later = WallMs(NOW.0 + 1_000);
        assert_eq!(key(7).verify_scoped(&issued.token, later), Err(TokenError::Expired));
        assert_ne!(issue(Some(NOW), 1_000).token, issued.token);
    }

    #[test]
    fn a_task_token_ends_with_the_token_of_its_issuer() {
        assert_eq!(issue(None, 3_600_000).claims.expires_at, WallMs(NOW.0 + 60_000));
        for ms in 1..100 {
            let issued_at = (ms > 1).then_some(WallMs(NOW.0 - ms));
            let claims = key(7).verify_scoped(&issue(issued_at, ms).token, NOW).expect("valid");
            assert_eq!((claims.issued_at, claims.expires_at), (issued_at, WallMs(NOW.0 + ms)));
        }
    }
}
