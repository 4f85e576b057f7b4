//! Tokens: who calls, until when, signed with the secret that all brokers of a cluster share.
//!
//! They are JSON Web Tokens with HMAC-SHA256 and the claims of the existing product, so its clients and
//! tools work with ours and ours with its. Only these claims count: whatever else a token says, in its
//! header or beside them, changes nothing.
//!
//! Law: a token is good only if every check of it passed at `now`; there is no way past one.

mod hmac;
#[cfg(test)]
mod tests;

use danube_catalog::security::{Principal, PrincipalKind};
use danube_core::ids::WallMs;
use danube_core::name::PrincipalName;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};
use serde::{Deserialize, Serialize};
use std::fmt;
use zeroize::Zeroizing;

/// Shortest secret, in bytes: what HMAC-SHA256 puts out. A shorter one is easier to guess than a token.
pub const SECRET_LEN_MIN: usize = 32;
/// Longest token that is looked at, in bytes.
pub const TOKEN_LEN_MAX: usize = 8 << 10;
/// Whom a cluster's own tokens name as their issuer, and whom those made without a broker.
const ISSUERS: [&str; 2] = ["danube-cluster", "danube-auth"];
/// A token that has an `aud` claim must name one of these in it (RFC 7519, section 4.1.3).
const AUDIENCES: [&str; 3] = ["danube", ISSUERS[0], ISSUERS[1]];
/// How far the clocks of two machines may be apart.
const SKEW_MS: u64 = 5_000;

/// Why a secret is not taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the token secret has {len} bytes and needs {SECRET_LEN_MIN}; make one with \
     `head -c 32 /dev/urandom | base64`"
)]
pub struct TokenKeyError {
    /// Its length.
    pub len: usize,
}

/// Why a token is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// It is no token, or one with claims that cannot be.
    #[error("it is malformed")]
    Malformed,
    /// Somebody else signed it, or nobody.
    #[error("it was not signed with this cluster's secret")]
    Signature,
    /// It is none of this product's.
    #[error("its issuer is not this cluster")]
    Issuer,
    /// It was issued for another service.
    #[error("it is meant for another service; leave out its `aud` claim, or add `danube` to it")]
    Audience,
    /// Its time is over.
    #[error("it has expired")]
    Expired,
    /// Its time has not come.
    #[error("it is not valid yet; compare the clocks of the two machines")]
    NotYet,
}

/// What a token says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenOf {
    /// Whom it was issued to; a revocation names it.
    pub subject: PrincipalName,
    /// Who calls with it.
    pub principal: Principal,
    /// When it was issued, if it says so.
    pub issued_at: Option<WallMs>,
    /// From when on it is refused.
    pub expires_at: WallMs,
}

/// A token that was made.
#[derive(Clone, PartialEq, Eq)]
pub struct Issued {
    /// What a client sends.
    pub token: String,
    /// What it says.
    pub of: TokenOf,
}

impl fmt::Debug for Issued {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Issued").field("token", &"***").field("of", &self.of).finish()
    }
}

/// The claims as they are signed. Seconds, where they are times.
#[derive(Serialize, Deserialize)]
struct Claims {
    sub: String,
    principal_name: String,
    principal_type: String,
    iss: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    aud: Option<Audience>,
    exp: NumericDate,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    nbf: Option<NumericDate>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    iat: Option<NumericDate>,
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Audience {
    One(String),
    Many(Vec<String>),
}

impl Audience {
    fn includes_danube(&self) -> bool {
        let names = match self {
            Audience::One(name) => std::slice::from_ref(name),
            Audience::Many(names) => names,
        };
        names.iter().any(|name| AUDIENCES.contains(&name.as_str()))
    }
}

/// Seconds since 1970. Tokens issued here have whole ones, which every client can read.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(untagged)]
enum NumericDate {
    Whole(u64),
    Fractional(f64),
}

impl NumericDate {
    fn to_ms(self) -> Result<WallMs, TokenError> {
        match self {
            NumericDate::Whole(seconds) => Ok(WallMs(seconds.saturating_mul(1_000))),
            NumericDate::Fractional(seconds) if (0.0..u64::MAX as f64).contains(&seconds) => {
                Ok(WallMs((seconds * 1_000.0) as u64))
            }
            NumericDate::Fractional(_) => Err(TokenError::Malformed),
        }
    }
}

/// The secret that makes and reads tokens.
#[derive(Clone)]
pub struct TokenKey {
    encoding: EncodingKey,
    decoding: DecodingKey,
    validation: Validation,
}

impl fmt::Debug for TokenKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenKey(***)")
    }
}

