//! Two tenants on one broker: neither reads the other's payloads or learns the other's names.

use super::*;
use danube_broker_access::shares::Holder;
use danube_wire::proto::danube::producer_service_client::ProducerServiceClient;
use danube_wire::proto::danube_schema as schema;
use danube_wire::proto::danube_schema::schema_registry_client::SchemaRegistryClient;
use danube_wire::proto::stream::get_schema_request::Which;
use danube_wire::proto::stream::schemas_client::SchemasClient;

const TENANTS: &str = "
namespaces: [a, b]
schemas:
  - {subject: a-orders, type: string}
  - {subject: b-secret, type: string}
  - {subject: b-unused, type: string}
topics:
  - {name: /a/orders, intent: task_queue, schema: {subject: a-orders, validation: enforce}}
  - {name: /a/plain, intent: task_queue}
  - {name: /b/pay, intent: task_queue, schema: {subject: b-secret}}
roles:
  - {name: operator, permissions: [Lookup, ManageTopic]}
  - {name: deployer, permissions: [ManageCluster]}
  - {name: reader, permissions: [ReadPayload]}
bindings:
  - {id: ann, principal: 'user:ann', roles: [admin], scope: namespace, resource: a}
  - {id: olga-a, principal: 'user:olga', roles: [admin], scope: namespace, resource: a}
  - {id: olga, principal: 'user:olga', roles: [operator], scope: cluster}
  - {id: ci, principal: 'user:ci', roles: [deployer], scope: cluster}
";

impl Fixture {
    /// Creates the namespaces `a` and `b`. `ann` administers `a`; `olga` does too, and manages the
    /// topics of the whole cluster.
    pub(super) async fn add_tenants(self) -> Fixture {
        let applied = self.apply("root", "tenants", TENANTS).await.expect("allowed");
        assert!(!applied.refused, "{applied:?}");
        self
    }

    pub(super) fn control(&self) -> ControlClient {
        ControlClient::new(self.channel.clone())
    }

    pub(super) async fn apply(
        &self,
        who: &str,
        owner: &str,
        text: &str,
    ) -> Result<control::ApplyManifestResponse, Status> {
        let files = vec![control::ManifestFile { name: "m.yaml".into(), text: text.into() }];
        let owner = Some(owner.to_owned());
        let apply = control::ApplyManifestRequest { files, owner, ..Default::default() };
        Ok(self.control().apply_manifest(self.request(who, apply)).await?.into_inner())
    }

    pub(super) async fn peek(&self, topic: &str) -> Vec<control::PeekedMessage> {
        let peek =
            control::PeekMessagesRequest { name: topic.into(), limit: 1_000, ..Default::default() };
        let peeked = self.control().peek_messages(self.request("root", peek)).await;
        peeked.expect("allowed").into_inner().messages
    }

    /// Stores `message` as the broker itself would, with its reserved attributes.
    pub(super) async fn store(&self, topic: &str, message: proto::StreamMessage) {
        let parts = self.broker.parts();
        let handle = parts.topics.get(&TopicName::parse(topic).expect("a name")).await;
        let handle = handle.expect("it exists");
        let producer = ProducerId::derive(handle.identity().id, "test");
        let record = record::encode_trusted(producer, &message);
        let name = ProducerName::parse("test").expect("a name");
        handle.publish(&Holder::Operator, producer, name, &[record]).await.expect("stored");
    }
}

#[track_caller]
pub(super) fn assert_denied<T: std::fmt::Debug>(result: Result<T, Status>, why: &str) {
    let status = result.expect_err(why);
    assert_eq!(status.code(), Code::PermissionDenied, "{status:?}");
    assert!(status.message().contains(why), "{status:?}");
}

pub(super) fn dead_letter_of(topic: &str) -> proto::StreamMessage {
    let attributes = [(record::header::ORIGINAL_TOPIC.to_owned(), topic.to_owned())].into();
    proto::StreamMessage { attributes, payload: "secret".into(), ..Default::default() }
}

