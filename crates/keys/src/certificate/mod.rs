//! Issues, loads, verifies and serves TLS certificates.
//!
//! Invariant: a [`Certificate`] always holds the private key that matches it.

mod authority;
mod broker;
mod server;
#[cfg(test)]
mod tests;

pub use authority::{ClusterCa, PemKeyPair};
pub use broker::{BrokerTrust, PeerAuthError};
pub use server::{TlsCredentials, TlsServer};

use danube_core::ids::WallMs;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use std::sync::Arc;
use std::time::Duration;
use webpki::{EndEntityCert, KeyUsage};
use zeroize::Zeroizing;

/// Why a TLS certificate cannot be loaded or fails verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    #[error("the certificate file has no certificate in PEM form")]
    NoCertificate,
    #[error("the key file has no private key in PEM form")]
    NoKey,
    #[error("the certificate is damaged or of an unsupported type")]
    Malformed,
    #[error("the key does not belong to the certificate")]
    KeyMismatch,
    #[error("the certificate was not issued by the given authority")]
    UntrustedIssuer,
    /// The certificate lacks a required extended key usage. Brokers act as both TLS servers and
    /// clients to each other.
    #[error(
        "the certificate's extended key usage must allow both server and client authentication"
    )]
    Usage,
    #[error("the certificate is not valid for this host name")]
    Name,
    #[error("the certificate has expired or is not valid yet")]
    Time,
}

/// A TLS certificate chain with its matching private key.
#[derive(Clone)]
pub struct Certificate {
    pem: (Vec<u8>, Zeroizing<Vec<u8>>),
    certified_key: Arc<CertifiedKey>,
    expires_at: WallMs,
}

impl std::fmt::Debug for Certificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Certificate").field("expires_at", &self.expires_at).finish_non_exhaustive()
    }
}

impl Certificate {
    /// Parses a PEM certificate chain (leaf first, then intermediates) and its PEM private key.
    ///
    /// # Errors
    /// Fails if either is missing or malformed, or if the key does not match the leaf certificate.
    pub fn read(certificate: &[u8], key: &[u8]) -> Result<Certificate, CertificateError> {
        let chain = chain(certificate)?;
        let pem = (certificate.to_vec(), Zeroizing::new(key.to_vec()));
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| CertificateError::NoKey)?;
        let expires_at = expires_at(&chain[0])?;
        let certified_key = CertifiedKey::from_der(chain, key, &crypto_provider()).map_err(
            |error| match error {
                rustls::Error::InconsistentKeys(_) => CertificateError::KeyMismatch,
                _ => CertificateError::Malformed,
            },
        )?;
        Ok(Certificate { pem, certified_key: Arc::new(certified_key), expires_at })
    }

    /// Returns the certificate chain and private key as PEM, for use as a TLS client identity.
    pub fn identity(&self) -> (Vec<u8>, Vec<u8>) {
        (self.pem.0.clone(), self.pem.1.to_vec())
    }

    /// Returns the certificate's expiry time (`notAfter`).
    pub fn expires_at(&self) -> WallMs {
        self.expires_at
    }

    /// Returns whether the certificate is valid for the host name or IP address `name`.
    pub fn is_for(&self, name: &ServerName<'_>) -> bool {
        self.parse_leaf().is_ok_and(|leaf| leaf.verify_is_valid_for_subject_name(name).is_ok())
    }

    /// Verifies the certificate as a TLS client would at `now`, trusting the PEM CA certificates in
    /// `authority`. Does not check the host name.
    ///
    /// # Errors
    /// Returns the reason why a client would reject the certificate.
    pub fn check(&self, authority: &[u8], now: WallMs) -> Result<(), CertificateError> {
        verify(&self.certified_key.cert, &chain(authority)?, KeyUsage::server_auth(), now).map(drop)
    }

    fn parse_leaf(&self) -> Result<EndEntityCert<'_>, CertificateError> {
        EndEntityCert::try_from(&self.certified_key.cert[0])
            .map_err(|_| CertificateError::Malformed)
    }
}

/// Verifies that the chain `presented` leads to a `trusted` CA and is valid for `usage` at `now`.
/// Returns its leaf certificate.
fn verify<'a>(
    presented: &'a [CertificateDer<'a>],
    trusted: &[CertificateDer<'_>],
    usage: KeyUsage,
    now: WallMs,
) -> Result<EndEntityCert<'a>, CertificateError> {
    let anchors: Vec<_> = trusted
        .iter()
        .filter_map(|certificate| webpki::anchor_from_trusted_cert(certificate).ok())
        .collect();
    let (first, intermediates) = presented.split_first().ok_or(CertificateError::Malformed)?;
    let leaf = EndEntityCert::try_from(first).map_err(|_| CertificateError::Malformed)?;
    let time = UnixTime::since_unix_epoch(Duration::from_millis(now.0));
    let checked = leaf.verify_for_usage(
        webpki::ALL_VERIFICATION_ALGS,
        &anchors,
        intermediates,
        time,
        usage,
        None,
        None,
    );
    match checked.map(drop) {
        Ok(()) => Ok(leaf),
        Err(webpki::Error::CertExpired { .. } | webpki::Error::CertNotValidYet { .. }) => {
            Err(CertificateError::Time)
        }
        Err(webpki::Error::RequiredEkuNotFoundContext(_)) => Err(CertificateError::Usage),
        Err(_) => Err(CertificateError::UntrustedIssuer),
    }
}

/// Returns the rustls crypto provider, which is `ring`.
#[expect(deprecated, reason = "aws-lc-rs needs a C build, which deny.toml forbids")]
fn crypto_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Returns the expiry time of the first certificate in `pem`.
///
/// # Errors
/// Fails if `pem` contains no valid certificate.
pub fn expiry(pem: &[u8]) -> Result<WallMs, CertificateError> {
    expires_at(&chain(pem)?[0])
}

/// Parses the certificates in `pem`. The result is never empty.
fn chain(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match chain {
        Ok(chain) if !chain.is_empty() => Ok(chain),
        _ => Err(CertificateError::NoCertificate),
    }
}

/// Returns a certificate's `notAfter` time. webpki has no accessor for it, so this verifies at a
/// far-future time and reads it from the expiry error.
fn expires_at(certificate: &CertificateDer<'_>) -> Result<WallMs, CertificateError> {
    let leaf = EndEntityCert::try_from(certificate).map_err(|_| CertificateError::Malformed)?;
    let far_future = UnixTime::since_unix_epoch(Duration::from_secs(u64::MAX));
    let usage = KeyUsage::server_auth();
    match leaf.verify_for_usage(&[], &[], &[], far_future, usage, None, None) {
        Err(webpki::Error::CertExpired { not_after, .. }) => {
            Ok(WallMs(not_after.as_secs().saturating_mul(1_000)))
        }
        _ => Err(CertificateError::Malformed),
    }
}
