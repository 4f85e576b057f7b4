//! Generates the certificates, keys and admin token of mode `auto-tls`; see `docs/formats/tls.md`.
//!
//! Everything derives from the cluster secret. Files that are missing, about to expire or from
//! another secret are regenerated at startup.
//!
//! Invariant: an existing secret is never replaced by a generated one.

use super::files::{self, FileReaders};
use crate::failure::Failure;
use danube_broker::BrokerOptions;
use danube_catalog::security::{Principal, PrincipalKind};
use danube_core::WallMs;
use danube_core::name::PrincipalName;
use danube_keys::{Certificate, ClusterCa, ClusterSecret, ServerName, TokenKey, expiry};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use zeroize::Zeroizing;

const DAY_MS: u64 = 86_400_000;
/// The broker certificate and admin token are renewed when less validity than this remains.
pub const RENEW_BEFORE_MS: u64 = 30 * DAY_MS;
/// The CA certificate is renewed when less validity than this remains; it must outlive broker
/// certificates.
const CA_RENEW_BEFORE_MS: u64 = 400 * DAY_MS;
/// Lifetime of the bootstrap admin's token.
const ADMIN_TOKEN_TTL_MS: u64 = 365 * DAY_MS;

/// Returns the name of the bootstrap admin, for whom startup writes a token.
pub fn bootstrap_admin() -> PrincipalName {
    PrincipalName::parse("bootstrap-admin").expect("a name")
}

/// The `auto-tls` directory and the host names for the broker's certificate.
#[derive(Debug)]
pub struct AutoTlsFiles {
    dir: PathBuf,
    names: Vec<ServerName<'static>>,
}

/// Issues the broker's certificate from the cluster's CA.
#[derive(Debug)]
pub struct CertificateIssuer {
    pub tls_files: AutoTlsFiles,
    authority: ClusterCa,
}

impl AutoTlsFiles {
    /// Collects the broker's host names and addresses from `options`, plus `extra_names`.
    pub fn of(options: &BrokerOptions, extra_names: &[String]) -> AutoTlsFiles {
        let advertised = options
            .advertised_addr
            .iter()
            .chain(&options.connect_url)
            .filter_map(|at| at.rsplit_once(':'));
        let advertised = advertised.map(|(host, _)| host.trim_matches(['[', ']']).to_owned());
        let machine = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let named = ["localhost".to_owned(), machine]
            .into_iter()
            .chain(advertised)
            .chain(extra_names.to_vec());
        // Skip host names that are not valid in a certificate.
        let named = named.filter_map(|name| ServerName::try_from(name).ok());
        let raft_addr = options.cluster.as_ref().map(|cluster| cluster.raft_addr);
        let bound = [options.broker_addr, options.http_addr].into_iter().chain(raft_addr);
        let bound = bound.map(|address| address.ip());
        let local: [IpAddr; 2] = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
        let addresses = local.into_iter().chain(bound).filter(|ip| !ip.is_unspecified());
        let mut names: Vec<_> = named.chain(addresses.map(ServerName::from)).collect();
        let mut seen = Vec::new();
        names.retain(|name| {
            !seen.contains(name) && {
                seen.push(name.clone());
                true
            }
        });
        AutoTlsFiles { dir: options.data_dir.join("tls"), names }
    }

    /// Returns the path of the CA certificate, which clients need.
    pub fn authority(&self) -> PathBuf {
        self.dir.join("ca.pem")
    }

    /// Returns the path of the broker's certificate.
    pub fn certificate(&self) -> PathBuf {
        self.dir.join("cert.pem")
    }

    /// Returns the path of the broker's private key.
    pub fn key(&self) -> PathBuf {
        self.dir.join("key.pem")
    }

    /// Returns the path of the bootstrap admin's token.
    pub fn token(&self) -> PathBuf {
        self.dir.join("bootstrap_admin.token")
    }