impl TokenKey {
    /// A key of `secret`.
    ///
    /// # Errors
    /// [`TokenKeyError`] for one that could be guessed.
    pub fn new(secret: &Zeroizing<Vec<u8>>) -> Result<TokenKey, TokenKeyError> {
        if secret.len() < SECRET_LEN_MIN {
            return Err(TokenKeyError { len: secret.len() });
        }
        hmac::install();
        let mut validation = Validation::new(Algorithm::HS256);
        // `verify` checks times and audience: the library would read the clock.
        validation.validate_exp = false;
        validation.validate_aud = false;
        validation.required_spec_claims.clear();
        Ok(TokenKey {
            encoding: EncodingKey::from_secret(secret),
            decoding: DecodingKey::from_secret(secret),
            validation,
        })
    }

    /// The signature of what is no token.
    pub(crate) fn sign(&self, text: &str) -> String {
        jsonwebtoken::crypto::sign(text.as_bytes(), &self.encoding, Algorithm::HS256)
            .expect("the key is one for HS256")
    }

    /// Whether [`sign`](Self::sign) has made `signature`; compared in constant time.
    pub(crate) fn has_signed(&self, text: &str, signature: &str) -> bool {
        jsonwebtoken::crypto::verify(signature, text.as_bytes(), &self.decoding, Algorithm::HS256)
            .unwrap_or(false)
    }

    /// A token for `principal` that is good from now on for `ttl_ms`. `is_cluster` says whether a broker
    /// makes it, or somebody who only has the secret.
    pub fn issue(
        &self,
        principal: Principal,
        now: WallMs,
        ttl_ms: u64,
        is_cluster: bool,
    ) -> Issued {
        let issued_s = now.0 / 1_000;
        let expires_s = now.0.saturating_add(ttl_ms).div_ceil(1_000);
        let claims = Claims {
            sub: principal.name.to_string(),
            principal_name: principal.name.to_string(),
            principal_type: principal.kind.as_str().to_owned(),
            iss: ISSUERS[usize::from(!is_cluster)].to_owned(),
            aud: None,
            exp: NumericDate::Whole(expires_s),
            nbf: None,
            iat: Some(NumericDate::Whole(issued_s)),
        };
        let token = jsonwebtoken::encode(&Header::new(Algorithm::HS256), &claims, &self.encoding);
        let of = TokenOf {
            subject: principal.name.clone(),
            principal,
            issued_at: Some(WallMs(issued_s * 1_000)),
            expires_at: WallMs(expires_s.saturating_mul(1_000)),
        };
        Issued { token: token.expect("text and numbers are JSON, and the key is a secret"), of }
    }

    /// What signs, for those who try to get in with claims of their own.
    pub(crate) fn encoding(&self) -> &EncodingKey {
        &self.encoding
    }

    /// Who calls with `token`.
    ///
    /// # Errors
    /// [`TokenError`], which says what is wrong and nothing of what it says.
    pub fn verify(&self, token: &str, now: WallMs) -> Result<TokenOf, TokenError> {
        if token.len() > TOKEN_LEN_MAX {
            return Err(TokenError::Malformed);
        }
        let read = jsonwebtoken::decode::<Claims>(token, &self.decoding, &self.validation);
        let claims = read.map_err(|error| match error.kind() {
            ErrorKind::InvalidSignature | ErrorKind::InvalidAlgorithm => TokenError::Signature,
            _ => TokenError::Malformed,
        })?;
        let Claims { sub, principal_name, principal_type, iss, aud, exp, nbf, iat } = claims.claims;
        if !ISSUERS.contains(&iss.as_str()) {
            return Err(TokenError::Issuer);
        }
        if aud.is_some_and(|audience| !audience.includes_danube()) {
            return Err(TokenError::Audience);
        }
        let expires_at = exp.to_ms()?;
        let not_before = nbf.map(NumericDate::to_ms).transpose()?;
        let issued_at = iat.map(NumericDate::to_ms).transpose()?;
        if now >= expires_at {
            return Err(TokenError::Expired);
        }
        if not_before.max(issued_at).is_some_and(|begins| begins.0 > now.0.saturating_add(SKEW_MS))
        {
            return Err(TokenError::NotYet);
        }
        let name = |text: &str| PrincipalName::parse(text).map_err(|_| TokenError::Malformed);
        // A broker shows a certificate; nobody becomes one by what a token says.
        let kind = PrincipalKind::parse(&principal_type).map_err(|_| TokenError::Malformed)?;
        Ok(TokenOf {
            subject: name(&sub)?,
            principal: Principal { kind, name: name(&principal_name)? },
            issued_at,
            expires_at,
        })
    }
}
