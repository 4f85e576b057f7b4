//! Reads and checks the broker's certificate, its key and the CA file.
//!
//! Invariant: [`TlsFiles::check`] is the only way from these files to credentials, so a reload
//! accepts nothing that a start refuses.

use super::auto::CertificateIssuer;
use super::files;
use crate::failure::Failure;
use danube_core::WallMs;
use danube_keys::{BrokerTrust, Certificate, TlsCredentials, TokenKey};
use std::path::PathBuf;
use zeroize::Zeroizing;

/// The paths of the TLS files, and what their contents are checked against.
#[derive(Debug)]
pub struct TlsFiles {
    pub certificate: PathBuf,
    pub key: PathBuf,
    pub authority: Option<PathBuf>,
    pub tokens: TokenKey,
    /// The name for which other brokers verify the certificate; set only in a cluster.
    pub peer_host: Option<String>,
    /// Renews the certificate; set only in mode `auto-tls`.
    pub issuer: Option<CertificateIssuer>,
}

/// The contents of the TLS files at one time.
#[derive(PartialEq, Eq)]
pub struct TlsContents {
    certificate: Vec<u8>,
    key: Zeroizing<Vec<u8>>,
    authority: Option<Vec<u8>>,
}

impl TlsContents {
    /// Checks that a CA was not appended to a file without a final line break. Parsers skip such a
    /// certificate in silence. A start accepts the file, and so does a reload that finds it
    /// unchanged.
    pub fn check_appended_authority(&self, earlier: &TlsContents) -> Result<(), Failure> {
        let pem = String::from_utf8_lossy(self.authority.as_deref().unwrap_or_default());
        if self.authority != earlier.authority && pem.contains("----------BEGIN ") {
            return Err(Failure::usage(
                "the CA file has two certificates on one line; insert a line break before \
                 `-----BEGIN`",
            ));
        }
        Ok(())
    }
}

impl TlsFiles {
    pub fn read(&self) -> Result<TlsContents, Failure> {
        Ok(TlsContents {
            certificate: files::read(&self.certificate)?,
            key: Zeroizing::new(files::read(&self.key)?),
            authority: self.authority.as_deref().map(files::read).transpose()?,
        })
    }

    /// Checks that clients and other brokers will accept `contents` at `now`. The error names the
    /// unusable file.
    pub fn check(&self, contents: &TlsContents, now: WallMs) -> Result<TlsCredentials, Failure> {
        let path = self.certificate.display();
        let certificate = Certificate::read(&contents.certificate, &contents.key);
        let certificate = certificate.map_err(|error| {
            Failure::usage(format!("cannot use {path} with {}: {error}", self.key.display()))
        })?;
        let (Some(ca_path), Some(ca)) = (&self.authority, &contents.authority) else {
            return Ok(TlsCredentials { certificate, trust: None });
        };
        let ca_path = ca_path.display();
        let trust = BrokerTrust::new(ca, self.tokens.clone())
            .map_err(|error| Failure::usage(format!("cannot use {ca_path}: {error}")))?;
        certificate.check(ca, now).map_err(|error| {
            Failure::usage(format!("{path} cannot be verified with {ca_path}: {error}"))
        })?;
        if self.issuer.as_ref().is_some_and(|issuer| !issuer.could_issue(&certificate, ca)) {
            return Err(Failure::usage(format!(
                "{path} and {ca_path} were not generated for this broker, so a start would replace \
                 them; use --auth-mode tls for your own certificate"
            )));
        }
        if let Some(host) = &self.peer_host {
            trust.check_own(&certificate, host, now).map_err(|why| {
                Failure::refused(format!(
                    "other brokers would reject this broker's certificate for `{host}`: {why}; \
                     use another certificate (--tls-cert)"
                ))
            })?;
        }
        Ok(TlsCredentials { certificate, trust: Some(trust) })
    }
}
