//! Tests a broker's TLS and secret handling, and its defences against unauthenticated clients.

use crate::harness::{ENV, Node, SH, address, danube, danube_with, get};
use crate::wire::{Wire, within};
use danube_keys::{ClusterSecret, PemKeyPair, TokenKey};
use rustix::process::Signal;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use std::fs::{read, read_dir, read_to_string, write};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;
use tokio::task::block_in_place;
use tonic::{Code, Request};
use zeroize::Zeroizing;

/// Performs a TLS handshake over `stream`, verifying the server as `host` against the CA `ca`.
fn handshake(
    stream: TcpStream,
    ca: &[u8],
    host: &str,
) -> io::Result<StreamOwned<ClientConnection, TcpStream>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca).expect("a certificate")).expect("an authority");
    #[expect(deprecated, reason = "same provider as the broker; the other one needs a C build")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("ciphers for both versions")
        .with_root_certificates(roots)
        .with_no_client_auth();
    let name = ServerName::try_from(host.to_owned()).expect("a name");
    let connection = ClientConnection::new(Arc::new(config), name).expect("a configuration");
    let mut stream = StreamOwned::new(connection, stream);
    while stream.conn.is_handshaking() {
        stream.conn.complete_io(&mut stream.sock)?;
    }
    Ok(stream)
}

fn connect(url: &str, ca: &[u8]) -> io::Result<StreamOwned<ClientConnection, TcpStream>> {
    let (host, _) = address(url).rsplit_once(':').expect("a port");
    handshake(TcpStream::connect(address(url))?, ca, host)
}

/// Sends an HTTP GET over an open connection and returns the raw response.
fn http_get(stream: impl Read + Write, path: &str) -> String {
    http_get_with(stream, path, "")
}

/// Sends an HTTP GET with extra `headers`, each ending in CRLF, and returns the raw response.
fn http_get_with(mut stream: impl Read + Write, path: &str, headers: &str) -> String {
    let request =
        format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n{headers}Connection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).expect("written");
    let mut response = Vec::new();
    // The server may close without a TLS close_notify. Use the bytes received until then.
    let _ = stream.read_to_end(&mut response);
    String::from_utf8_lossy(&response).into_owned()
}

/// Environment setting that makes a secured broker serve `/metrics` without authentication.
const OPEN_METRICS: &str = "DANUBE_AUTH__OPEN_METRICS=true";

fn metric(node: &Node, series: &str) -> f64 {
    let metrics = get(&format!("http://{}/metrics", address(&node.addresses().http)));
    let line = metrics.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    line.unwrap_or_else(|| panic!("no {series} in {metrics}")).parse().expect("a number")
}

