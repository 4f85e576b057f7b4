//! Status codes of the schema registry's RPCs for invalid requests, and its lists and histories.

use super::Fixture;
use danube_wire::proto::danube::schema_reference::VersionRef;
use danube_wire::proto::{control, danube_schema as proto};
use proto::schema_registry_server::SchemaRegistry;
use tonic::{Code, Request, Response, Status};

fn code<T>(result: Result<Response<T>, Status>) -> Code {
    result.map_or_else(|status| status.code(), |_| Code::Ok)
}

#[tokio::test]
async fn each_rejection_has_the_expected_status_code() {
    let fixture = Fixture::open().await;
    let registry = &fixture.registry;
    for (subject, kind, definition) in [
        ("s", "thrift", "x"),
        ("s", "avro", "{"),
        ("", "avro", "\"int\""),
        ("a\nb", "avro", "\"int\""),
        ("s", "bytes", &"x".repeat(600 << 10)),
    ] {
        let status = fixture.register(subject, kind, definition).await.expect_err(kind);
        assert_eq!(status.code(), Code::InvalidArgument, "{status}");
    }
    let latest = proto::GetLatestSchemaRequest { subject: "s".into() };
    assert_eq!(
        code(registry.get_latest_schema(Request::new(latest.clone())).await),
        Code::NotFound
    );
    let by_id = |schema_id, version| Request::new(proto::GetSchemaRequest { schema_id, version });
    assert_eq!(code(registry.get_schema(by_id(1, None)).await), Code::NotFound);
    let versions = proto::ListVersionsRequest { subject: "s".into() };
    assert_eq!(code(registry.list_versions(Request::new(versions)).await), Code::NotFound);
    let mode = |subject: &str, mode: &str| {
        Request::new(proto::SetCompatibilityModeRequest {
            subject: subject.into(),
            compatibility_mode: mode.into(),
        })
    };
    assert_eq!(code(registry.set_compatibility_mode(mode("s", "full")).await), Code::NotFound);
    let delete =
        |version| Request::new(proto::DeleteSchemaVersionRequest { subject: "s".into(), version });
    assert_eq!(code(registry.delete_schema_version(delete(1)).await), Code::NotFound);
    let fresh = fixture.check("s", "avro", "\"int\"", None).await;
    assert!(fresh.is_compatible, "nothing to conflict with");

    let id = fixture.register("s", "avro", "\"int\"").await.expect("registers").schema_id;
    assert_eq!(
        code(registry.set_compatibility_mode(mode("s", "sideways")).await),
        Code::InvalidArgument
    );
    assert_eq!(code(registry.get_schema(by_id(id, Some(2))).await), Code::NotFound);
    assert_eq!(code(registry.get_schema(by_id(id, Some(1))).await), Code::Ok);
    assert_eq!(code(registry.delete_schema_version(delete(2)).await), Code::NotFound);

    fixture.create_topic("/default/t").await;
    let get =
        || Request::new(proto::GetTopicSchemaConfigRequest { topic_name: "/default/t".into() });
    assert_eq!(
        code(SchemaRegistry::get_topic_schema_config(registry, get()).await),
        Code::NotFound
    );
    let failed =
        |result: Result<(), Status>| result.map_or_else(|status| status.code(), |()| Code::Ok);
    for (topic, subject, policy, expected) in [
        ("/default/t", "none", "warn", Code::NotFound),
        ("/default/u", "s", "warn", Code::NotFound),
        ("/default/t", "s", "panic", Code::InvalidArgument),
        ("/default", "s", "warn", Code::InvalidArgument),
    ] {
        assert_eq!(
            failed(fixture.configure(topic, subject, policy, false).await),
            expected,
            "{topic}"
        );
    }
    assert_eq!(
        failed(fixture.set_policy("/default/t", "warn", false).await),
        Code::FailedPrecondition
    );
    assert_eq!(failed(fixture.configure("/default/t", "s", "Enforce", true).await), Code::Ok);
    assert_eq!(
        failed(fixture.set_policy("/default/t", "panic", false).await),
        Code::InvalidArgument
    );
    let config = SchemaRegistry::get_topic_schema_config(registry, get())
        .await
        .expect("exists")
        .into_inner();
    assert_eq!(
        (config.schema_subject.as_str(), config.validation_policy.as_str()),
        ("s", "enforce")
    );
    assert_eq!((config.enable_payload_validation, config.schema_id), (true, id));
    // The last version cannot be deleted while a topic uses the subject.
    assert_eq!(code(registry.delete_schema_version(delete(1)).await), Code::FailedPrecondition);
}