#[tokio::test]
async fn every_route_that_copies_payloads_needs_read_payload_on_the_source() {
    let fixture = Fixture::open().await.add_tenants().await;
    fixture.store("/b/pay-dlq", dead_letter_of("/b/pay")).await;
    let target = || Some("/a/plain".to_owned());
    let attempts = async || {
        let mut topics = TopicAdminClient::new(fixture.channel.clone());
        let branch = admin::BranchTopicRequest {
            source_topic: "/b/pay".into(),
            target_topic: "/a/copy".into(),
            ..Default::default()
        };
        let replay = control::ReplayDeadLettersRequest {
            name: "/b/pay".into(),
            to: target(),
            ..Default::default()
        };
        let policy = admin::SetSubscriptionFailurePolicyRequest {
            topic: "/b/pay".into(),
            subscription: "workers".into(),
            failure_policy: Some(admin::SubscriptionFailurePolicy {
                dead_letter_topic: target(),
                ack_timeout_ms: 1_000,
                ..Default::default()
            }),
        };
        let configure = control::ConfigureTopicRequest {
            topic: "/b/pay".into(),
            dead_letter_topic: target(),
            ..Default::default()
        };
        [
            topics.branch_topic(fixture.request("olga", branch)).await.map(drop),
            fixture.control().replay_dead_letters(fixture.request("olga", replay)).await.map(drop),
            topics.set_subscription_failure_policy(fixture.request("olga", policy)).await.map(drop),
            fixture.control().configure_topic(fixture.request("olga", configure)).await.map(drop),
        ]
    };
    for result in attempts().await {
        assert_denied(result, "lacks ReadPayload on topic `/b/pay");
    }
    assert_eq!(fixture.peek("/a/plain").await, []);

    fixture.bind("olga", "reader", &Scope::parse("namespace", "b").expect("a scope")).await;
    for result in attempts().await {
        result.expect("allowed with ReadPayload");
    }
    assert_eq!(fixture.peek("/a/plain").await.len(), 1);
}

#[tokio::test]
async fn a_branch_needs_produce_on_its_target_and_on_the_dead_letter_topic_that_it_inherits() {
    let fixture = Fixture::open().await.add_tenants().await;
    let shared = "topics: [{name: /a/shared, intent: task_queue, dlq: /b/failed}]";
    fixture.apply("root", "shared", shared).await.expect("allowed");
    for (source, target, why) in [
        ("/a/plain", "/b/copy", "lacks Produce on topic `/b/copy`"),
        ("/a/shared", "/a/copy", "lacks Produce on topic `/b/failed`"),
    ] {
        let source_topic = source.into();
        let target_topic = target.into();
        let branch = admin::BranchTopicRequest { source_topic, target_topic, ..Default::default() };
        let mut topics = TopicAdminClient::new(fixture.channel.clone());
        assert_denied(topics.branch_topic(fixture.request("olga", branch)).await, why);
    }
}

#[tokio::test]
async fn a_manifest_needs_the_permissions_of_the_equivalent_commands() {
    let fixture = Fixture::open().await.add_tenants().await;
    for (text, why) in [
        ("topics: [{name: /b/new, intent: task_queue, dlq: /a/plain}]", "lacks ReadPayload"),
        ("templates: [{pattern: '/b/**', intent: task_queue, dlq: /a/plain}]", "lacks ReadPayload"),
        (
            "topics: [{name: /b/new, intent: task_queue, subscriptions: \
             [{name: s, failure_policy: {dead_letter_topic: /a/plain}}]}]",
            "lacks ReadPayload",
        ),
        (
            "topics: [{name: /b/new, intent: task_queue, schedules: {s: {every: 1h}}}]",
            "lacks Produce",
        ),
    ] {
        let before = fixture.broker.parts().catalog.view().next_topic();
        assert_denied(fixture.apply("ci", "ci", text).await, why);
        assert_eq!(fixture.broker.parts().catalog.view().next_topic(), before, "{text}");
    }
    let ordinary = "topics: [{name: /b/new, intent: task_queue, subscriptions: \
                    [{name: s, failure_policy: {max_redelivery_count: 1}}]}]";
    let applied = fixture.apply("ci", "ci", ordinary).await.expect("ManageCluster is enough");
    assert!(applied.items.iter().all(|item| item.result == "done"), "{applied:?}");
}

