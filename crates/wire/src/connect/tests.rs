//! Tests of TLS connections to a stub broker with generated certificates, and of address parsing.

use super::*;
use crate::proto::danube as proto;
use expect_test::expect;
use proto::discovery_client::DiscoveryClient;
use proto::discovery_server::{Discovery, DiscoveryServer};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};
use std::sync::Mutex;
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::{Server, ServerTlsConfig};
use tonic::{Code, Response};

const TOKEN: &str = "eyJ.token";

/// A test certificate authority.
struct Authority {
    issuer: Issuer<'static, KeyPair>,
    ca: Vec<u8>,
}

impl Authority {
    fn new() -> Authority {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("a key");
        let ca = params.self_signed(&key).expect("a certificate").pem().into_bytes();
        Authority { issuer: Issuer::new(params, key), ca }
    }

    /// Issues a certificate for `name`, and returns it with its key.
    fn identity(&self, name: &str, until_year: i32) -> (Vec<u8>, Vec<u8>) {
        let mut params = CertificateParams::new([name.to_owned()]).expect("a name");
        params.not_after = date_time_ymd(until_year, 1, 1);
        let key = KeyPair::generate().expect("a key");
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate");
        (certificate.pem().into_bytes(), key.serialize_pem().into_bytes())
    }
}

/// A stub broker that answers partition lookups only for the right token.
struct Broker;

#[tonic::async_trait]
impl Discovery for Broker {
    async fn topic_lookup(
        &self,
        _: Request<proto::TopicLookupRequest>,
    ) -> Result<Response<proto::TopicLookupResponse>, Status> {
        Err(Status::unimplemented("not here"))
    }

    async fn topic_partitions(
        &self,
        request: Request<proto::TopicLookupRequest>,
    ) -> Result<Response<proto::TopicPartitionsResponse>, Status> {
        match request.metadata().get("authorization") {
            Some(given) if given == format!("Bearer {TOKEN}").as_str() => {
                Ok(Response::new(proto::TopicPartitionsResponse::default()))
            }
            Some(_) => Err(Status::unauthenticated("the token is wrong")),
            None => Err(Status::unauthenticated("there is no token")),
        }
    }
}

/// Starts a stub broker, with TLS if configured, and returns its port.
async fn serve(tls: Option<ServerTlsConfig>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let port = listener.local_addr().expect("bound").port();
    let mut server = Server::builder();
    if let Some(tls) = tls {
        server = server.tls_config(tls).expect("certificates");
    }
    let router = server.add_service(DiscoveryServer::new(Broker));
    tokio::spawn(router.serve_with_incoming(TcpListenerStream::new(listener)));
    port
}

fn tls((certificate, key): (Vec<u8>, Vec<u8>)) -> ServerTlsConfig {
    ServerTlsConfig::new().identity(Identity::from_pem(certificate, key))
}

async fn lookup(channel: Channel) -> Result<(), Status> {
    let request = proto::TopicLookupRequest { request_id: 1, topic: "/default/t".into() };
    DiscoveryClient::new(channel).topic_partitions(request).await.map(drop)
}

/// Connects, makes one call and describes the result, with the port replaced by `PORT`.
async fn attempt(scheme: &str, port: u16, credentials: Credentials) -> String {
    let connector = Connector { credentials, ..Connector::default() };
    let results = match connector.connect(&format!("{scheme}localhost:{port}")).await {
        Ok(channel) => match lookup(channel).await {
            Ok(()) => "answered".to_owned(),
            Err(status) => match status.source().map(Cause::of) {
                Some(Cause::Untrusted(why)) => why,
                Some(Cause::Broken(_)) => "broken".to_owned(),
                None => status.message().to_owned(),
            },
        },
        Err(error) => error.to_string(),
    };
    results.replace(&port.to_string(), "PORT")
}

#[tokio::test]
async fn token_is_sent_to_a_verified_broker() {
    let authority = Authority::new();
    let port = serve(Some(tls(authority.identity("localhost", 2100)))).await;
    let ca = Some(authority.ca.clone());
    let with = |token: &str| Credentials {
        ca: ca.clone(),
        token: Some(Token::fixed(token)),
        ..Credentials::default()
    };
    assert_eq!(attempt("", port, with(TOKEN)).await, "answered");
    assert_eq!(attempt("https://", port, with(&format!("{TOKEN}\n"))).await, "answered");
    assert_eq!(attempt("https://", port, with("other")).await, "the token is wrong");
    let without = Credentials { ca, ..Credentials::default() };
    assert_eq!(attempt("https://", port, without).await, "there is no token");
}

