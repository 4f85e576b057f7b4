//! Schema fingerprints: SHA-256 over the canonical form of a definition.
//!
//! The canonical form ignores key order, whitespace, documentation and line endings. Each schema
//! language's module lists any further normalization.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::fmt;

/// A schema fingerprint: `sha256:` followed by 64 hexadecimal digits.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Fingerprint(String);

impl Fingerprint {
    /// Computes the fingerprint of a definition's canonical form.
    pub(crate) fn of(canonical: &[u8]) -> Fingerprint {
        let digest = Sha256::digest(canonical);
        let mut text = String::with_capacity(7 + 2 * digest.len());
        text.push_str("sha256:");
        for byte in digest {
            for nibble in [byte >> 4, byte & 15] {
                text.push(char::from_digit(u32::from(nibble), 16).expect("a nibble is below 16"));
            }
        }
        Fingerprint(text)
    }

    /// Returns the fingerprint as it is sent to clients.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Returns the first 128 bits of the SHA-256 of `content`, used to identify schema nodes.
pub(crate) fn hash128(content: &[u8]) -> u128 {
    let digest = Sha256::digest(content);
    digest.iter().take(16).fold(0, |sum, byte| (sum << 8) | u128::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_matches_sha256_test_vector() {
        assert_eq!(
            Fingerprint::of(b"abc").as_str(),
            "sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"
        );
    }
}
