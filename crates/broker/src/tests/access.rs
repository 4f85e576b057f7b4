//! Authorization of every RPC, and termination of open streams when access is lost.

mod limits;
mod tenants;

use crate::broker::Broker;
use crate::{BrokerOptions, Quota, SecurityOptions};
use axum::http::{HeaderValue, Method, Request, Version, header};
use danube_broker_access::shares::Holder;
use danube_broker_telemetry::Clock;
use danube_catalog::AUDIT_TOPIC;
use danube_catalog::access::{CALLS, Permission, Resource};
use danube_catalog::change::{Change, CreateBinding, CreateRole, DeleteBinding, RevokeSubject};
use danube_catalog::security::{Binding, Permissions, Principal, PrincipalKind, Role, Scope};
use danube_core::name::{BindingId, PrincipalName, ProducerName, RoleName};
use danube_core::{ProducerId, TopicName};
use danube_keys::{AuditChain, TokenKey};
use danube_wire::connect::{Channel, Connector};
use danube_wire::proto::control::control_client::ControlClient;
use danube_wire::proto::danube as proto;
use danube_wire::proto::danube::consumer_service_client::ConsumerServiceClient;
use danube_wire::proto::danube_admin::security_admin_client::SecurityAdminClient;
use danube_wire::proto::danube_admin::topic_admin_client::TopicAdminClient;
use danube_wire::proto::stream::stream_client::StreamClient;
use danube_wire::proto::{control, danube_admin as admin, stream};
use danube_wire::record;
use danube_wire::unary::Message;
use std::collections::BTreeSet;
use std::time::Duration;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::{Code, Status};

const TOPIC: &str = "/default/t";
/// A dead-letter topic that several topics share.
const DEAD_LETTERS: &str = "/default/letters";
/// Generous timeout for slow machines; reached only if a response never arrives.
const TIMEOUT: Duration = Duration::from_secs(60);
/// A token lifetime that is longer than any test.
const LONG_MS: u64 = 600_000;

struct Fixture {
    broker: Broker,
    key: TokenKey,
    channel: Channel,
    _dir: tempfile::TempDir,
}

fn principal(name: &str) -> Principal {
    let name = PrincipalName::parse(name).expect("well formed");
    Principal { kind: PrincipalKind::User, name }
}

fn binding(who: &str, role: &str, scope: &Scope) -> Binding {
    Binding {
        id: BindingId::parse(&format!("{who}-{role}")).expect("well formed"),
        principal: principal(who),
        roles: [RoleName::parse(role).expect("well formed")].into(),
        scope: scope.clone(),
    }
}

fn with<T>(authorization: &str, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert("authorization", authorization.parse().expect("text"));
    request
}

impl Fixture {
    async fn open() -> Fixture {
        Fixture::with_quota(Quota::default()).await
    }

    async fn with_quota(quota: Quota) -> Fixture {
        let dir = tempfile::tempdir().expect("a directory");
        let key = TokenKey::new(&vec![7; 32].into()).expect("long enough");
        let super_admins = vec![principal("root").name];
        let tokens = Some(key.clone());
        let security =
            SecurityOptions { tokens, super_admins, quota, ..SecurityOptions::default() };
        let options = BrokerOptions { security, ..BrokerOptions::local(dir.path()) };
        let broker = Broker::start(options, |_| {}).await.expect("starts");
        let url = format!("http://{}", broker.addresses().broker);
        let channel = Connector::default().connect(&url).await.expect("connects");
        Fixture { broker, key, channel, _dir: dir }
    }

    async fn change(&self, change: impl Into<Change>) {
        self.broker.parts().catalog.commit(change).await.expect("committed");
    }

    async fn bind(&self, who: &str, role: &str, scope: &Scope) {
        self.change(CreateBinding { binding: binding(who, role, scope) }).await;
    }

    /// Returns an `authorization` header value for the user `who`, valid for `ttl_ms`.
    fn bearer(&self, who: &str, ttl_ms: u64) -> String {
        let issued = self.key.issue(principal(who), Clock::wall(), ttl_ms, true);
        format!("Bearer {}", issued.token)
    }

    fn request<T>(&self, who: &str, message: T) -> tonic::Request<T> {
        with(&self.bearer(who, LONG_MS), message)
    }

