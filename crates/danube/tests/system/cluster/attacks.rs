//! Peer authentication, request forwarding and token revocation in a secured cluster.

use super::{Cluster, raft_address};
use crate::harness::{Node, command, danube};
use crate::wire::within;
use danube_keys::{BrokerTrust, TokenKey};
use danube_wire::connect::{Channel, Connector, Credentials, Token};
use danube_wire::peer::Empty;
use danube_wire::proto::danube::consumer_service_client::ConsumerServiceClient;
use danube_wire::proto::danube::{ConsumerRequest, ReceiveRequest};
use danube_wire::unary::Client;
use rcgen::ExtendedKeyUsagePurpose::{self, ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};
use std::fs::{read, write};
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use tonic::{Code, Request, Status};

const RELAY: &str = "/danube.peer.v1.Peer/Relay";
const REPLICATE_STREAM: &str = "/danube.peer.v1.Peer/ReplicateStream";
const ADOPT: &str = "/danube.peer.v1.Peer/Adopt";
const AWAY: &str = "/danube.peer.v1.Peer/Away";
const CONSENSUS: &str = "/danube.peer.v1.Peer/Consensus";
const INSPECT: &str = "/danube.peer.v1.Peer/Inspect";
const LOAD: &str = "/danube.peer.v1.Peer/Load";
const PUBLISH: &str = "/danube.peer.v1.Peer/Publish";
const TAKE: &str = "/danube.peer.v1.Peer/Take";
const TAKE_MANY: &str = "/danube.peer.v1.Peer/TakeMany";
const TUNNEL: &str = "/danube.peer.v1.Peer/Tunnel";

const SECRET: &str = "what-the-brokers-of-this-test-sign-with";
pub(super) const SERVER_AND_CLIENT: &[ExtendedKeyUsagePurpose] = &[ServerAuth, ClientAuth];
const JOBS: &str = "/default/jobs";

/// A PEM certificate and its private key.
type Identity = (Vec<u8>, Vec<u8>);

/// A certificate authority that also issues certificates to non-brokers, like a corporate CA.
pub(super) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pub pem: Vec<u8>,
}

impl Authority {
    pub(super) fn new() -> Authority {
        let mut params = CertificateParams::default();
        let key = KeyPair::generate().expect("a key");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Authority {
            pem: params.self_signed(&key).expect("signed").pem().into(),
            issuer: Issuer::new(params, key),
        }
    }

    pub(super) fn issue(
        &self,
        name: &str,
        usages: &[ExtendedKeyUsagePurpose],
        until_year: i32,
    ) -> Identity {
        let mut params = CertificateParams::new([name.to_owned()]).expect("a name");
        let key = KeyPair::generate().expect("a key");
        params.extended_key_usages = usages.into();
        params.not_after = date_time_ymd(until_year, 1, 1);
        (
            params.signed_by(&key, &self.issuer).expect("signed").pem().into(),
            key.serialize_pem().into(),
        )
    }
}

fn peer_credential(ca: &[u8], secret: &[u8], host: &str) -> String {
    let key = TokenKey::new(&secret.to_vec().into()).expect("long enough");
    BrokerTrust::new(ca, key).expect("an authority").peer_credential(host)
}

async fn connect(url: &str, credentials: Credentials, credential: Option<&str>) -> Channel {
    let introduction = credential.map(|text| std::sync::Arc::new(text.parse().expect("text")));
    Connector { credentials, introduction, ..Connector::default() }
        .connect(url)
        .await
        .expect("the broker is listening")
}

async fn call(channel: Channel, path: &'static str) -> Result<(), Status> {
    Client::new(channel).call::<_, Empty>(path, Request::new(Empty::default())).await.map(drop)
}

/// Subscribes with the headers that mark a request as forwarded by a broker, both this project's
/// and the upstream project's.
async fn subscribe(channel: Channel, topic: &str, name: &str) -> Result<u64, Status> {
    let consumer_name = name.to_owned();
    let subscription = name.to_owned();
    let mut request = Request::new(ConsumerRequest {
        topic_name: topic.into(),
        consumer_name,
        subscription,
        ..Default::default()
    });
    for (header, value) in
        [("x-danube-internal-broker", "broker/1"), ("x-danube-client-address", "10.9.8.7")]
    {
        request.metadata_mut().insert(header, value.parse().expect("text"));
    }
    Ok(ConsumerServiceClient::new(channel).subscribe(request).await?.into_inner().consumer_id)
}

#[track_caller]
fn refused<T: std::fmt::Debug>(result: Result<T, Status>, code: Code, reason: &str) {
    let status = result.expect_err(reason);
    assert!(status.code() == code && status.message().contains(reason), "{reason}: {status:?}");
}

impl Cluster {
    fn file(&self, name: &str) -> Vec<u8> {
        read(self.secret(name)).expect("the broker created the file")
    }

    fn credentials(&self, token: Option<&str>) -> Credentials {
        Credentials {
            ca: Some(self.file("ca.pem")),
            token: token.map(Token::fixed),
            ..Credentials::default()
        }
    }