#[tokio::test]
async fn a_replay_to_another_topic_is_validated_against_its_schema() {
    let fixture = Fixture::open().await.add_tenants().await;
    fixture.store("/a/plain-dlq", dead_letter_of("/a/plain")).await;
    let replay = control::ReplayDeadLettersRequest {
        name: "/a/plain".into(),
        to: Some("/a/orders".into()),
        ..Default::default()
    };
    let replayed = fixture.control().replay_dead_letters(fixture.request("ann", replay)).await;
    let error = replayed.expect("allowed").into_inner().letters.remove(0).error;
    assert!(error.as_ref().is_some_and(|why| why.contains("a-orders")), "{error:?}");
    assert_eq!(fixture.peek("/a/orders").await, []);
}

/// Calls, as `ann`, every RPC that takes a schema subject or its id, and returns the results.
async fn uses_of_subject(fixture: &Fixture, subject: &str, id: u64) -> Vec<Result<(), Status>> {
    let channel = || fixture.channel.clone();
    let native = |which| stream::GetSchemaRequest { which: Some(which), version: None };
    let by_name = native(Which::Subject(subject.into()));
    let configure = schema::ConfigureTopicSchemaRequest {
        topic_name: "/a/plain".into(),
        schema_subject: subject.into(),
        validation_policy: "none".into(),
        ..Default::default()
    };
    let create = control::CreateTopicRequest {
        name: "/a/typed".into(),
        schema_subject: Some(subject.into()),
        ..Default::default()
    };
    let producer = proto::ProducerRequest {
        topic_name: "/a/adopting".into(),
        producer_name: "p".into(),
        schema_ref: Some(proto::SchemaReference { subject: subject.into(), version_ref: None }),
        ..Default::default()
    };
    let mut schemas = SchemasClient::new(channel());
    let mut registry = SchemaRegistryClient::new(channel());
    let mut producers = ProducerServiceClient::new(channel());
    vec![
        schemas.get_schema(fixture.request("ann", native(Which::SchemaId(id)))).await.map(drop),
        schemas.get_schema(fixture.request("ann", by_name)).await.map(drop),
        registry.configure_topic_schema(fixture.request("ann", configure)).await.map(drop),
        fixture.control().create_topic(fixture.request("ann", create)).await.map(drop),
        producers.create_producer(fixture.request("ann", producer)).await.map(drop),
    ]
}