    /// Calls the RPC at `path` with an empty message. Returns the status code if the call ends
    /// without a response message, as a rejected call does.
    async fn call(&self, path: &'static str, authorization: Option<&str>) -> Option<Code> {
        self.call_with(path, authorization, &[]).await
    }

    async fn call_with(
        &self,
        path: &'static str,
        authorization: Option<&str>,
        message: &[u8],
    ) -> Option<Code> {
        let frame = [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat();
        let mut request = Request::new(Body::new(axum::body::Body::from(frame)));
        *request.method_mut() = Method::POST;
        *request.version_mut() = Version::HTTP_2;
        *request.uri_mut() = path.parse().expect("a path");
        let headers = request.headers_mut();
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        if let Some(value) = authorization {
            headers.insert(header::AUTHORIZATION, value.parse().expect("text"));
        }
        let mut channel = self.channel.clone();
        std::future::poll_fn(|cx| channel.poll_ready(cx)).await.expect("connected");
        let response = tokio::time::timeout(TIMEOUT, channel.call(request)).await;
        let response = response.unwrap_or_else(|_| panic!("{path} timed out")).expect("a response");
        Status::from_header_map(response.headers()).map(|status| status.code())
    }
}

#[tokio::test]
async fn attack_20_every_rpc_requires_its_permission() {
    let fixture = Fixture::open().await;
    let name = |text: String| RoleName::parse(&text).expect("well formed");
    for permission in Permission::ALL {
        let others = Permission::ALL.into_iter().filter(|other| *other != permission);
        let others: Vec<Permission> = others.collect();
        for (role, granted) in [("with", vec![permission]), ("without", others)] {
            let role = format!("{role}-{}", permission.as_str());
            let permissions = Permissions::of(&granted);
            let created = Role { name: name(role.clone()), permissions };
            fixture.change(CreateRole { role: created, super_admins: vec![] }).await;
            fixture.bind(&role, &role, &Scope::Cluster).await;
        }
    }
    // Any of several permissions allows these calls.
    let choices: [(&str, &[Permission]); 4] = [
        ("ReadSteps", &[Permission::Consume, Permission::ReadPayload]),
        ("ExportTasks", &[Permission::Consume, Permission::ReadPayload]),
        ("GetTopicSchema", &[Permission::Produce, Permission::ManageSchema]),
        (
            "ResolveTask",
            &[
                Permission::Produce,
                Permission::Consume,
                Permission::ReadPayload,
                Permission::ManageTopic,
            ],
        ),
    ];
    for (method, accepted) in choices {
        let others = Permission::ALL.into_iter().filter(|other| !accepted.contains(other));
        let permissions = Permissions::of(&others.collect::<Vec<_>>());
        let role = format!("without-{method}");
        let created = Role { name: name(role.clone()), permissions };
        fixture.change(CreateRole { role: created, super_admins: vec![] }).await;
        fixture.bind(&role, &role, &Scope::Cluster).await;
    }
    for row in CALLS {
        let permission = row.permission.as_str();
        let code_for = async |token: Option<&str>| fixture.call(row.call, token).await;
        for wrong in [None, Some("Bearer x"), Some("Basic cm9vdDpyb290"), Some("")] {
            assert_eq!(
                code_for(wrong).await,
                Some(Code::Unauthenticated),
                "{} {wrong:?}",
                row.call
            );
        }
        let needs_none = row.resource == Resource::Caller;
        let choice = choices.iter().find(|(method, _)| row.call.ends_with(&format!("/{method}")));
        let lacks = choice.map_or(permission, |(method, _)| method);
        for who in ["nobody", &format!("without-{lacks}")].into_iter().filter(|_| !needs_none) {
            let code = code_for(Some(&fixture.bearer(who, LONG_MS))).await;
            assert_eq!(code, Some(Code::PermissionDenied), "{} as {who}", row.call);
        }
        for who in ["root", &format!("with-{permission}")] {
            let code = code_for(Some(&fixture.bearer(who, LONG_MS))).await;
            let is_authorized =
                !matches!(code, Some(Code::Unauthenticated | Code::PermissionDenied));
            assert!(is_authorized, "{} as {who}: {code:?}", row.call);
        }
    }
}

/// Two open streams on the test topic: a native one with a producer, and a consumer of the
/// compatible API.
struct Streams {
    native: tonic::Streaming<stream::BrokerFrame>,
    _requests: tokio::sync::mpsc::Sender<stream::ClientFrame>,
    compatible: tonic::Streaming<proto::StreamMessage>,
}

impl Streams {
    async fn open(fixture: &Fixture, who: &str, ttl_ms: u64) -> Streams {
        let authorization = &fixture.bearer(who, ttl_ms);
        let (requests, outgoing) = tokio::sync::mpsc::channel(4);
        let open = stream::OpenProducer {
            producer: 1,
            topic: TOPIC.to_owned(),
            producer_name: "p".to_owned(),
            ..Default::default()
        };
        let frame = stream::ClientFrame { open_producers: vec![open], ..Default::default() };
        requests.send(frame).await.expect("open");
        let outgoing = tokio_stream::wrappers::ReceiverStream::new(outgoing);
        let mut streams = StreamClient::new(fixture.channel.clone());
        let mut native =
            streams.session(with(authorization, outgoing)).await.expect("authorized").into_inner();
        let response = native.message().await.expect("no error").expect("a response");
        assert_eq!(response.producers_opened.len(), 1, "{response:?}");
        let mut consumers = ConsumerServiceClient::new(fixture.channel.clone());
        let subscribe = proto::ConsumerRequest {
            topic_name: TOPIC.to_owned(),
            consumer_name: who.to_owned(),
            subscription: who.to_owned(),
            ..Default::default()
        };
        let consumer = consumers.subscribe(with(authorization, subscribe)).await.expect("allowed");
        let consumer_id = consumer.into_inner().consumer_id;
        let receive = proto::ReceiveRequest { request_id: 1, consumer_id };
        let compatible = consumers.receive_messages(with(authorization, receive)).await;
        let compatible = compatible.expect("allowed").into_inner();
        Streams { native, _requests: requests, compatible }
    }