    fn until_audited(&self, at: usize, expected: &str) -> String {
        let tail = format!("security audit tail -n 100 --broker-id {} --output json", self.ids[at]);
        self.until(expected, |cluster| cluster.ctl(&tail).stdout.contains(expected));
        self.ok(&tail)
    }

    /// Starts a secured cluster with one topic. Also returns a token that may consume from it.
    fn with_consumer() -> (Cluster, String) {
        let mut cluster = Cluster::start_with_security(true);
        cluster.ok(&format!("topics create {JOBS} --intent task_queue"));
        cluster.ok(
            "security bindings create b --principal-type service_account --principal-name ann \
             --roles consumer --scope cluster",
        );
        for at in 0..3 {
            cluster.ctl_target = at;
            cluster.until("the role binding is replicated", |cluster| {
                cluster.ok("security bindings list").contains(":ann")
            });
        }
        let token = cluster.ok("security tokens issue --subject ann");
        (cluster, token)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn attack_14_the_peer_port_accepts_only_broker_certificates() {
    let authority = Authority::new();
    let home = tempfile::tempdir().expect("a directory");
    let raft = raft_address();
    let (host, _) = raft.rsplit_once(':').expect("a port");
    let file = |name: &str, content: &[u8]| {
        write(home.path().join(name), content).expect("written");
        home.path().join(name).display().to_string()
    };
    let flags = |usages| {
        let (certificate, key) = authority.issue(host, usages, 2200);
        let certificate = file("cert", &certificate);
        let key = file("key", &key);
        let ca = file("ca", &authority.pem);
        format!(
            "--raft-addr {raft} --auth-mode tls --tls-cert {certificate} --tls-key {key} --ca-cert \
             {ca} --jwt-secret {SECRET} --super-admins ann"
        )
    };
    let start = format!(
        "start --data-dir {}/data --broker-addr {host}:0 --http-addr {host}:0 {}",
        home.path().display(),
        flags(&[ServerAuth])
    );
    let run = danube(&start.split(' ').collect::<Vec<_>>());
    assert!(
        run.code != 0 && run.stderr.contains("must allow both server and client authentication"),
        "{run:?}"
    );
    let _node = Node::start_with(&flags(SERVER_AND_CLIENT).split(' ').collect::<Vec<_>>());

    let call_peer = async |identity, credential: &str| {
        let credentials =
            Credentials { ca: Some(authority.pem.clone()), identity, ..Credentials::default() };
        call(connect(&raft, credentials, Some(credential)).await, CONSENSUS).await
    };
    let good = authority.issue("two", SERVER_AND_CLIENT, 2200);
    let credential = peer_credential(&authority.pem, SECRET.as_bytes(), "two");
    call_peer(Some(good.clone()), &credential)
        .await
        .expect("a valid broker certificate is accepted");
    for (identity, reason) in [
        (None, "no TLS client certificate"),
        (Some(authority.issue("two", &[ClientAuth], 2200)), "must allow both"),
        (Some(authority.issue("two", SERVER_AND_CLIENT, 2020)), "has expired or is not valid yet"),
        (Some(Authority::new().issue("two", SERVER_AND_CLIENT, 2200)), "not issued by"),
        (Some(authority.issue("printer", SERVER_AND_CLIENT, 2200)), "not valid for this host name"),
    ] {
        refused(call_peer(identity, &credential).await, Code::Unauthenticated, reason);
    }
    let printer = Some(authority.issue("printer", SERVER_AND_CLIENT, 2200));
    refused(
        call_peer(printer, &credential.replacen("two", "printer", 1)).await,
        Code::Unauthenticated,
        "secret",
    );
    refused(
        call_peer(Some(good), &peer_credential(&authority.pem, &[7; 32], "two")).await,
        Code::Unauthenticated,
        "secret",
    );
    let plain = connect(&raft, Credentials::default(), Some(&credential)).await;
    for path in [CONSENSUS, RELAY, REPLICATE_STREAM] {
        refused(
            call(plain.clone(), path).await,
            Code::Unauthenticated,
            "no TLS client certificate",
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn attacks_13_15_and_25_forwarding_requires_a_broker_identity_and_the_client_token() {
    let (mut cluster, ann) = Cluster::with_consumer();
    let eve = cluster.ok("security tokens issue --subject eve");
    let admin = String::from_utf8(cluster.file("bootstrap_admin.token")).expect("text");
    let forged = danube(&[
        "ctl",
        "security",
        "tokens",
        "create",
        "--subject",
        "ann",
        "--secret-key",
        SECRET,
    ])
    .stdout;
    let credential =
        peer_credential(&cluster.file("ca.pem"), &cluster.file("jwt.secret"), "localhost");
    let owner = cluster.owner(JOBS);
    let gateway = (owner + 1) % 3;
    for at in [owner, gateway] {
        for token in [None, Some(&*admin)] {
            let client = connect(
                &cluster.nodes[at].addresses().broker,
                cluster.credentials(token),
                Some(&credential),
            )
            .await;
            for topic in [JOBS, "/default/none"] {
                refused(
                    subscribe(client.clone(), topic, "s").await,
                    Code::Unauthenticated,
                    "not a broker",
                );
            }
            for path in [TAKE, TAKE_MANY, ADOPT, PUBLISH, LOAD, AWAY, TUNNEL, INSPECT] {
                refused(call(client.clone(), path).await, Code::Unauthenticated, "not a broker");
            }
        }
        assert!(
            !cluster.until_audited(at, INSPECT).contains("10.9.8.7"),
            "a client address header from a non-broker was trusted"
        );
    }

    let forward = async |token| {
        let identity = Some((cluster.file("cert.pem"), cluster.file("key.pem")));
        let credentials = Credentials { identity, ..cluster.credentials(token) };
        subscribe(
            connect(&cluster.nodes[owner].addresses().broker, credentials, Some(&credential)).await,
            JOBS,
            "s",
        )
        .await
    };
    refused(forward(None).await, Code::Unauthenticated, "requires a token");
    refused(forward(Some(&forged)).await, Code::Unauthenticated, "not signed");
    refused(forward(Some(&eve)).await, Code::PermissionDenied, "lacks Consume");
    forward(Some(&ann)).await.expect("ann may consume");
    cluster.until_audited(owner, "10.9.8.7");

    // Authorization comes first. Otherwise a request for a topic whose owner is unreachable would
    // wait, and its error would disclose that broker.
    cluster.nodes[owner].kill();
    cluster.avoid(owner);
    cluster.until_declared_dead(owner);
    for (token, code) in [(None, Code::Unauthenticated), (Some(&*eve), Code::PermissionDenied)] {
        let client =
            connect(&cluster.nodes[gateway].addresses().broker, cluster.credentials(token), None)
                .await;
        refused(subscribe(client, JOBS, "s").await, code, "");
    }
}

#[test]
fn attack_19_a_broker_with_a_wrong_or_missing_secret_cannot_join_and_logs_why() {
    let raft = raft_address();
    let home = tempfile::tempdir().expect("a directory");
    let _node = Node::start_with(&["--raft-addr", &raft, "--auth-mode", "auto-tls"]);
    for (name, mode, secret) in
        [("other", "auto-tls", Some(SECRET)), ("own", "auto-tls", None), ("open", "none", None)]
    {
        let line = format!(
            "start --broker-addr 127.0.0.1:0 --http-addr 127.0.0.1:0 --raft-addr {} --seed-nodes \
             {raft} --auth-mode {mode} --data-dir",
            raft_address()
        );
        let mut joiner = command();
        joiner
            .args(line.split(' '))
            .arg(home.path().join(name))
            .envs(secret.map(|secret_text| ("DANUBE_CLUSTER_SECRET", secret_text)));
        let mut joiner = joiner.stderr(Stdio::piped()).spawn().expect("it was built");
        let mut lines =
            BufReader::new(joiner.stderr.take().expect("piped")).lines().map_while(Result::ok);
        let log_line = lines.find(|line| {
            line.contains("do not trust")
                || line.contains("replicate the catalog")
                || line.contains("ready")
        });
        joiner.kill().and_then(|()| joiner.wait()).expect("the child process can be reaped");
        assert!(
            log_line.as_ref().is_some_and(|log_line| log_line.contains("DANUBE_CLUSTER_SECRET")),
            "{name}: {log_line:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn attack_10_token_revocation_ends_streams_on_all_brokers() {
    let (cluster, ann) = Cluster::with_consumer();
    let mut open = Vec::new();
    for (at, node) in cluster.nodes.iter().enumerate() {
        let client = connect(&node.addresses().broker, cluster.credentials(Some(&ann)), None).await;
        let consumer_id =
            subscribe(client.clone(), JOBS, &format!("s{at}")).await.expect("ann may consume");
        let messages = ConsumerServiceClient::new(client.clone())
            .receive_messages(ReceiveRequest { request_id: 1, consumer_id })
            .await;
        open.push((client, messages.expect("ann may consume").into_inner()));
    }
    cluster.ok(&format!("topics publish {JOBS} --message first"));
    for (_, messages) in &mut open {
        within("a message", messages.message()).await.expect("it is open");
    }
    let begun = std::time::Instant::now();
    cluster.ok("security tokens revoke --subject ann");
    for (node, (_client, mut messages)) in cluster.nodes.iter().zip(open) {
        let end = within("the end of the stream", messages.message())
            .await
            .expect_err("the token is revoked");
        assert!(end.message().contains("revoked"), "{end:?}");
        // The broker is about to close the old connection.
        let client = connect(&node.addresses().broker, cluster.credentials(Some(&ann)), None).await;
        refused(subscribe(client, JOBS, "again").await, Code::Unauthenticated, "revoked");
    }
    println!("all streams ended {:?} after the command was started", begun.elapsed());
}
