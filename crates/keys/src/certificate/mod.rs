//! Certificates: made by a cluster, read from files, shown to who connects.
//!
//! Law: a certificate is shown only together with the key that belongs to it.

mod authority;
mod broker;
mod shown;
#[cfg(test)]
mod tests;

pub use authority::{Authority, Pem};
pub use broker::{BrokerTrust, NoBroker};
pub use shown::TlsServer;

use danube_core::ids::WallMs;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use std::sync::Arc;
use std::time::Duration;
use webpki::{EndEntityCert, KeyUsage};
use zeroize::Zeroizing;

/// Why a certificate cannot be shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    /// There is no certificate.
    #[error("the certificate's file has no certificate in PEM form")]
    NoCertificate,
    /// There is no key.
    #[error("the key's file has no private key in PEM form")]
    NoKey,
    /// Half a file, or a kind that is unknown.
    #[error("the certificate is damaged, or of a kind that cannot be used")]
    Malformed,
    /// They are not a pair.
    #[error("the key does not belong to the certificate")]
    Apart,
    /// Somebody else issued it.
    #[error("the certificate was not issued by the given authority")]
    Authority,
    /// Brokers are both to each other.
    #[error("the certificate is not for both servers and clients (its extended key usage)")]
    Usage,
    /// It is somebody else's.
    #[error("the certificate is for other names")]
    Name,
    /// Its time is over, or has not come.
    #[error("the certificate is not valid now")]
    Time,
}

/// A certificate with its key.
#[derive(Clone)]
pub struct Certificate {
    pem: (Vec<u8>, Zeroizing<Vec<u8>>),
    shown: Arc<CertifiedKey>,
    expires_at: WallMs,
}

impl std::fmt::Debug for Certificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Certificate").field("expires_at", &self.expires_at).finish_non_exhaustive()
    }
}

impl Certificate {
    /// Reads a certificate, those of whoever stands between it and its authority, and its key.
    ///
    /// # Errors
    /// [`CertificateError`] unless all of it can be shown.
    pub fn read(certificate: &[u8], key: &[u8]) -> Result<Certificate, CertificateError> {
        let chain = chain(certificate)?;
        let pem = (certificate.to_vec(), Zeroizing::new(key.to_vec()));
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| CertificateError::NoKey)?;
        let expires_at = expires_at(&chain[0])?;
        let shown =
            CertifiedKey::from_der(chain, key, &cryptography()).map_err(|error| match error {
                rustls::Error::InconsistentKeys(_) => CertificateError::Apart,
                _ => CertificateError::Malformed,
            })?;
        Ok(Certificate { pem, shown: Arc::new(shown), expires_at })
    }

    /// It and its key as PEM, for a connection that shows it.
    pub fn identity(&self) -> (Vec<u8>, Vec<u8>) {
        (self.pem.0.clone(), self.pem.1.to_vec())
    }

    /// When clients begin to refuse it.
    pub fn expires_at(&self) -> WallMs {
        self.expires_at
    }

    /// Whether clients accept it for `name`.
    pub fn is_for(&self, name: &ServerName<'_>) -> bool {
        self.read_again().is_ok_and(|read| read.verify_is_valid_for_subject_name(name).is_ok())
    }

    /// Whether clients that trust `authority` accept it at `now`.
    ///
    /// # Errors
    /// [`CertificateError`] with the reason why they do not.
    pub fn check(&self, authority: &[u8], now: WallMs) -> Result<(), CertificateError> {
        verify(&self.shown.cert, &chain(authority)?, KeyUsage::server_auth(), now).map(drop)
    }

    fn read_again(&self) -> Result<EndEntityCert<'_>, CertificateError> {
        EndEntityCert::try_from(&self.shown.cert[0]).map_err(|_| CertificateError::Malformed)
    }
}

/// The first of `shown`, if it comes from one of `trusted` and is good for `usage` at `now`.
fn verify<'a>(
    shown: &'a [CertificateDer<'a>],
    trusted: &[CertificateDer<'_>],
    usage: KeyUsage,
    now: WallMs,
) -> Result<EndEntityCert<'a>, CertificateError> {
    let anchors: Vec<_> =
        trusted.iter().filter_map(|one| webpki::anchor_from_trusted_cert(one).ok()).collect();
    let (first, between) = shown.split_first().ok_or(CertificateError::Malformed)?;
    let read = EndEntityCert::try_from(first).map_err(|_| CertificateError::Malformed)?;
    let time = UnixTime::since_unix_epoch(Duration::from_millis(now.0));
    let checked = read.verify_for_usage(
        webpki::ALL_VERIFICATION_ALGS,
        &anchors,
        between,
        time,
        usage,
        None,
        None,
    );
    match checked.map(drop) {
        Ok(()) => Ok(read),
        Err(webpki::Error::CertExpired { .. } | webpki::Error::CertNotValidYet { .. }) => {
            Err(CertificateError::Time)
        }
        Err(webpki::Error::RequiredEkuNotFoundContext(_)) => Err(CertificateError::Usage),
        Err(_) => Err(CertificateError::Authority),
    }
}

/// What TLS computes with.
#[expect(deprecated, reason = "the other provider wants a C build, which deny.toml forbids")]
fn cryptography() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// When the first certificate in `pem` ends.
///
/// # Errors
/// [`CertificateError`] if there is none that can be read.
pub fn expiry(pem: &[u8]) -> Result<WallMs, CertificateError> {
    expires_at(&chain(pem)?[0])
}

/// At least one.
fn chain(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match chain {
        Ok(chain) if !chain.is_empty() => Ok(chain),
        _ => Err(CertificateError::NoCertificate),
    }
}

/// The library keeps this to itself, but names it when it refuses a certificate for its age.
fn expires_at(certificate: &CertificateDer<'_>) -> Result<WallMs, CertificateError> {
    let read = EndEntityCert::try_from(certificate).map_err(|_| CertificateError::Malformed)?;
    let never = UnixTime::since_unix_epoch(Duration::from_secs(u64::MAX));
    let usage = KeyUsage::server_auth();
    match read.verify_for_usage(&[], &[], &[], never, usage, None, None) {
        Err(webpki::Error::CertExpired { not_after, .. }) => {
            Ok(WallMs(not_after.as_secs().saturating_mul(1_000)))
        }
        _ => Err(CertificateError::Malformed),
    }
}
