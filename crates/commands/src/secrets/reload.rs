//! Reloads the TLS certificate, its key and the CA file every few seconds and on SIGHUP. If they
//! fail a check, all three stay as they were.

use super::auto::RENEW_BEFORE_MS;
use super::now;
use super::tls_files::{TlsContents, TlsFiles};
use crate::failure::Failure;
use danube_core::WallMs;
use danube_core::text::shell_word;
use danube_keys::{BrokerTrust, TlsServer};
use std::time::Duration;
use tokio::signal::unix::Signal;

/// Interval between checks of the TLS files.
const RELOAD_INTERVAL: Duration = Duration::from_secs(3);

/// Watches the TLS files and updates the TLS server when they change.
pub struct CertificateReloader {
    files: TlsFiles,
    in_use: TlsContents,
    /// The refusal that was reported last, while it lasts.
    refusal: Option<Refusal>,
    tls: TlsServer,
}

#[derive(PartialEq, Eq)]
struct Refusal {
    /// `None` if a file cannot be read.
    contents: Option<TlsContents>,
    reason: String,
}

impl CertificateReloader {
    /// Loads the initial certificates. The error names the unusable file.
    pub fn new(files: TlsFiles, now: WallMs) -> Result<CertificateReloader, Failure> {
        let in_use = files.read()?;
        let tls = TlsServer::new(files.check(&in_use, now)?);
        Ok(CertificateReloader { files, in_use, refusal: None, tls })
    }

    /// Returns the TLS server that has the current certificates.
    pub fn tls(&self) -> TlsServer {
        self.tls.clone()
    }

    /// Returns the flags with which `danube ctl` connects as the bootstrap admin, in mode
    /// `auto-tls`.
    pub fn bootstrap_flags(&self) -> Option<String> {
        let tls_files = &self.files.issuer.as_ref()?.tls_files;
        Some(format!(
            "--ca {} --token-file {}",
            shell_word(&tls_files.authority().to_string_lossy()),
            shell_word(&tls_files.token().to_string_lossy())
        ))
    }

    /// Runs the reload loop for the life of the broker.
    pub async fn run(mut self, mut hangups: Signal) {
        loop {
            tokio::select! {
                () = tokio::time::sleep(RELOAD_INTERVAL) => {}
                _ = hangups.recv() => {}
            }
            let reloaded = tokio::task::spawn_blocking(move || {
                self.reload(now());
                self
            });
            match reloaded.await {
                Ok(reloader) => self = reloader,
                Err(error) => return tracing::error!(%error, "certificate reloading has stopped"),
            }
        }
    }

    /// Renews the certificate if due, then installs the files if they changed and are valid.
    /// Refused files are checked again each time, because a certificate may not be valid yet.
    fn reload(&mut self, now: WallMs) {
        self.renew(now);
        let found = match self.files.read() {
            Ok(found) => found,
            Err(failure) => return self.refuse(None, failure),
        };
        if found != self.in_use {
            let checked = found.check_appended_authority(&self.in_use);
            let credentials = match checked.and_then(|()| self.files.check(&found, now)) {
                Ok(credentials) => credentials,
                Err(failure) => return self.refuse(Some(found), failure),
            };
            let trusted_cas = credentials.trust.as_ref().map(BrokerTrust::authority_count);
            self.tls.replace(credentials);
            self.in_use = found;
            let file = self.files.certificate.display();
            tracing::info!(%file, trusted_cas, "reloaded the certificate");
        }
        self.refusal = None;
    }

    /// Issues a new certificate in mode `auto-tls`, if the one in use expires soon or was issued
    /// while the clock was ahead.
    fn renew(&self, now: WallMs) {
        let Some(issuer) = &self.files.issuer else { return };
        let credentials = self.tls.credentials();
        let certificate = &credentials.certificate;
        let is_invalid =
            |trust: &BrokerTrust| certificate.check(trust.authority_pem(), now).is_err();
        let is_due = certificate.expires_at().0 < now.0 + RENEW_BEFORE_MS
            || credentials.trust.as_ref().is_some_and(is_invalid);
        if is_due && let Err(failure) = issuer.make_certificate(now) {
            tracing::warn!(reason = failure.message, "failed to renew the certificate");
        }
    }

    /// Reports and counts a refusal, unless it is the same as the last one.
    fn refuse(&mut self, contents: Option<TlsContents>, failure: Failure) {
        let refusal = Refusal { contents, reason: failure.message };
        if self.refusal.as_ref() == Some(&refusal) {
            return;
        }
        self.tls.count_refused();
        tracing::warn!(
            error = refusal.reason,
            "the new certificate cannot be used; still serving the previous one, with the previous \
             CA file"
        );
        self.refusal = Some(refusal);
    }
}

#[cfg(test)]
mod tests;
