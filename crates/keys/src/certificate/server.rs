//! A broker's TLS server configuration, with certificates that can be replaced at run time.
//! Existing connections are unaffected; new handshakes use the new certificates.

use super::{BrokerTrust, Certificate, crypto_provider};
use arc_swap::ArcSwap;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, NoClientAuth, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{
    CipherSuite, DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme,
};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// Preferred cipher suites. AES-128-GCM costs about a quarter less CPU than AES-256-GCM and is
/// secure.
const PREFERRED_SUITES: [CipherSuite; 3] = [
    CipherSuite::TLS13_AES_128_GCM_SHA256,
    CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
    CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
];

/// A broker's own certificate and the CAs that it trusts. They are checked against each other, and
/// so are replaced together.
#[derive(Debug)]
pub struct TlsCredentials {
    pub certificate: Certificate,
    /// Verifies other brokers. `None` if no CA file is configured.
    pub trust: Option<BrokerTrust>,
}

/// Builds rustls server configurations that share one replaceable certificate.
#[derive(Debug, Clone)]
pub struct TlsServer {
    resolver: Arc<CertificateResolver>,
}

#[derive(Debug)]
struct CertificateResolver {
    current: ArcSwap<TlsCredentials>,
    refused: AtomicU64,
}

impl ResolvesServerCert for CertificateResolver {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current.load().certificate.certified_key))
    }
}

/// Accepts any client certificate, or none, and verifies only possession of its key. Clients share
/// the port with brokers, so trust is checked on the first RPC, where a rejection can be explained
/// and audited.
#[derive(Debug)]
struct KeyPossessionVerifier(WebPkiSupportedAlgorithms);

impl ClientCertVerifier for KeyPossessionVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}

impl TlsServer {
    /// Creates a server for TLS 1.2 and 1.3 that offers HTTP/2 and HTTP/1.1 by ALPN.
    pub fn new(credentials: TlsCredentials) -> TlsServer {
        let resolver = Arc::new(CertificateResolver {
            current: ArcSwap::from_pointee(credentials),
            refused: AtomicU64::new(0),
        });
        TlsServer { resolver }
    }

    /// Returns a rustls configuration that does not request client certificates.
    pub fn config(&self) -> Arc<ServerConfig> {
        self.config_with(Arc::new(NoClientAuth))
    }

    /// Returns a rustls configuration that requests an optional client certificate, for ports that
    /// other brokers use. The handshake proves only possession of the key;
    /// [`BrokerTrust`] must verify the certificate.
    pub fn mutual_config(&self) -> Arc<ServerConfig> {
        self.config_with(Arc::new(KeyPossessionVerifier(
            crypto_provider().signature_verification_algorithms,
        )))
    }

    fn config_with(&self, client_verifier: Arc<dyn ClientCertVerifier>) -> Arc<ServerConfig> {
        let mut provider = crypto_provider();
        provider.cipher_suites.sort_by_key(|suite| !PREFERRED_SUITES.contains(&suite.suite()));
        let config = ServerConfig::builder_with_provider(Arc::new(provider));
        let mut config = config
            .with_safe_default_protocol_versions()
            .expect("the provider has ciphers for both versions")
            .with_client_cert_verifier(client_verifier)
            .with_cert_resolver(Arc::clone(&self.resolver) as Arc<dyn ResolvesServerCert>);
        config.ignore_client_order = true;
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Arc::new(config)
    }

    /// Uses `credentials` for all new connections.
    pub fn replace(&self, credentials: TlsCredentials) {
        self.resolver.current.store(Arc::new(credentials));
    }

    /// Increments the count of certificate reloads that failed because the new certificate was
    /// unusable.
    pub fn count_refused(&self) {
        self.resolver.refused.fetch_add(1, Relaxed);
    }

    /// Returns the number of certificate reloads that failed because the new certificate was
    /// unusable.
    pub fn refused(&self) -> u64 {
        self.resolver.refused.load(Relaxed)
    }

    /// Returns the credentials for a new connection. Do not keep them for later ones.
    pub fn credentials(&self) -> Arc<TlsCredentials> {
        self.resolver.current.load_full()
    }
}