    /// Creates or renews the TLS files and the admin token. Fails if the cluster secret is invalid,
    /// or is missing although a CA certificate exists.
    pub fn open(
        self,
        configured: Option<&str>,
        now: WallMs,
    ) -> Result<(TokenKey, CertificateIssuer), Failure> {
        std::fs::create_dir_all(&self.dir).map_err(|error| {
            Failure::refused(format!("cannot create {}: {error}", self.dir.display()))
        })?;
        let secret = self.secret(configured)?;
        let authority = secret.authority();
        let found = files::read_if_exists(&self.authority())?;
        let matches_secret = found.as_ref().is_some_and(|pem| authority.owns_certificate(pem));
        if found.is_some() && !matches_secret {
            tracing::warn!(
                authority = %self.authority().display(),
                "the cluster secret has changed; clients need the new CA certificate and new tokens"
            );
        }
        if !matches_secret || found.is_none_or(|pem| expires_soon(&pem, now, CA_RENEW_BEFORE_MS)) {
            files::write(&self.authority(), &authority.certificate(now), FileReaders::All)?;
        }

        let text = secret.token_secret();
        let path = self.dir.join("jwt.secret");
        if files::read_if_exists(&path)?.as_deref() != Some(text.as_bytes()) {
            files::write(&path, &text, FileReaders::Owner)?;
        }
        let tokens = TokenKey::new(&Zeroizing::new(text.as_bytes().to_vec()));
        let tokens = tokens.expect("a derived secret is long enough");
        let found =
            files::read_if_exists(&self.token())?.and_then(|token| String::from_utf8(token).ok());
        let later = WallMs(now.0 + RENEW_BEFORE_MS);
        if found.is_none_or(|token| tokens.verify(token.trim_end(), later).is_err()) {
            let admin = Principal { kind: PrincipalKind::User, name: bootstrap_admin() };
            let issued = tokens.issue(admin, now, ADMIN_TOKEN_TTL_MS, true);
            files::write(&self.token(), &issued.token, FileReaders::Owner)?;
        }
        let issuer = CertificateIssuer { tls_files: self, authority };
        issuer.make_certificate(now)?;
        Ok((tokens, issuer))
    }

    /// Returns the configured cluster secret, else the stored one, else a newly generated one.
    fn secret(&self, configured: Option<&str>) -> Result<ClusterSecret, Failure> {
        let path = self.dir.join("cluster_ca.secret");
        let read = |text: &str, source: &str| {
            ClusterSecret::new(text).map_err(|error| {
                Failure::usage(format!("the cluster secret in {source} {error}"))
                    .help("generate one with `head -c 32 /dev/urandom | base64`")
            })
        };
        if let Some(configured) = configured {
            return read(configured, "DANUBE_CLUSTER_SECRET (cluster_secret)");
        }
        if let Some(stored) = files::read_if_exists(&path)? {
            return read(&String::from_utf8_lossy(&stored), &path.display().to_string());
        }
        if files::read_if_exists(&self.authority())?.is_some() {
            return Err(Failure::usage(format!(
                "{} was generated from a cluster secret that is no longer configured",
                self.authority().display()
            ))
            .help(format!(
                "set DANUBE_CLUSTER_SECRET as before, or remove {} to generate new keys",
                self.dir.display()
            )));
        }
        let generated = ClusterSecret::generate();
        files::write(&path, generated.expose(), FileReaders::Owner)?;
        Ok(generated)
    }
}

impl CertificateIssuer {
    /// Reissues the broker's certificate if it is invalid, expires soon or lacks one of the
    /// broker's names.
    pub fn make_certificate(&self, now: WallMs) -> Result<(), Failure> {
        let CertificateIssuer { tls_files, authority } = self;
        let certificate = tls_files.certificate();
        let key = tls_files.key();
        let found = files::read_if_exists(&certificate)?.zip(files::read_if_exists(&key)?);
        let found = found.and_then(|(certificate, key)| Certificate::read(&certificate, &key).ok());
        let ca = files::read_if_exists(&tls_files.authority())?.unwrap_or_default();
        let later = WallMs(now.0 + RENEW_BEFORE_MS);
        let is_valid = found.is_some_and(|found| {
            [now, later].into_iter().all(|time| found.check(&ca, time).is_ok())
                && self.has_all_names(&found)
        });
        if is_valid {
            return Ok(());
        }
        let generated = authority.issue(&tls_files.names, now);
        files::write(&key, &generated.key, FileReaders::Owner)?;
        files::write(&certificate, &generated.certificate, FileReaders::All)
    }

    /// Returns whether `ca` is this issuer's certificate, and `certificate` has the broker's names.
    pub fn could_issue(&self, certificate: &Certificate, ca: &[u8]) -> bool {
        self.authority.owns_certificate(ca) && self.has_all_names(certificate)
    }

    fn has_all_names(&self, certificate: &Certificate) -> bool {
        self.tls_files.names.iter().all(|name| certificate.is_for(name))
    }
}

fn expires_soon(pem: &[u8], now: WallMs, left_ms: u64) -> bool {
    expiry(pem).is_ok_and(|expiry| expiry.0 < now.0 + left_ms)
}