#[tokio::test]
async fn a_foreign_schema_subject_looks_like_one_that_does_not_exist() {
    let fixture = Fixture::open().await.add_tenants().await;
    let view = fixture.broker.parts().catalog.view();
    let mut refusals = BTreeSet::new();
    for subject in ["b-secret", "b-unused", "b-absent"] {
        let id = view.subject(subject).map_or(99, |found| found.id.0);
        let mut results = uses_of_subject(&fixture, subject, id).await;
        let by_id = schema::GetSchemaRequest { schema_id: id, version: None };
        let mut registry = SchemaRegistryClient::new(fixture.channel.clone());
        results.insert(0, registry.get_schema(fixture.request("ann", by_id)).await.map(drop));
        let shown = results.into_iter().enumerate().map(|(route, result)| {
            let status = result.expect_err(subject);
            assert_eq!(status.code(), Code::PermissionDenied, "{status:?}");
            assert!(route >= 2 || !status.message().contains(subject), "{status:?}");
            status.message().replace(subject, "S").replace(&format!("`{id}`"), "ID")
        });
        refusals.insert(shown.collect::<Vec<_>>());
    }
    assert_eq!(refusals.len(), 1, "{refusals:?}");
    assert_eq!(fixture.broker.parts().catalog.view().topics_of_subject("b-unused").count(), 0);

    let schema = stream::SchemaReference { subject: "b-unused".into(), version: None };
    let open = stream::OpenProducer {
        producer: 1,
        topic: "/a/adopting".into(),
        producer_name: "p".into(),
        schema: Some(schema),
        ..Default::default()
    };
    let frame = stream::ClientFrame { open_producers: vec![open], ..Default::default() };
    let frames =
        futures::StreamExt::chain(futures::stream::iter([frame]), futures::stream::pending());
    let opened =
        StreamClient::new(fixture.channel.clone()).session(fixture.request("ann", frames)).await;
    let response = opened.expect("authorized").into_inner().message().await.expect("open");
    assert!(format!("{response:?}").contains("may not use schema subject"), "{response:?}");

    let own = view.subject("a-orders").expect("registered").id.0;
    for result in uses_of_subject(&fixture, "a-orders", own).await {
        result.expect("a subject of her own topic");
    }
}

#[tokio::test]
async fn a_foreign_schema_id_in_a_message_reveals_nothing_of_its_subject() {
    let fixture = Fixture::open().await.add_tenants().await;
    let avro = r#"schemas: [{subject: b-avro, type: avro, definition:
        '{"type":"record","name":"R","fields":[{"name":"salary","type":"int"}]}'}]"#;
    fixture.apply("root", "avro", avro).await.expect("allowed");
    let parts = fixture.broker.parts();
    let schema_id = parts.catalog.view().subject("b-avro").map(|found| found.id.0);
    let message = proto::StreamMessage { schema_id, payload: vec![2].into(), ..Default::default() };
    fixture.store("/a/plain", message).await;
    assert!(fixture.peek("/a/plain").await[0].decoded.is_some());
    let peek =
        control::PeekMessagesRequest { name: "/a/plain".into(), limit: 1, ..Default::default() };
    let peeked =
        fixture.control().peek_messages(fixture.request("ann", peek)).await.expect("allowed");
    assert_eq!(peeked.into_inner().messages[0].decoded, None);

    let orders = parts.topics.get(&TopicName::parse("/a/orders").expect("a name")).await;
    let payload = vec![2].into();
    let tagged =
        danube_wire::proto::danube::StreamMessage { schema_id, payload, ..Default::default() };
    let candidate = danube_broker_topics::topic::Candidate::Decoded(&tagged);
    let refused =
        orders.expect("it exists").message_rules().admit(candidate).expect_err("enforced");
    assert!(!refused.message.contains("b-avro"), "{refused}");
}

#[tokio::test]
async fn foreign_namespaces_and_topics_are_not_revealed() {
    let fixture = Fixture::open().await.add_tenants().await;
    let list = async |who: &str, namespace: &str| {
        let list = control::ListTopicsRequest { namespace: namespace.into(), ..Default::default() };
        let listed = fixture.control().list_topics(fixture.request(who, list)).await;
        listed.map(|listed| listed.into_inner().topics.len()).map_err(|status| status.code())
    };
    assert_eq!([list("ann", "b").await, list("ann", "c").await], [Ok(0), Ok(0)]);
    assert_eq!([list("olga", "b").await, list("olga", "c").await], [Ok(2), Err(Code::NotFound)]);

    let view = fixture.broker.parts().catalog.view();
    let pay = view.topic(&TopicName::parse("/b/pay").expect("a name")).expect("created").id;
    let consumer_id = danube_core::ConsumerId::derive(pay, "s", "c").0;
    let receive = fixture.request("ann", proto::ReceiveRequest { request_id: 1, consumer_id });
    let refused =
        ConsumerServiceClient::new(fixture.channel.clone()).receive_messages(receive).await;
    let status = refused.expect_err("not her topic");
    assert_eq!(status.code(), Code::PermissionDenied);
    assert!(!status.message().contains("/b/pay"), "{status:?}");
}

