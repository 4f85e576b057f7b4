//! The cluster's built-in certificate authority (CA).
//!
//! CA certificates are valid for 10 years and broker certificates for 1 year. Each broker generates
//! its own CA certificate; they are interchangeable because they have the same subject and key.

use super::chain;
use danube_core::ids::WallMs;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SanType, SerialNumber,
};
use ring::rand::{SecureRandom, SystemRandom};
use rustls::pki_types::ServerName;
use std::fmt;
use time::{Duration, OffsetDateTime};
use zeroize::Zeroizing;

const AUTHORITY_DAYS: i64 = 3_650;
const BROKER_DAYS: i64 = 365;
/// How far a certificate's start of validity is backdated, to tolerate clients with slow clocks.
const BACKDATE: Duration = Duration::hours(1);

/// A certificate and its private key, both PEM-encoded.
pub struct PemKeyPair {
    pub certificate: String,
    pub key: Zeroizing<String>,
}

impl fmt::Debug for PemKeyPair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PemKeyPair")
            .field("certificate", &self.certificate)
            .field("key", &"***")
            .finish()
    }
}

/// The certificate authority that signs a cluster's broker certificates.
pub struct ClusterCa {
    key: KeyPair,
}

impl fmt::Debug for ClusterCa {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterCa(***)")
    }
}

impl ClusterCa {
    /// Creates the certificate authority from a P-256 private key in PKCS #8 DER form.
    pub(crate) fn new(key: &[u8]) -> ClusterCa {
        ClusterCa { key: KeyPair::try_from(key).expect("a P-256 key with its public half") }
    }

    /// Returns the raw public key of the certificate authority.
    pub fn public_key(&self) -> &[u8] {
        self.key.der_bytes()
    }

    /// Generates a self-signed CA certificate in PEM form for clients to trust.
    pub fn certificate(&self, now: WallMs) -> String {
        let signed = params(now, AUTHORITY_DAYS, "Danube cluster authority").self_signed(&self.key);
        signed.expect("the key can sign").pem()
    }

    /// Returns whether the first certificate in `pem` is a CA certificate with this authority's
    /// public key.
    pub fn owns_certificate(&self, pem: &[u8]) -> bool {
        let parsed = chain(pem).ok();
        let anchor =
            parsed.as_ref().and_then(|chain| webpki::anchor_from_trusted_cert(&chain[0]).ok());
        // SubjectPublicKeyInfo ends with the raw key, after the algorithm identifier.
        anchor.is_some_and(|anchor| anchor.subject_public_key_info.ends_with(self.public_key()))
    }

    /// Issues a broker certificate with a new private key, valid for the given host names and IP
    /// addresses.
    pub fn issue(&self, names: &[ServerName<'static>], now: WallMs) -> PemKeyPair {
        let mut leaf = params(now, BROKER_DAYS, "Danube broker");
        leaf.subject_alt_names = names.iter().filter_map(subject_alt_name).collect();
        leaf.is_ca = IsCa::ExplicitNoCa;
        leaf.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        // Brokers also use the certificate as clients in mutual TLS with each other.
        leaf.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        leaf.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate().expect("the system has random numbers");
        let issuer = params(now, AUTHORITY_DAYS, "Danube cluster authority");
        let signed = leaf.signed_by(&key, &Issuer::from_params(&issuer, &self.key));
        let certificate = signed.expect("the key can sign").pem();
        PemKeyPair { certificate, key: Zeroizing::new(key.serialize_pem()) }
    }
}

/// Converts a host name or IP address to a subject alternative name.
fn subject_alt_name(name: &ServerName<'_>) -> Option<SanType> {
    match name {
        ServerName::DnsName(name) => name.as_ref().try_into().ok().map(SanType::DnsName),
        ServerName::IpAddress(address) => Some(SanType::IpAddress((*address).into())),
        _ => None,
    }
}

/// Returns parameters for a CA certificate. [`ClusterCa::issue`] overrides some of them for a
/// broker certificate.
fn params(now: WallMs, days: i64, name: &str) -> CertificateParams {
    let now =
        i64::try_from(now.0 / 1_000).ok().and_then(|s| OffsetDateTime::from_unix_timestamp(s).ok());
    let now = now.unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let mut serial = [0; 16];
    SystemRandom::new().fill(&mut serial).expect("the system has random numbers");
    // Make the serial number positive and exactly 16 bytes long.
    serial[0] = serial[0] & 0x7f | 0x40;
    let mut params = CertificateParams::default();
    params.not_before = now - BACKDATE;
    params.not_after = now + Duration::days(days);
    params.serial_number = Some(SerialNumber::from_slice(&serial));
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}