    /// Waits for the broker to end both streams with `UNAVAILABLE`, which makes clients reconnect.
    /// Returns the status message.
    async fn end(mut self) -> String {
        let ended = async {
            let native = loop {
                if let Err(status) = self.native.message().await {
                    break status;
                }
            };
            (native, self.compatible.message().await.expect_err("the stream ends with an error"))
        };
        let (native, compatible) =
            tokio::time::timeout(TIMEOUT, ended).await.expect("both streams end");
        assert_eq!((native.code(), compatible.code()), (Code::Unavailable, Code::Unavailable));
        assert_eq!(native.message(), compatible.message());
        native.message().to_owned()
    }
}

#[tokio::test]
async fn attacks_10_and_11_open_streams_end_when_access_is_lost() {
    let fixture = Fixture::open().await;
    let scope = Scope::parse("topic", TOPIC).expect("well formed");
    for role in ["producer", "consumer"] {
        fixture.bind("ann", role, &scope).await;
        fixture.bind("bob", role, &scope).await;
    }
    let anns = Streams::open(&fixture, "ann", LONG_MS).await;
    let bobs = Streams::open(&fixture, "bob", LONG_MS).await;
    for role in ["producer", "consumer"] {
        let binding = binding("ann", role, &scope).key();
        fixture.change(DeleteBinding { binding, super_admins: vec![] }).await;
    }
    assert!(anns.end().await.contains("changed"));

    let subject = principal("bob").name;
    let before = fixture.bearer("bob", LONG_MS);
    fixture.change(RevokeSubject { subject, super_admins: vec![] }).await;
    assert!(bobs.end().await.contains("revoked"));
    let code = fixture.call(CALLS[0].call, Some(&before)).await;
    assert_eq!(code, Some(Code::Unauthenticated));

    fixture.bind("eve", "admin", &Scope::Cluster).await;
    // The token expires on the wall clock, and must outlast the opening on a starved machine.
    let eves = Streams::open(&fixture, "eve", 10_000).await;
    assert!(eves.end().await.contains("expired"));
}

#[tokio::test]
async fn attacks_22_and_25_an_unauthorized_caller_cannot_create_or_discover_topics() {
    let fixture = Fixture::open().await;
    let scope = Scope::parse("topic", "/default/a/**").expect("well formed");
    for role in ["producer", "consumer"] {
        fixture.bind("ann", role, &scope).await;
    }
    let mut producers =
        proto::producer_service_client::ProducerServiceClient::new(fixture.channel.clone());
    let mut create = async |who: &str, topic: &str| {
        let request = proto::ProducerRequest {
            topic_name: topic.to_owned(),
            producer_name: "p".to_owned(),
            ..Default::default()
        };
        producers.create_producer(fixture.request(who, request)).await.map_err(|s| s.code())
    };
    for (who, topic) in
        [("ann", "/default/b"), ("ann", "/default/ab-part-1"), ("bob", "/default/a/x")]
    {
        assert_eq!(create(who, topic).await.err(), Some(Code::PermissionDenied), "{who} {topic}");
    }
    let view = fixture.broker.parts().catalog.view();
    let created: Vec<&str> = view.topics().map(|(name, _)| name.as_str()).collect();
    assert_eq!(created, [AUDIT_TOPIC], "only the broker's audit topic exists");
    assert!(create("ann", "/default/a/x").await.is_ok());
    assert!(create("root", "/default/b").await.is_ok());

    // An existing topic and a missing one produce the same error.
    let mut discovery = proto::discovery_client::DiscoveryClient::new(fixture.channel.clone());
    let mut errors = BTreeSet::new();
    for topic in ["/default/b", "/default/c"] {
        let lookup = proto::TopicLookupRequest { request_id: 1, topic: topic.to_owned() };
        let status = discovery.topic_lookup(fixture.request("ann", lookup)).await.expect_err(topic);
        assert_eq!(status.code(), Code::PermissionDenied);
        errors.insert(status.message().replace(topic, "T"));
    }
    assert_eq!(errors.len(), 1, "{errors:?}");

    let mut control = ControlClient::new(fixture.channel.clone());
    let list = control::ListTopicsRequest::default();
    let seen =
        control.list_topics(fixture.request("ann", list)).await.expect("allowed").into_inner();
    let seen: Vec<String> = seen.topics.into_iter().map(|topic| topic.name).collect();
    assert_eq!(seen, ["/default/a/x"]);
}

#[tokio::test]
async fn the_audit_log_has_changes_and_denials_and_cannot_be_changed() {
    let fixture = Fixture::open().await;
    let mut topics = TopicAdminClient::new(fixture.channel.clone());
    let named = |name: &str| admin::TopicRequest { name: name.to_owned() };
    let create = admin::NewTopicRequest { name: TOPIC.to_owned(), ..Default::default() };
    topics.create_topic(fixture.request("root", create)).await.expect("allowed");
    let denied =
        topics.delete_topic(fixture.request("bob", named(TOPIC))).await.expect_err("denied");
    assert_eq!(denied.code(), Code::PermissionDenied);
    topics.delete_topic(fixture.request("root", named(TOPIC))).await.expect("allowed");
    let binding = admin::BindingDefinition {
        id: "b".to_owned(),
        principal_type: "user".to_owned(),
        principal_name: "bob".to_owned(),
        role_names: vec!["producer".to_owned()],
        scope: "cluster".to_owned(),
        ..Default::default()
    };
    let bind = admin::CreateBindingRequest { binding: Some(binding) };
    let mut security = SecurityAdminClient::new(fixture.channel.clone());
    security.create_binding(fixture.request("root", bind)).await.expect("allowed");
    let path = "/danube.stream.v1.Stream/Session";
    let eve = fixture.bearer("eve", LONG_MS);
    assert_eq!(fixture.call(path, Some(&eve)).await, Some(Code::PermissionDenied));
    assert_eq!(fixture.call(CALLS[0].call, None).await, Some(Code::Unauthenticated));
    for (who, name) in [("root", AUDIT_TOPIC), ("root", "/system/audit-part-0")] {
        let status = topics.delete_topic(fixture.request(who, named(name))).await;
        assert_eq!(status.map_err(|status| status.code()).err(), Some(Code::PermissionDenied));
    }

    let mut control = ControlClient::new(fixture.channel.clone());
    let peek = control::PeekMessagesRequest {
        name: AUDIT_TOPIC.to_owned(),
        limit: 100,
        ..Default::default()
    };
    let lines =
        control.peek_messages(fixture.request("root", peek)).await.expect("allowed").into_inner();
    let mut chain = AuditChain::default();
    let entries = lines.messages.iter().map(|message| {
        let line = chain.verify_next(&message.payload).expect("the line that follows").entry;
        let (_, method) = line.call.rsplit_once('/').expect("a call");
        format!("{} {method} {}: {}", line.who.as_deref().unwrap_or("?"), line.on, line.outcome)
    });
    assert_eq!(
        entries.collect::<Vec<_>>(),
        [
            "user:root CreateTopic topic `/default/t`: ok",
            "user:bob DeleteTopic topic `/default/t`: permission_denied",
            "user:root DeleteTopic topic `/default/t`: ok",
            "user:root CreateBinding binding `cluster:b`: producer for `user:bob`: ok",
            "user:eve Session anything: permission_denied",
            "? CreateProducer anything: unauthenticated",
            "user:root DeleteTopic topic `/system/audit`: permission_denied",
            "user:root DeleteTopic topic `/system/audit-part-0`: permission_denied",
        ]
    );
}

#[tokio::test]
async fn attack_12_revocation_rejects_old_tokens_and_accepts_new_ones() {
    let fixture = Fixture::open().await;
    let mut security = SecurityAdminClient::new(fixture.channel.clone());
    let mut control = ControlClient::new(fixture.channel.clone());
    let mut whoami = async |token: &str| {
        let request = with(&format!("Bearer {token}"), control::WhoAmIRequest {});
        control.who_am_i(request).await.map(tonic::Response::into_inner)
    };
    let issue_request =
        admin::IssueTokenRequest { subject: "ann".to_owned(), ..Default::default() };
    let mut issue = async || {
        let issued = security.issue_token(fixture.request("root", issue_request.clone())).await;
        issued.expect("allowed").into_inner()
    };
    let old = issue().await;
    let identity = whoami(&old.token).await.expect("WhoAmI needs no permission");
    assert_eq!(identity.principal.as_deref(), Some("service_account:ann"));
    assert_eq!(identity.expires_at_ms, Some(old.expires_at * 1_000));
    assert!(!identity.may_do_everything && identity.grants.is_empty(), "{identity:?}");

    let subject = principal("ann").name;
    fixture.change(RevokeSubject { subject, super_admins: vec![] }).await;
    let new = issue().await;
    assert_eq!(whoami(&old.token).await.expect_err("revoked").code(), Code::Unauthenticated);
    assert!(whoami(&new.token).await.is_ok());
}

#[tokio::test]
async fn an_access_check_names_the_granting_binding_or_the_missing_roles() {
    let fixture = Fixture::open().await;
    fixture
        .bind("ann", "producer", &Scope::parse("topic", "/default/a/**").expect("well formed"))
        .await;
    let mut control = ControlClient::new(fixture.channel.clone());
    let mut check = async |who: &str, resource: &str| {
        let request = control::CheckAccessRequest {
            principal: format!("user:{who}"),
            permission: "produce".to_owned(),
            resource: resource.to_owned(),
        };
        let response = control.check_access(fixture.request("root", request)).await;
        response.expect("allowed").into_inner()
    };
    let yes = check("ann", "/default/a/b").await;
    assert!(yes.allowed && !yes.by_configuration);
    assert_eq!(yes.grants[0].binding, "ann-producer");
    assert_eq!(yes.grants[0].permissions, ["Lookup", "Produce"]);
    for (who, resource) in
        [("ann", "/default/b"), ("ann", "default"), ("ann", ""), ("bob", "/default/a/b")]
    {
        let no = check(who, resource).await;
        assert!(!no.allowed && no.grants.is_empty(), "{who} {resource}");
        assert_eq!(no.roles, ["admin", "producer"]);
    }
    assert!(check("root", "").await.by_configuration);
}

#[tokio::test]
async fn attack_28_setting_a_dead_letter_topic_requires_produce_on_it() {
    let fixture = Fixture::open().await;
    fixture
        .bind("ann", "admin", &Scope::parse("topic", "/default/a/**").expect("well formed"))
        .await;
    let mut topics = TopicAdminClient::new(fixture.channel.clone());
    let mut control = ControlClient::new(fixture.channel.clone());
    let create = admin::NewTopicRequest { name: "/default/a/x".to_owned(), ..Default::default() };
    topics.create_topic(fixture.request("ann", create)).await.expect("allowed");
    let elsewhere = Some("/default/b".to_owned());
    let configure = control::ConfigureTopicRequest {
        topic: "/default/a/x".to_owned(),
        dead_letter_topic: elsewhere.clone(),
        ..Default::default()
    };
    let failure_policy = Some(admin::SubscriptionFailurePolicy {
        dead_letter_topic: elsewhere,
        ..Default::default()
    });
    let set = admin::SetSubscriptionFailurePolicyRequest {
        topic: "/default/a/x".to_owned(),
        subscription: "s".to_owned(),
        failure_policy,
    };
    for status in [
        control.configure_topic(fixture.request("ann", configure)).await.expect_err("denied"),
        topics
            .set_subscription_failure_policy(fixture.request("ann", set))
            .await
            .expect_err("denied"),
    ] {
        assert_eq!(status.code(), Code::PermissionDenied, "{status:?}");
        assert!(status.message().contains("lacks Produce on topic `/default/b`"), "{status:?}");
    }
}

#[tokio::test]
async fn attack_29_a_replay_requires_produce_on_the_target() {
    let fixture = Fixture::open().await;
    fixture.bind("ann", "admin", &Scope::parse("topic", DEAD_LETTERS).expect("well formed")).await;
    let mut topics = TopicAdminClient::new(fixture.channel.clone());
    for name in [DEAD_LETTERS, TOPIC, "/default/secret"] {
        let create = admin::NewTopicRequest {
            name: name.to_owned(),
            dispatch_strategy: admin::DispatchStrategy::Reliable.into(),
            ..Default::default()
        };
        topics.create_topic(fixture.request("root", create)).await.expect("allowed");
    }
    let parts = fixture.broker.parts();
    let dlq = TopicName::parse(DEAD_LETTERS).expect("well formed");
    let dlq = parts.topics.get(&dlq).await.expect("created");
    let producer = ProducerId::derive(dlq.identity().id, "broker");
    let message = proto::StreamMessage {
        attributes: [(record::header::ORIGINAL_TOPIC.to_owned(), TOPIC.to_owned())].into(),
        ..Default::default()
    };
    let name = ProducerName::parse("broker").expect("well formed");
    let record = record::encode_trusted(producer, &message);
    dlq.publish(&Holder::Operator, producer, name, &[record]).await.expect("stored");

    let mut control = ControlClient::new(fixture.channel.clone());
    let replay = control::ReplayDeadLettersRequest {
        name: DEAD_LETTERS.to_owned(),
        offset: Some(0),
        payload: Some(b"anything".to_vec()),
        ..Default::default()
    };
    let mut replay_error = async |who: &str| {
        let response = control.replay_dead_letters(fixture.request(who, replay.clone())).await;
        response.expect("the caller may read the dead letters").into_inner().letters.remove(0).error
    };
    let refused = replay_error("ann").await.expect("ann lacks Produce on the target");
    assert!(refused.contains("lacks Produce on topic `/default/t`"), "{refused}");
    assert_eq!(replay_error("root").await, None);

    let others = control::ReplayDeadLettersRequest {
        name: DEAD_LETTERS.to_owned(),
        dead_letter_topic: Some("/default/secret".to_owned()),
        ..Default::default()
    };
    let status = control.replay_dead_letters(fixture.request("ann", others)).await;
    assert_eq!(status.expect_err("a topic outside her scope").code(), Code::PermissionDenied);
}

#[tokio::test]
async fn attack_21_guessed_ids_give_no_access_to_a_foreign_subscription() {
    let fixture = Fixture::open().await;
    fixture
        .bind("eve", "admin", &Scope::parse("topic", "/default/hers").expect("well formed"))
        .await;
    let _theirs = Streams::open(&fixture, "root", LONG_MS).await;
    let view = fixture.broker.parts().catalog.view();
    let id = view.topic(&TopicName::parse(TOPIC).expect("well formed")).expect("created").id;
    let consumer_id = danube_core::ConsumerId::derive(id, "root", "root").0;
    let msg_id = Some(proto::MsgId { topic_name: TOPIC.into(), ..Default::default() });
    // The nack, extend and progress requests begin with the same fields as an ack request.
    let ack = proto::AckRequest { request_id: 1, msg_id, subscription_name: "root".into() }
        .encode_to_vec();
    let seek = admin::SeekSubscriptionRequest {
        topic: TOPIC.into(),
        subscription: "root".into(),
        to_offset: Some(0),
        to_timestamp_ns: None,
    };
    for (path, message) in [
        ("/danube.ConsumerService/Ack", &ack),
        ("/danube.ConsumerService/Nack", &ack),
        ("/danube.ConsumerService/ExtendVisibility", &ack),
        ("/danube.ConsumerService/ReportProgress", &ack),
        (
            "/danube.ConsumerService/ReceiveMessages",
            &proto::ReceiveRequest { request_id: 1, consumer_id }.encode_to_vec(),
        ),
        ("/danube_admin.TopicAdmin/SeekSubscription", &seek.encode_to_vec()),
    ] {
        for (who, is_denied) in [("eve", true), ("root", false)] {
            let code = fixture.call_with(path, Some(&fixture.bearer(who, LONG_MS)), message).await;
            assert_eq!(code == Some(Code::PermissionDenied), is_denied, "{who}, {path}: {code:?}");
        }
    }
}

#[tokio::test]
async fn attack_30_a_manifest_with_one_foreign_topic_writes_nothing() {
    let fixture = Fixture::open().await;
    fixture
        .bind("ann", "admin", &Scope::parse("topic", "/default/a/**").expect("well formed"))
        .await;
    let topic = |at| {
        format!("{{name: /default/{}/t{at}, intent: realtime}}", if at == 7 { "b" } else { "a" })
    };
    let text = format!("topics: [{}]", (1..=9).map(topic).collect::<Vec<_>>().join(", "));
    let files = vec![control::ManifestFile { name: "nine.yaml".into(), text }];
    let apply = control::ApplyManifestRequest { files, ..Default::default() };
    let created = || {
        fixture
            .broker
            .parts()
            .catalog
            .view()
            .topics()
            .filter(|(name, _)| name.as_str().starts_with("/default/"))
            .count()
    };
    let mut control = ControlClient::new(fixture.channel.clone());
    let refused = control
        .apply_manifest(fixture.request("ann", apply.clone()))
        .await
        .expect_err("one topic is outside her scope");
    assert_eq!((refused.code(), created()), (Code::PermissionDenied, 0));
    control.apply_manifest(fixture.request("root", apply)).await.expect("allowed");
    assert_eq!(created(), 9);
}

/// The broker decodes a request and parses its names before it checks the token, so that code must
/// withstand unauthenticated input.
#[tokio::test]
async fn attack_39_malformed_unauthenticated_requests_are_rejected_by_every_rpc() {
    let mut fixture = Fixture::open().await;
    let url = format!("http://{}", fixture.broker.addresses().broker);
    let field = |number: u8, bytes: &[u8]| [&[number << 3 | 2, bytes.len() as u8], bytes].concat();
    let mut messages =
        vec![vec![0xff; 11], vec![0x7b; 10_000], [&[0x10][..], &[0xff; 9], &[1]].concat()];
    for text in ["/", "//é-part-", "/a/b-part-99999999999999999999-dlq", "/**/**", "é@-1", "\0"] {
        messages.extend((1..=3).map(|number| field(number, text.as_bytes())));
        messages.push(field(2, &field(2, text.as_bytes())));
    }
    for access in CALLS.iter() {
        // The broker closes a connection that has shown no valid token for 30 s.
        fixture.channel = Connector::default().connect(&url).await.expect("connects");
        for message in &messages {
            let code = fixture.call_with(access.call, None, message).await;
            assert!(
                matches!(code, Some(Code::Unauthenticated | Code::Internal)),
                "{} with {message:?}: {code:?}",
                access.call
            );
        }
    }
}
