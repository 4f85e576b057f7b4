//! Authentication between brokers, by mutual TLS and the cluster's token secret.
//!
//! A corporate CA also certifies machines that are not brokers, so a certificate is not enough. A
//! broker additionally sends a peer credential: its host name signed with the token secret. Its
//! certificate must be valid for that name, so a stolen certificate or credential is useless alone.

use super::{Certificate, CertificateError, chain, verify};
use crate::TokenKey;
use danube_core::ids::WallMs;
use rustls::pki_types::{CertificateDer, ServerName};
use webpki::KeyUsage;

/// Why a caller failed to authenticate as a broker of this cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PeerAuthError {
    #[error("the peer presented no TLS client certificate")]
    NoCertificate,
    /// The signed host name that proves knowledge of the cluster's secret is missing or invalid.
    #[error("the peer does not have this cluster's secret")]
    Secret,
    /// The peer's TLS certificate failed verification.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
}

/// The CA certificates and token key with which the brokers of a cluster authenticate each other.
#[derive(Debug, Clone)]
pub struct BrokerTrust {
    authority_pem: Vec<u8>,
    authority: Vec<CertificateDer<'static>>,
    key: TokenKey,
}

impl BrokerTrust {
    /// Creates the verifier for peer brokers from PEM-encoded CA certificates and the token key.
    ///
    /// # Errors
    /// [`CertificateError::NoCertificate`] if `authority` contains no certificate.
    pub fn new(authority: &[u8], key: TokenKey) -> Result<BrokerTrust, CertificateError> {
        Ok(BrokerTrust { authority_pem: authority.to_vec(), authority: chain(authority)?, key })
    }

    /// Returns the CA certificates as PEM, for a TLS client.
    pub fn authority_pem(&self) -> &[u8] {
        &self.authority_pem
    }

    /// Returns the number of trusted CA certificates.
    pub fn authority_count(&self) -> usize {
        self.authority.len()
    }

    /// Returns the credential that the broker at `host` sends with each peer RPC: its host name and
    /// an HMAC of it.
    pub fn peer_credential(&self, host: &str) -> String {
        format!("{host} {}", self.key.sign(&signed(host)))
    }

    /// Authenticates a caller as a broker. `presented` is its certificate chain, whose private key
    /// it must have proved in the TLS handshake, and `credential` is its signed host name.
    ///
    /// # Errors
    /// Returns the first check that failed.
    pub fn check(
        &self,
        presented: &[CertificateDer<'_>],
        credential: &str,
        now: WallMs,
    ) -> Result<(), PeerAuthError> {
        if presented.is_empty() {
            return Err(PeerAuthError::NoCertificate);
        }
        // Check the HMAC first, because it is the cheapest check.
        let verified = credential
            .split_once(' ')
            .filter(|(host, signature)| self.key.has_signed(&signed(host), signature));
        let (host, _) = verified.ok_or(PeerAuthError::Secret)?;
        let name = ServerName::try_from(host).map_err(|_| CertificateError::Name)?;
        verify(presented, &self.authority, KeyUsage::client_auth(), now)?;
        let leaf = verify(presented, &self.authority, KeyUsage::server_auth(), now)?;
        Ok(leaf.verify_is_valid_for_subject_name(&name).map_err(|_| CertificateError::Name)?)
    }

    /// Checks that other brokers will accept this broker's certificate for `host`.
    ///
    /// # Errors
    /// As [`check`](Self::check).
    pub fn check_own(
        &self,
        own: &Certificate,
        host: &str,
        now: WallMs,
    ) -> Result<(), PeerAuthError> {
        self.check(&own.certified_key.cert, &self.peer_credential(host), now)
    }
}

/// Returns the text signed in a peer credential. It contains spaces and a JWT's signed text never
/// does, so neither signature can be reused as the other.
fn signed(host: &str) -> String {
    format!("danube broker {host}")
}