#[tokio::test]
async fn lists_show_current_subjects_and_the_history_shows_deleted_ones() {
    let fixture = Fixture::open().await;
    fixture.register("b/c", "json", "true").await.expect("registers");
    fixture.register("a", "string", "").await.expect("registers");
    fixture.set_mode("a", "FULL").await;
    let listed = fixture.registry.list_subjects(Request::new(proto::ListSubjectsRequest {}));
    let listed: Vec<String> = listed
        .await
        .expect("lists")
        .into_inner()
        .subjects
        .into_iter()
        .map(|entry| {
            format!(
                "{} {} {} {}",
                entry.subject, entry.schema_type, entry.latest_version, entry.compatibility_mode
            )
        })
        .collect();
    assert_eq!(listed, ["a string 1 FULL", "b/c json_schema 1 BACKWARD"]);

    let mut request =
        Request::new(proto::DeleteSchemaVersionRequest { subject: "a".into(), version: 1 });
    request.metadata_mut().insert("x-danube-actor", "bob".parse().expect("text"));
    fixture.registry.delete_schema_version(request).await.expect("is deleted");
    let latest = proto::GetLatestSchemaRequest { subject: "a".into() };
    assert_eq!(
        code(fixture.registry.get_latest_schema(Request::new(latest)).await),
        Code::NotFound
    );
    let request = control::ListSchemaHistoryRequest { subject: Some("a".into()), topic: None };
    let history = danube_broker_registry::control::history(&fixture.parts.schemas, request)
        .await
        .expect("is kept");
    let events: Vec<String> =
        history.entries.iter().map(|line| format!("{} by {}", line.event, line.by)).collect();
    assert_eq!(
        events,
        ["registered by danube-test", "compatibility_set by unknown", "deleted by bob"]
    );
    assert!(history.entries[1].from.contains("backward") && history.entries[1].to.contains("full"));
    // Version numbers continue when a deleted subject is registered again.
    let again = fixture.register("a", "string", "").await.expect("registers");
    assert_eq!((again.version, again.is_new_version), (2, true));
}

#[tokio::test]
async fn the_first_producer_sets_the_subject_of_the_topic() {
    let fixture = Fixture::open().await;
    let t = "/default/t";
    let latest = || VersionRef::UseLatest(true);
    let status = fixture.producer(t, "p", Some(("s", latest()))).await.expect_err("not registered");
    assert_eq!(status.code(), Code::FailedPrecondition);
    assert!(status.message().contains("not found"), "{status}");
    assert!(fixture.parts.catalog.view().topic(&super::topic(t)).is_none(), "no topic was created");

    fixture.register("s", "avro", "\"int\"").await.expect("registers");
    fixture.register("s", "avro", "\"long\"").await.expect("registers");
    fixture.register("other", "string", "").await.expect("registers");
    for (version, expected) in [
        (VersionRef::PinnedVersion(3), Code::FailedPrecondition),
        (VersionRef::MinVersion(3), Code::FailedPrecondition),
        (VersionRef::PinnedVersion(1), Code::Ok),
        (VersionRef::MinVersion(2), Code::Ok),
        (latest(), Code::Ok),
    ] {
        let result = fixture.producer(t, "p", Some(("s", version))).await;
        assert_eq!(
            result.map_or_else(|status| status.code(), |_| Code::Ok),
            expected,
            "{version:?}"
        );
    }
    let status = fixture.producer(t, "q", Some(("other", latest()))).await.expect_err("another");
    assert_eq!(status.code(), Code::FailedPrecondition);
    assert!(
        status.message().contains("`s`") && status.message().contains("cannot use"),
        "{status}"
    );
    fixture.producer(t, "plain", None).await.expect("a producer without a schema is accepted");
    let view = fixture.parts.catalog.view();
    let record = &view.topic(&super::topic(t)).expect("created").schema.history;
    assert_eq!(record.len(), 1);
    assert_eq!(record[0].by, "producer p");
}