impl Fixture {
    async fn register(&self, who: &str, subject: &str, definition: &str) -> Result<(), Status> {
        let register = schema::RegisterSchemaRequest {
            subject: subject.into(),
            schema_type: "protobuf".into(),
            schema_definition: format!("syntax = \"proto3\"; {definition}").into(),
            ..Default::default()
        };
        let mut registry = SchemaRegistryClient::new(self.channel.clone());
        registry.register_schema(self.request(who, register)).await.map(drop)
    }
}

#[tokio::test]
async fn a_tenant_manages_and_lists_only_the_subjects_of_its_namespace() {
    let fixture = Fixture::open().await.add_tenants().await;
    fixture.register("ann", "a/mail", "message M {}").await.expect("her namespace");
    for subject in ["b/mail", "ab/mail", "mail", "a-orders"] {
        assert_denied(fixture.register("ann", subject, "message M {}").await, "`NAMESPACE/NAME`");
    }
    let id = fixture.broker.parts().catalog.view().subject("a/mail").expect("registered").id.0;
    for result in uses_of_subject(&fixture, "a/mail", id).await {
        result.expect("her own subject");
    }
    let mut registry = SchemaRegistryClient::new(fixture.channel.clone());
    let listed =
        registry.list_subjects(fixture.request("ann", schema::ListSubjectsRequest {})).await;
    let listed = listed.expect("allowed").into_inner().subjects;
    assert_eq!(listed.iter().map(|row| &*row.subject).collect::<Vec<_>>(), ["a-orders", "a/mail"]);
    for (subject, is_readable) in [("a-orders", true), ("a/mail", true), ("b-secret", false)] {
        let request =
            fixture.request("ann", schema::ListVersionsRequest { subject: subject.into() });
        assert_eq!(registry.list_versions(request).await.is_ok(), is_readable, "{subject}");
    }
}

#[tokio::test]
async fn a_tenant_cannot_change_a_subject_that_another_namespace_depends_on() {
    let fixture = Fixture::open().await.add_tenants().await;
    let subjects = ["a/topic", "a/template", "a/import.proto"];
    for subject in subjects {
        fixture.register("ann", subject, "message M {}").await.expect("not shared yet");
    }
    let shared = "topics: [{name: /b/t, intent: task_queue, schema: {subject: a/topic}}]\n\
        templates: [{pattern: '/b/x/**', intent: task_queue, schema: {subject: a/template}}]";
    let applied = fixture.apply("root", "shared", shared).await.expect("allowed");
    assert!(!applied.refused, "{applied:?}");
    let importing = "import \"a/import.proto\"; message N { M m = 1; }";
    fixture.register("root", "b/n", importing).await.expect("allowed");
    for subject in subjects {
        let changed = fixture.register("ann", subject, "message M { int32 n = 1; }").await;
        assert_denied(changed, "lacks ManageSchema");
    }
}

#[tokio::test]
async fn a_tenants_schema_cannot_import_a_foreign_subject() {
    let fixture = Fixture::open().await.add_tenants().await;
    let import = async |subject: &str| {
        let definition = format!("import \"{subject}\"; message N {{ M m = 1; }}");
        let registered = fixture.register("ann", "a/n", &definition).await;
        registered.map_err(|status| status.message().to_owned())
    };
    let absent = import("b/m.proto").await.expect_err("no such subject");
    for subject in ["a/m.proto", "b/m.proto"] {
        fixture.register("root", subject, "message M {}").await.expect("allowed");
    }
    assert_eq!(import("b/m.proto").await, Err(absent));
    assert_eq!(import("a/m.proto").await, Ok(()));
}