#[tokio::test]
async fn a_token_is_read_again_for_each_call() {
    let authority = Authority::new();
    let port = serve(Some(tls(authority.identity("localhost", 2100)))).await;
    let renewed = Arc::new(Mutex::new(Err("not written yet".to_owned())));
    let file = Arc::clone(&renewed);
    let token = Token::renewed(move || file.lock().expect("no panic").clone());
    let credentials =
        Credentials { ca: Some(authority.ca), token: Some(token), ..Credentials::default() };
    let connector = Connector { credentials, ..Connector::default() };
    let channel = connector.connect(&format!("localhost:{port}")).await.expect("trusted");
    let status = lookup(channel.clone()).await.expect_err("no token yet");
    assert_eq!((status.code(), status.message()), (Code::Unavailable, "no token: not written yet"));
    *renewed.lock().expect("no panic") = Ok("expired".to_owned());
    assert_eq!(
        lookup(channel.clone()).await.expect_err("invalid token").code(),
        Code::Unauthenticated
    );
    *renewed.lock().expect("no panic") = Ok(TOKEN.to_owned());
    lookup(channel).await.expect("the new token");
}

#[tokio::test]
async fn client_certificate_is_sent_for_mutual_tls() {
    let authority = Authority::new();
    let ca = Certificate::from_pem(&authority.ca);
    let port = serve(Some(tls(authority.identity("localhost", 2100)).client_ca_root(ca))).await;
    let without = Credentials {
        ca: Some(authority.ca.clone()),
        token: Some(Token::fixed(TOKEN)),
        ..Credentials::default()
    };
    let identity = Some(authority.identity("client", 2100));
    let with = Credentials { identity, ..without.clone() };
    assert_eq!(attempt("https://", port, with).await, "answered");
    assert_ne!(attempt("https://", port, without).await, "answered");
}