#[test]
fn attack_38_secrets_are_generated_once_and_never_disclosed() {
    let mut node = Node::start_with(&["--auth-mode", "auto-tls", "--log-level", "trace"]);
    let tls = node.data_dir().join("tls");
    let files = || {
        let files = read_dir(&tls).expect("it was made").map(|file| file.expect("readable").path());
        let mut files: Vec<_> =
            files.map(|path| (path.clone(), read(path).expect("readable"))).collect();
        files.sort();
        files
    };
    let generated = files();
    let mode = |path: &Path| path.metadata().expect("the file exists").permissions().mode() & 0o777;
    let names = generated.iter().map(|(path, _)| {
        (path.file_name().and_then(|name| name.to_str()).expect("text"), mode(path))
    });
    assert_eq!(
        names.collect::<Vec<_>>(),
        [
            ("bootstrap_admin.token", 0o600),
            ("ca.pem", 0o644),
            ("cert.pem", 0o644),
            ("cluster_ca.secret", 0o600),
            ("jwt.secret", 0o600),
            ("key.pem", 0o600),
        ]
    );

    let at = node.addresses().clone();
    assert!(at.broker.starts_with("https://") && at.http.starts_with("https://"), "{at:?}");
    let ca = read(tls.join("ca.pem")).expect("readable");
    let response = http_get(connect(&at.broker, &ca).expect("a trusted certificate"), "/");
    assert!(response.contains("This port serves gRPC"), "{response}");
    assert!(
        http_get(connect(&at.http, &ca).expect("trusted"), "/readyz").starts_with("HTTP/1.1 200")
    );

    let tokens = TokenKey::new(&Zeroizing::new(read(tls.join("jwt.secret")).expect("readable")));
    let token = read_to_string(tls.join("bootstrap_admin.token")).expect("readable");
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("after 1970");
    let now = danube_core::WallMs(u64::try_from(now.as_millis()).expect("fits in u64"));
    let read = tokens.expect("long enough").verify(&token, now).expect("a valid token");
    assert_eq!(read.principal.name.to_string(), "bootstrap-admin");

    node.terminate();
    node.restart();
    assert_eq!(files(), generated, "no file was regenerated");
    let bearer = format!("Authorization: Bearer {}\r\n", token.trim());
    let mut output = http_get_with(connect(&at.http, &ca).expect("trusted"), "/metrics", &bearer);
    assert!(output.contains("danube_tls_certificate_days_left"));
    let secret = read_to_string(tls.join("cluster_ca.secret")).expect("readable");
    let ca = tls.join("ca.pem").display().to_string();
    let wrong = format!("{}x", token.trim());
    let ctl = |token: &str| {
        danube(&[
            "ctl",
            "--endpoint",
            &at.admin,
            "--ca",
            &ca,
            "--token",
            token,
            "security",
            "audit",
            "tail",
        ])
    };
    let environment = [("DANUBE_CLUSTER_SECRET", secret.trim()), ("DANUBE_AUTH__MODE", "auto-tls")];
    let data_dir = node.data_dir().display().to_string();
    let printed = danube_with(
        &["start", "--data-dir", &data_dir, "--broker-addr", address(&at.broker)],
        &environment,
    );
    assert!(
        printed.stderr.contains(address(&at.broker)),
        "the start fails because the port is in use: {printed:?}"
    );
    output += &format!("{printed:?} {:?} {:?} {}", ctl(&wrong), ctl(token.trim()), node.stderr());
    for (path, content) in generated.iter().filter(|(path, _)| mode(path) == 0o600) {
        let secret = String::from_utf8_lossy(content);
        let line = secret.lines().nth(1).unwrap_or(&secret);
        assert!(!output.contains(line.trim()), "{} was disclosed", path.display());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attack_16_plaintext_on_a_tls_port_is_rejected_with_a_hint() {
    let node = block_in_place(|| Node::start_with(&["--auth-mode", "auto-tls"]));
    let at = node.addresses().clone();
    let plain = |url: &str| format!("http://{}", address(url));
    let mut wire = Wire::connect(&plain(&at.broker)).await;
    let refused = wire.create_producer("/default/t", "p").await.expect_err("it is not encrypted");
    assert_eq!(refused.code(), Code::Unauthenticated);
    let message = refused.message();
    let ca = node.data_dir().join("tls/ca.pem");
    assert!(message.contains("https://") && message.contains(&*ca.to_string_lossy()), "{message}");
    block_in_place(|| {
        let response = get(&plain(&at.broker));
        assert!(
            response.starts_with("HTTP/1.1 400") && response.contains("https://"),
            "{response}"
        );
        // Probes have no certificate or token, and loopback traffic cannot be intercepted.
        for (path, status) in [("healthz", 200), ("readyz", 200), ("metrics", 401)] {
            let response = get(&format!("{}/{path}", plain(&at.http)));
            assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{path}: {response}");
        }
    });
}

#[test]
fn metrics_require_a_valid_token() {
    let node = Node::start_with(&["--auth-mode", "auto-tls"]);
    let tls = node.data_dir().join("tls");
    let ca = read(tls.join("ca.pem")).expect("readable");
    let at = node.addresses().clone();
    let metrics = |authorization: &str| {
        let stream = connect(&at.http, &ca).expect("a trusted certificate");
        http_get_with(stream, "/metrics", authorization)
    };
    let token = read_to_string(tls.join("bootstrap_admin.token")).expect("readable");
    let response = metrics(&format!("Authorization: Bearer {}\r\n", token.trim()));
    assert!(response.starts_with("HTTP/1.1 200") && response.contains("danube_"), "{response}");
    for wrong in ["", "Authorization: Bearer x\r\n", "Authorization: Basic eDp5\r\n"] {
        let response = metrics(wrong);
        assert!(
            response.starts_with("HTTP/1.1 401") && response.contains("tokens issue"),
            "{response}"
        );
        assert!(
            response.contains("www-authenticate: Bearer") && !response.contains("danube_"),
            "{response}"
        );
    }
}

/// Issues a certificate with a new key for `host`, and returns it with the CA certificate.
fn issue_certificate(host: &str, now: u64) -> (PemKeyPair, String) {
    let authority = ClusterSecret::new(&"s".repeat(32)).expect("long enough").authority();
    let host = ServerName::try_from(host.to_owned()).expect("an address");
    let now = danube_core::WallMs(now);
    (authority.issue(&[host], now), authority.certificate(now))
}

/// Writes the files for auth mode `tls` to `home` and returns the flags that refer to them.
fn tls_flags(home: &Path, pem: &PemKeyPair, authority: &str, secret: &str) -> [String; 5] {
    let file = |name: &str, text: &str| {
        write(home.join(name), text).expect("it can be written");
        home.join(name).display().to_string()
    };
    [
        "--auth-mode=tls".to_owned(),
        format!("--tls-cert={}", file("cert.pem", &pem.certificate)),
        format!("--tls-key={}", file("key.pem", &pem.key)),
        format!("--ca-cert={}", file("ca.pem", authority)),
        format!("--jwt-secret-file={}", file("secret", secret)),
    ]
}

fn now() -> u64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("after 1970");
    u64::try_from(now.as_millis()).expect("fits in u64")
}

#[test]
fn attack_9_a_short_jwt_secret_prevents_startup() {
    let home = tempfile::tempdir().expect("a temporary directory can be made");
    let (pem, authority) = issue_certificate("127.0.0.1", now());
    let flags = tls_flags(home.path(), &pem, &authority, "guess-me");
    let start = ["start", "--broker-addr=127.0.0.1:0", "--http-addr=127.0.0.1:0", "--data-dir"];
    let dir = home.path().join("data").display().to_string();
    let flags = flags.iter().map(String::as_str);
    let run = danube(&start.into_iter().chain([dir.as_str()]).chain(flags).collect::<Vec<_>>());
    assert!(run.code == 2 && run.stderr.contains("8 bytes"), "{run:?}");
    assert!(!run.stderr.contains("guess-me"), "{run:?}");
}

#[test]
fn attack_17_an_invalid_certificate_does_not_replace_the_current_one() {
    let home = tempfile::tempdir().expect("a temporary directory can be made");
    let [cert, key] = ["cert.pem", "key.pem"].map(|name| home.path().join(name));
    let now = now();
    let host = "127.0.0.1";
    let (first, authority) = issue_certificate(host, now);
    let flags = tls_flags(home.path(), &first, &authority, &"k".repeat(32));
    let node = Node::start_under(&[ENV, OPEN_METRICS], &flags.each_ref().map(String::as_str));
    let presented = || {
        let stream = TcpStream::connect(address(&node.addresses().broker)).expect("it listens");
        let stream = handshake(stream, authority.as_bytes(), host).expect("a trusted certificate");
        stream.conn.peer_certificates().expect("a certificate")[0].to_vec()
    };
    let der = |pem: &PemKeyPair| {
        let read = CertificateDer::from_pem_slice(pem.certificate.as_bytes());
        read.expect("a certificate").to_vec()
    };
    assert_eq!(presented(), der(&first));

    let (second, _) = issue_certificate(host, now);
    let half = &second.certificate[..second.certificate.len() / 2];
    for (refused, certificate) in [(1.0, "garbage"), (2.0, half), (3.0, &second.certificate)] {
        write(&cert, certificate).expect("it can be written");
        node.signal(Signal::HUP);
        while metric(&node, "danube_tls_certificates_refused_total") < refused {
            std::thread::yield_now();
        }
        assert_eq!(presented(), der(&first), "{certificate}");
    }
    write(&key, &*second.key).expect("it can be written");
    node.signal(Signal::HUP);
    while presented() != der(&second) {
        std::thread::yield_now();
    }
    assert!(metric(&node, "danube_tls_certificate_days_left") > 360.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(target_os = "linux"), ignore = "only Linux has the address 127.0.0.2")]
async fn attack_18_half_open_connections_do_not_lock_out_other_clients() {
    let wrapper = [ENV, OPEN_METRICS, SH, "-c", "ulimit -n 256 && exec \"$@\"", "sh"];
    let node = block_in_place(|| Node::start_under(&wrapper, &["--auth-mode", "auto-tls"]));
    let at: SocketAddr = address(&node.addresses().broker).parse().expect("an address");
    let ca = read(node.data_dir().join("tls/ca.pem")).expect("readable");
    // Open more connections than the total limit on pending handshakes.
    let idle = block_in_place(|| {
        (0..100).map(|_| TcpStream::connect(at).expect("it listens")).collect::<Vec<_>>()
    });
    let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
    socket.bind((Ipv4Addr::new(127, 0, 0, 2), 0).into()).expect("another address of this machine");
    let other = within("a connection", socket.connect(at)).await.expect("it listens");
    block_in_place(|| {
        let other = other.into_std().expect("a socket");
        other.set_nonblocking(false).expect("a socket");
        let response = http_get(
            handshake(other, &ca, &at.ip().to_string()).expect("another address is accepted"),
            "/",
        );
        assert!(response.contains("This port serves gRPC"), "{response}");
        let refused = metric(&node, "danube_tls_handshakes_failed_total{reason=\"too_many\"}");
        assert!(refused > 50.0, "{refused}");
    });
    drop(idle);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attack_18_giant_headers_are_refused_and_a_long_token_is_not() {
    let node = block_in_place(Node::start);
    let mut wire = Wire::connect(&node.addresses().broker).await;
    let with_header = |len: usize| {
        let mut request = Request::new(danube_wire::proto::danube::ProducerRequest::default());
        request.metadata_mut().insert("authorization", "x".repeat(len).parse().expect("text"));
        request
    };
    // INVALID_ARGUMENT shows that the request passed the transport and reached the handler.
    let read = within("a response", wire.producers.create_producer(with_header(9 << 10))).await;
    assert_eq!(read.expect_err("it names no topic").code(), Code::InvalidArgument);
    let giant = within("a response", wire.producers.create_producer(with_header(1 << 20))).await;
    assert_ne!(giant.expect_err("it is too long").code(), Code::InvalidArgument);
    let mut other = Wire::connect(&node.addresses().broker).await;
    other.create_producer("/default/t", "p").await.expect("others are served");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attack_18_compressed_requests_are_rejected() {
    let node = block_in_place(Node::start);
    let mut wire = Wire::connect(&node.addresses().broker).await;
    let mut request = Request::new(danube_wire::proto::danube::ProducerRequest::default());
    request.metadata_mut().insert("grpc-encoding", "gzip".parse().expect("text"));
    let refused = within("a response", wire.producers.create_producer(request)).await;
    assert_eq!(refused.expect_err("compression is not supported").code(), Code::Unimplemented);
}

#[test]
fn attack_18_http2_rapid_reset_closes_the_connection() {
    let node = Node::start();
    let frame = |kind: u8, flags: u8, stream: u32, payload: &[u8]| {
        let len = u32::try_from(payload.len()).expect("short").to_be_bytes();
        let head = [&len[1..], &[kind, flags], &stream.to_be_bytes()].concat();
        [&head, payload].concat()
    };
    let mut sent = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    sent.extend(frame(4, 0, 0, &[]));
    for stream in (1..2_000).step_by(2) {
        // A complete `GET /` for host `a`, followed by RST_STREAM with CANCEL.
        sent.extend(frame(1, 5, stream, &[0x82, 0x86, 0x84, 0x41, 1, b'a']));
        sent.extend(frame(3, 0, stream, &8_u32.to_be_bytes()));
    }
    let mut stream = TcpStream::connect(address(&node.addresses().broker)).expect("it listens");
    // The broker may close the connection during or after the write.
    let _ = stream.write_all(&sent);
    let mut response = Vec::new();
    let _ = stream.read_to_end(&mut response);
    // GOAWAY ends with the reason: ENHANCE_YOUR_CALM.
    let calm = response.windows(4).any(|bytes| bytes == 11_u32.to_be_bytes());
    assert!(calm, "{response:?}");
    assert!(get(&node.addresses().broker).starts_with("HTTP/1.1 404"), "others are served");
}

#[test]
fn invalid_auth_settings_prevent_startup() {
    let home = tempfile::tempdir().expect("a temporary directory can be made");
    let dir = home.path().join("data").display().to_string();
    let start = |flags: &[&str], environment: &[(&str, &str)]| {
        let listen =
            ["start", "--data-dir", &dir, "--broker-addr=127.0.0.1:0", "--http-addr=127.0.0.1:0"];
        danube_with(&[&listen, flags].concat(), environment)
    };
    let canary = "canary-canary-canary";
    let secret = canary.repeat(2);
    for (flags, environment, expected) in [
        (&["--tls-cert=c.pem"][..], &[][..], "requires auth mode `tls`, but the mode is `none`"),
        (&["--auth-mode=tls"], &[], "needs --tls-cert"),
        (&["--auth-mode=tsl"], &[], "is not a valid mode"),
        (&["--auth-mode=auto-tls", "--insecure"], &[], "requires auth mode `none`"),
        (&["--auth-mode=auto-tls"], &[("DANUBE_CLUSTER_SECRET", canary)], "20 characters"),
        (
            &["--auth-mode=tls", "--tls-cert=/nowhere/c", "--tls-key=k", "--jwt-secret", &secret],
            &[],
            "cannot read /nowhere/c",
        ),
    ] {
        let run = start(flags, environment);
        assert!(run.code == 2 && run.stderr.contains(expected), "{flags:?} {run:?}");
        assert!(!run.stderr.contains(canary), "{run:?}");
    }
}
