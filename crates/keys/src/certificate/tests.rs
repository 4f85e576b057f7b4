//! Tests of issuing, loading and verifying certificates.

use super::*;
use crate::ClusterSecret;
use zeroize::Zeroizing;

const NOW: WallMs = WallMs(1_800_000_000_000);
const DAY: u64 = 86_400_000;

fn authority(byte: char) -> ClusterCa {
    let secret = byte.to_string().repeat(32);
    ClusterSecret::new(&secret).expect("long enough").authority()
}

fn name(text: &str) -> ServerName<'static> {
    ServerName::try_from(text.to_owned()).expect("a host name or an address")
}

fn issued(names: &[&str]) -> PemKeyPair {
    let names: Vec<_> = names.iter().map(|text| name(text)).collect();
    authority('a').issue(&names, NOW)
}

fn read(pem: &PemKeyPair) -> Result<Certificate, CertificateError> {
    Certificate::read(pem.certificate.as_bytes(), pem.key.as_bytes())
}

#[test]
fn certificate_is_valid_only_for_its_names() {
    let certificate =
        read(&issued(&["localhost", "127.0.0.1", "::1", "b.example"])).expect("a pair");
    for listed in ["localhost", "127.0.0.1", "::1", "b.example"] {
        assert!(certificate.is_for(&name(listed)), "{listed}");
    }
    for other in ["127.0.0.2", "a.example", "x.b.example"] {
        assert!(!certificate.is_for(&name(other)), "{other}");
    }
}

#[test]
fn a_certificate_is_refused_only_while_a_clock_jump_leaves_its_validity() {
    let certificate = read(&issued(&["localhost"])).expect("a pair");
    let ca = authority('a').certificate(NOW);
    for wrong in [NOW.0 + 366 * DAY, NOW.0 - DAY] {
        assert_eq!(certificate.check(ca.as_bytes(), WallMs(wrong)), Err(CertificateError::Time));
        assert_eq!(certificate.check(ca.as_bytes(), NOW), Ok(()));
    }
}

#[test]
fn ca_certificates_from_the_same_secret_are_interchangeable() {
    let certificate = read(&issued(&["localhost"])).expect("a pair");
    // A CA certificate generated earlier by another broker with the same secret.
    let ca = authority('a').certificate(WallMs(NOW.0 - 9 * DAY));
    let check = |ca: &str, now| certificate.check(ca.as_bytes(), now);
    assert_eq!(check(&ca, NOW), Ok(()));
    assert_eq!(certificate.expires_at(), WallMs(NOW.0 + 365 * DAY));
    assert_eq!(check(&ca, certificate.expires_at()), Ok(()));
    assert_eq!(check(&ca, WallMs(NOW.0 + 366 * DAY)), Err(CertificateError::Time));
    assert_eq!(check(&ca, WallMs(NOW.0 - DAY)), Err(CertificateError::Time));
    let other = authority('b').certificate(NOW);
    assert_eq!(check(&other, NOW), Err(CertificateError::UntrustedIssuer));
    assert!(
        authority('a').owns_certificate(ca.as_bytes())
            && !authority('a').owns_certificate(other.as_bytes())
    );
    assert_eq!(expiry(ca.as_bytes()), Ok(WallMs(NOW.0 + 3_641 * DAY)));
}

#[test]
fn mismatched_or_truncated_pem_is_rejected() {
    let one = issued(&["localhost"]);
    let other = issued(&["localhost"]);
    let refused = |certificate: &str, key: &str| {
        Certificate::read(certificate.as_bytes(), key.as_bytes()).expect_err("the pair is invalid")
    };
    assert_eq!(refused(&one.certificate, &other.key), CertificateError::KeyMismatch);
    assert_eq!(refused("", &one.key), CertificateError::NoCertificate);
    assert_eq!(refused(&one.certificate, "garbage"), CertificateError::NoKey);
    // Truncated files are rejected, wherever they end.
    for len in (0..one.certificate.len() - 1).step_by(7) {
        assert!(
            read(&PemKeyPair { certificate: one.certificate[..len].into(), key: one.key.clone() })
                .is_err()
        );
    }
    for len in (0..one.key.len() - 1).step_by(7) {
        let key = Zeroizing::new(one.key[..len].to_owned());
        assert!(read(&PemKeyPair { certificate: one.certificate.clone(), key }).is_err());
    }
    assert!(!format!("{one:?}").contains(&**one.key));
}