#[tokio::test]
async fn tls_failures_are_explained() {
    let authority = Authority::new();
    let other = Authority::new();
    let trusting = |ca: &[u8]| Credentials { ca: Some(ca.to_vec()), ..Credentials::default() };
    let good = serve(Some(tls(authority.identity("localhost", 2100)))).await;
    let expired = serve(Some(tls(authority.identity("localhost", 2001)))).await;
    let elsewhere = serve(Some(tls(authority.identity("broker.example", 2100)))).await;
    let plain = serve(None).await;
    let results = [
        attempt("https://", good, trusting(&other.ca)).await,
        attempt("https://", expired, trusting(&authority.ca)).await,
        attempt("https://", elsewhere, trusting(&authority.ca)).await,
        attempt("https://", plain, trusting(&authority.ca)).await,
        attempt("http://", good, Credentials::default()).await,
    ];
    expect![[r#"
        no secure connection to `https://localhost:PORT`: its certificate comes from an authority that is not trusted here; give that authority's certificate (`--ca`), which a broker with `--auth-mode auto-tls` keeps in `<data-dir>/tls/ca.pem`
        no secure connection to `https://localhost:PORT`: its certificate has expired; renew it, and check the clock of this machine
        no secure connection to `https://localhost:PORT`: its certificate is for other names; connect with a host name that it lists, or reissue it for this one
        no secure connection to `https://localhost:PORT`: it does not speak TLS; use `http://` if this broker runs without TLS
        broken"#]].assert_eq(&results.join("\n"));

    let with_system_roots = attempt("https://", good, Credentials::default()).await;
    let system_roots = ClientTlsConfig::new().with_native_roots();
    if tonic::transport::Channel::from_static("https://localhost").tls_config(system_roots).is_ok()
    {
        assert_eq!(with_system_roots, results[0]);
    } else {
        assert!(with_system_roots.ends_with("no native certs found"), "{with_system_roots}");
    }
}

#[test]
fn scheme_follows_address_and_credentials() {
    let none = Credentials::default();
    let tls = Credentials { tls: true, ..Credentials::default() };
    let token = Credentials { token: Some(Token::fixed(TOKEN)), ..Credentials::default() };
    let ca = Credentials { ca: Some(Vec::new()), ..Credentials::default() };
    for (credentials, address, expected) in [
        (&none, "127.0.0.1:6650", "http://127.0.0.1:6650/"),
        (&none, "http://broker:6650/", "http://broker:6650/"),
        (&none, "https://broker:6650", "https://broker:6650/"),
        (&none, "[::1]:1", "http://[::1]:1/"),
        (&tls, "http://broker:6650", "https://broker:6650/"),
        (&token, "broker:6650", "https://broker:6650/"),
        (&token, "127.0.0.1:6650", "https://127.0.0.1:6650/"),
        (&ca, "broker:6650", "https://broker:6650/"),
        (&token, "http://127.0.0.1:6650", "http://127.0.0.1:6650/"),
        (&token, "http://localhost:6650", "http://localhost:6650/"),
        (&token, "http://[::1]:6650", "http://[::1]:6650/"),
    ] {
        assert_eq!(credentials.uri(address).expect(address).to_string(), expected, "{address}");
    }
    for address in ["http://broker:6650", "http://127.0.0.1.example:1", "http://localhost@evil:1"] {
        for credentials in [&token, &ca] {
            let refused = credentials.uri(address).expect_err(address).to_string();
            assert!(refused.contains("in the clear"), "{refused}");
        }
    }
    for address in ["", "http://", "https://", "ftp://h:1", "h h:1", "://h"] {
        let refused = none.uri(address).expect_err(address).to_string();
        assert!(refused.contains("is not a URL"), "{refused}");
    }
}

#[test]
fn redirects_inherit_the_tls_requirement() {
    let token = Credentials { token: Some(Token::fixed(TOKEN)), ..Credentials::default() };
    for (first, redirect, expected) in [
        ("broker:1", "http://other:1", "https://other:1/"),
        ("https://broker:1", "other:1", "https://other:1/"),
        ("http://127.0.0.1:1", "http://127.0.0.1:2", "http://127.0.0.1:2/"),
    ] {
        let redirected = token.clone().beyond(first);
        assert_eq!(redirected.uri(redirect).expect(redirect).to_string(), expected);
    }
    token.beyond("http://127.0.0.1:1").uri("http://other:1").expect_err("in the clear");
}

#[test]
fn invalid_pem_is_rejected() {
    let authority = Authority::new();
    let (certificate, key) = authority.identity("client", 2100);
    let (_, other_key) = authority.identity("client", 2100);
    let identity = |certificate: &[u8], key: &[u8]| Credentials {
        ca: Some(authority.ca.clone()),
        identity: Some((certificate.to_vec(), key.to_vec())),
        ..Credentials::default()
    };
    identity(&certificate, &key).check().expect("the key matches the certificate");
    let broken = b"-----BEGIN CERTIFICATE-----\n!\n-----END CERTIFICATE-----\n".to_vec();
    let results = [
        Credentials { ca: Some(b"notes".to_vec()), ..Credentials::default() },
        Credentials { ca: Some(broken), ..Credentials::default() },
        identity(b"", &key),
        identity(&certificate, &certificate),
        identity(&certificate, &other_key),
    ]
    .map(|credentials| credentials.check().expect_err("no PEM").to_string());
    expect![[r#"
        the authority's certificate is not in PEM form: there is no line `-----BEGIN … CERTIFICATE-----` in it
        the certificates or the key cannot be used: Error parsing TLS certificate.
        the client's certificate is not in PEM form: there is no line `-----BEGIN … CERTIFICATE-----` in it
        the client's key is not in PEM form: there is no line `-----BEGIN … PRIVATE KEY-----` in it
        the certificates or the key cannot be used: keys may not be consistent: KeyMismatch"#]].assert_eq(&results.join("\n"));
}

#[test]
fn secrets_are_not_shown() {
    let canary = || b"canary".to_vec();
    let connector = Connector {
        credentials: Credentials {
            tls: true,
            ca: Some(canary()),
            identity: Some((canary(), canary())),
            token: Some(Token::fixed("canary")),
        },
        ..Connector::default()
    };
    let header = Token::fixed("canary").header().expect("a header");
    let shown = format!("{connector:?} {header:?}");
    assert!(!shown.contains("canary") && !shown.contains("99, 97"), "{shown}");
}
