//! Reloads the TLS certificate every few seconds and on SIGHUP. An invalid certificate never
//! replaces the one in use.

use super::auto::{CertificateIssuer, RENEW_BEFORE_MS};
use super::{files, now};
use crate::failure::Failure;
use crate::signals;
use danube_core::WallMs;
use danube_core::text::shell_word;
use danube_keys::{Certificate, TlsServer};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;
use tokio::signal::unix::Signal;

/// Interval between checks of the certificate files.
const RELOAD_INTERVAL: Duration = Duration::from_secs(3);

/// Watches the certificate and key files and updates the TLS server when they change.
#[derive(Debug)]
pub struct CertificateReloader {
    certificate: PathBuf,
    key: PathBuf,
    /// Contents of the certificate and key files at the last check.
    seen: [Option<Vec<u8>>; 2],
    tls: TlsServer,
    /// Renews the certificate before it expires; set only in mode `auto-tls`.
    issuer: Option<CertificateIssuer>,
    hangups: Signal,
}

impl CertificateReloader {
    /// Loads the initial certificate. The error names the unusable file.
    pub fn new(
        certificate: PathBuf,
        key: PathBuf,
        issuer: Option<CertificateIssuer>,
    ) -> Result<CertificateReloader, Failure> {
        let pem = files::read(&certificate)?;
        let key_pem = files::read(&key)?;
        let read = Certificate::read(&pem, &key_pem).map_err(|error| {
            let certificate = certificate.display();
            let key = key.display();
            Failure::usage(format!("cannot use {certificate} with {key}: {error}"))
        })?;
        let tls = TlsServer::new(read);
        let hangups = signals::hangups()?;
        Ok(CertificateReloader {
            certificate,
            key,
            seen: [Some(pem), Some(key_pem)],
            tls,
            issuer,
            hangups,
        })
    }

    /// Returns the TLS server that presents the current certificate.
    pub fn tls(&self) -> TlsServer {
        self.tls.clone()
    }

    /// Returns a sample `danube ctl` command that uses the bootstrap admin's token, in mode
    /// `auto-tls`.
    pub fn first_command(&self, mut address: SocketAddr) -> Option<String> {
        let tls_files = &self.issuer.as_ref()?.tls_files;
        if address.ip().is_unspecified() {
            address.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        Some(format!(
            "danube ctl --endpoint https://{address} --ca {} --token-file {} topics list",
            shell_word(&tls_files.authority().to_string_lossy()),
            shell_word(&tls_files.token().to_string_lossy())
        ))
    }

    /// Runs the reload loop for the life of the broker.
    pub async fn run(mut self) {
        loop {
            tokio::select! {
                () = tokio::time::sleep(RELOAD_INTERVAL) => {}
                _ = self.hangups.recv() => {}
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

    /// Renews the certificate if due, then installs it if the files changed and are valid.
    fn reload(&mut self, now: WallMs) {
        if self.tls.certificate().expires_at().0 < now.0 + RENEW_BEFORE_MS
            && let Some(issuer) = &self.issuer
            && let Err(failure) = issuer.make_certificate(now)
        {
            tracing::warn!(reason = failure.message, "failed to renew the certificate");
        }
        let found = [&self.certificate, &self.key].map(|path| std::fs::read(path).ok());
        if found == self.seen {
            return;
        }
        let [certificate, key] = found.each_ref().map(|file| file.as_deref().unwrap_or_default());
        match Certificate::read(certificate, key) {
            Ok(read) => {
                self.tls.replace(read);
                tracing::info!(file = %self.certificate.display(), "reloaded the certificate");
            }
            Err(error) => {
                self.tls.count_refused();
                tracing::warn!(
                    file = %self.certificate.display(), key = %self.key.display(), %error,
                    "the new certificate cannot be used; still serving the previous one"
                );
            }
        }
        self.seen = found;
    }
}
