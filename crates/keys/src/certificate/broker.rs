//! How brokers know each other: by mutual TLS, and by the cluster's secret.
//!
//! A company's authority certifies many machines that are no brokers, so a certificate is not enough. A broker also introduces
//! itself with its host name, signed with the secret of tokens; its certificate must be for that name.
//!
//! Law: neither a certificate nor an introduction is worth anything without the other.

use super::{Certificate, CertificateError, chain, verify};
use crate::TokenKey;
use danube_core::ids::WallMs;
use rustls::pki_types::{CertificateDer, ServerName};
use webpki::KeyUsage;

/// Why a caller is not taken for a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NoBroker {
    /// It did not take part in mutual TLS.
    #[error("it has shown no certificate")]
    NoCertificate,
    /// Its introduction is missing, or forged.
    #[error("it does not have this cluster's secret")]
    Secret,
    /// What it has shown will not do.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
}

/// What brokers of one cluster have in common.
#[derive(Debug, Clone)]
pub struct BrokerTrust {
    authority: Vec<CertificateDer<'static>>,
    key: TokenKey,
}

impl BrokerTrust {
    /// Of the authority's certificates as PEM, and the key of tokens.
    ///
    /// # Errors
    /// [`CertificateError::NoCertificate`].
    pub fn new(authority: &[u8], key: TokenKey) -> Result<BrokerTrust, CertificateError> {
        Ok(BrokerTrust { authority: chain(authority)?, key })
    }

    /// What the broker at `host` says with each call.
    pub fn introduction(&self, host: &str) -> String {
        format!("{host} {}", self.key.sign(&signed(host)))
    }

    /// Whether a broker calls: one that has proved in TLS to have the key of `shown`, and says `introduction`.
    ///
    /// # Errors
    /// The first thing that is wrong.
    pub fn check(
        &self,
        shown: &[CertificateDer<'_>],
        introduction: &str,
        now: WallMs,
    ) -> Result<(), NoBroker> {
        if shown.is_empty() {
            return Err(NoBroker::NoCertificate);
        }
        // First, as it costs least.
        let said = introduction
            .split_once(' ')
            .filter(|(host, signature)| self.key.has_signed(&signed(host), signature));
        let (host, _) = said.ok_or(NoBroker::Secret)?;
        let name = ServerName::try_from(host).map_err(|_| CertificateError::Name)?;
        verify(shown, &self.authority, KeyUsage::client_auth(), now)?;
        let read = verify(shown, &self.authority, KeyUsage::server_auth(), now)?;
        Ok(read.verify_is_valid_for_subject_name(&name).map_err(|_| CertificateError::Name)?)
    }

    /// Whether the others will take the broker at `host` for one.
    ///
    /// # Errors
    /// As [`check`](Self::check).
    pub fn check_own(&self, own: &Certificate, host: &str, now: WallMs) -> Result<(), NoBroker> {
        self.check(&own.shown.cert, &self.introduction(host), now)
    }
}

/// What is signed of a token has no spaces, so neither passes for the other.
fn signed(host: &str) -> String {
    format!("danube broker {host}")
}
