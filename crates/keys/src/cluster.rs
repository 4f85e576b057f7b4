//! The secret shared by a cluster's brokers, and the keys derived from it.
//!
//! The CA key and the token secret are derived with HKDF-SHA256 (RFC 5869), so every broker
//! computes the same keys without exchanging any.
//!
//! Invariant: the same secret yields the same keys in every version. A test pins them.

use crate::certificate::ClusterCa;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use p256::SecretKey;
use p256::pkcs8::EncodePrivateKey;
use ring::hkdf::{HKDF_SHA256, Prk, Salt};
use ring::rand::{SecureRandom, SystemRandom};
use std::fmt;
use zeroize::Zeroizing;

/// Minimum length of a cluster secret in characters. 32 base64 characters hold 192 bits.
pub const CLUSTER_SECRET_LEN_MIN: usize = 32;
/// Length in bytes of each derived key and of a generated secret.
const DERIVED_LEN: usize = 32;

/// The cluster secret is too short.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("has {len} characters and needs at least {CLUSTER_SECRET_LEN_MIN}")]
pub struct ClusterSecretError {
    /// Length of the rejected secret in characters.
    pub len: usize,
}

/// The secret shared by all brokers of a cluster, from which the CA key and token secret are
/// derived.
#[derive(Clone)]
pub struct ClusterSecret(Zeroizing<String>);

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterSecret(***)")
    }
}

impl ClusterSecret {
    /// Parses a cluster secret, ignoring surrounding whitespace.
    ///
    /// # Errors
    /// Fails if it is shorter than [`CLUSTER_SECRET_LEN_MIN`].
    pub fn new(text: &str) -> Result<ClusterSecret, ClusterSecretError> {
        let text = text.trim();
        match text.chars().count() {
            CLUSTER_SECRET_LEN_MIN.. => Ok(ClusterSecret(Zeroizing::new(text.to_owned()))),
            len => Err(ClusterSecretError { len }),
        }
    }

    /// Generates a random cluster secret.
    pub fn generate() -> ClusterSecret {
        let mut bytes = Zeroizing::new([0; DERIVED_LEN]);
        SystemRandom::new().fill(&mut *bytes).expect("the system has random numbers");
        ClusterSecret(Zeroizing::new(BASE64.encode(bytes.as_slice())))
    }

    /// Returns the secret in plain text, for writing it to its file.
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Derives the certificate authority that signs the certificates of all brokers.
    pub fn authority(&self) -> ClusterCa {
        // About 1 in 2^32 values is not a valid P-256 scalar, so retry with a counter.
        let key = (0u8..).find_map(|attempt| {
            let bytes = self.derive(&[b"certificate authority", &[attempt]]);
            SecretKey::from_slice(&*bytes).ok()
        });
        let key = key.expect("one of 256 attempts yields a valid key").to_pkcs8_der();
        ClusterCa::new(key.expect("a P-256 key encodes as PKCS #8").as_bytes())
    }

    /// Derives the secret that signs the cluster's tokens, as base64 text that external tools can
    /// use.
    pub fn token_secret(&self) -> Zeroizing<String> {
        Zeroizing::new(BASE64.encode(self.derive(&[b"tokens"]).as_slice()))
    }

    fn derive(&self, info: &[&[u8]]) -> Zeroizing<[u8; DERIVED_LEN]> {
        let root: Prk = Salt::new(HKDF_SHA256, b"danube cluster").extract(self.0.as_bytes());
        let mut derived = Zeroizing::new([0; DERIVED_LEN]);
        let filled = root.expand(info, HKDF_SHA256).and_then(|key| key.fill(&mut *derived));
        filled.expect("the output has the length of the digest");
        derived
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "0123456789abcdef0123456789abcdef";

    #[test]
    fn derived_keys_are_pinned() {
        let secret = ClusterSecret::new(SECRET).expect("long enough");
        assert_eq!(*secret.token_secret(), "uShl7Qsdp-NpZscs9Wzl4ZG2eYEsfBd2qSEVJRjDSlM");
        assert_eq!(
            BASE64.encode(secret.authority().public_key()),
            "BJ8LHliEOnznCf85kaQdmSguw-hjAFUHtoNXIPu3S0\
             bxOlEhuB4uEftOlYn0J3R3gxA87-MjtPsapt_f0wfhEz8"
        );
        let padded = ClusterSecret::new(&format!(" {SECRET}\n")).expect("long enough");
        assert_eq!(padded.token_secret(), secret.token_secret());
    }

    #[test]
    fn short_secret_is_rejected_and_debug_hides_the_secret() {
        assert_eq!(ClusterSecret::new(&SECRET[1..]).unwrap_err(), ClusterSecretError { len: 31 });
        let generated = ClusterSecret::generate();
        assert!(ClusterSecret::new(generated.expose()).is_ok());
        assert_ne!(generated.expose(), ClusterSecret::generate().expose());
        assert!(!format!("{generated:?}").contains(generated.expose()));
    }
}
