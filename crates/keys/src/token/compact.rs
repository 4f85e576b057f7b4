//! The compact form of a token, for devices whose buffers are too small for a JWT.
//!
//! A compact token has the claims of a JWT in a binary layout, which `docs/formats/tls.md`
//! describes.

use super::{TokenClaims, TokenError};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use danube_catalog::security::{Principal, PrincipalKind};
use danube_core::ids::WallMs;
use danube_core::name::PrincipalName;
use ring::hmac::{self, HMAC_SHA256};
use subtle::ConstantTimeEq as _;

/// The header by which a call of `IssueToken` requests the compact form. The request message is the
/// upstream Danube project's, so it has no field for that.
pub const COMPACT_TOKEN_HEADER: &str = "x-danube-compact-token";
/// The start of every compact token, and of no JWT.
pub const COMPACT_TOKEN_PREFIX: &str = "dt1.";
/// The domain separator that precedes the claims in the signed bytes. The same key signs JWTs,
/// whose signed bytes have no space, and broker credentials, which begin with `danube broker`. No
/// signature is therefore valid for two purposes.
const DOMAIN: &[u8] = b"danube compact token 1\0";
/// Length of the signature in bytes: the first half of the HMAC, as in RFC 4868.
const SIGNATURE_LEN: usize = 16;
/// Length of a time in bytes. It holds Unix seconds for over 30,000 years.
const TIME_LEN: usize = 5;
const USER: u8 = 1;
const SERVICE_ACCOUNT: u8 = 2;

/// Signs and reads compact tokens.
pub(super) struct CompactKey(hmac::Key);

impl CompactKey {
    pub(super) fn new(secret: &[u8]) -> CompactKey {
        CompactKey(hmac::Key::new(HMAC_SHA256, secret))
    }

    /// Returns the token for `claims`, whose subject must be the name of their principal.
    pub(super) fn encode(&self, claims: &TokenClaims) -> String {
        let mut content = vec![match claims.principal.kind {
            PrincipalKind::User => USER,
            PrincipalKind::ServiceAccount => SERVICE_ACCOUNT,
        }];
        put_time(&mut content, claims.issued_at.unwrap_or(WallMs(0)));
        put_time(&mut content, claims.expires_at);
        content.extend_from_slice(claims.principal.name.as_str().as_bytes());
        self.seal(&content)
    }

    /// Signs `content`, and returns both as the text of a token.
    pub(super) fn seal(&self, content: &[u8]) -> String {
        let bytes = [content, &self.sign(content).as_ref()[..SIGNATURE_LEN]].concat();
        format!("{COMPACT_TOKEN_PREFIX}{}", BASE64.encode(bytes))
    }

    /// Checks the signature of a token without its prefix, and returns its claims. The caller
    /// checks their times.
    pub(super) fn decode(&self, text: &str) -> Result<TokenClaims, TokenError> {
        let bytes = BASE64.decode(text).map_err(|_| TokenError::Malformed)?;
        let (content, signature) =
            bytes.split_last_chunk::<SIGNATURE_LEN>().ok_or(TokenError::Malformed)?;
        if !bool::from(self.sign(content).as_ref()[..SIGNATURE_LEN].ct_eq(signature)) {
            return Err(TokenError::Signature);
        }
        parse(content).ok_or(TokenError::Malformed)
    }

    fn sign(&self, content: &[u8]) -> hmac::Tag {
        hmac::sign(&self.0, &[DOMAIN, content].concat())
    }
}

fn parse(content: &[u8]) -> Option<TokenClaims> {
    let (kind, rest) = content.split_first()?;
    let kind = match *kind {
        USER => PrincipalKind::User,
        SERVICE_ACCOUNT => PrincipalKind::ServiceAccount,
        _ => return None,
    };
    let (issued_at, rest) = rest.split_first_chunk::<TIME_LEN>()?;
    let (expires_at, name) = rest.split_first_chunk::<TIME_LEN>()?;
    let name = PrincipalName::parse(std::str::from_utf8(name).ok()?).ok()?;
    Some(TokenClaims {
        subject: name.clone(),
        principal: Principal { kind, name },
        issued_at: Some(time(*issued_at)),
        expires_at: time(*expires_at),
        scope: None,
    })
}

fn put_time(out: &mut Vec<u8>, at: WallMs) {
    let seconds = (at.0 / 1_000).min((1 << (8 * TIME_LEN)) - 1);
    out.extend_from_slice(&seconds.to_be_bytes()[size_of::<u64>() - TIME_LEN..]);
}

fn time(bytes: [u8; TIME_LEN]) -> WallMs {
    WallMs(1_000 * bytes.into_iter().fold(0, |seconds, byte| (seconds << 8) | u64::from(byte)))
}
