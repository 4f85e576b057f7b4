//! Schema registration: compatibility across all versions, references, and concurrent requests.

use super::Fixture;
use danube_catalog::SubjectEvent;
use danube_wire::proto::{control, danube_schema as proto};
use proto::schema_registry_server::SchemaRegistry;
use std::collections::BTreeSet;
use std::sync::Arc;
use tonic::{Code, Request};

/// Returns an Avro record `R` with the given fields, each a name, a type and an optional default.
fn record(fields: &[(&str, &str, Option<&str>)]) -> String {
    let fields: Vec<String> = fields
        .iter()
        .map(|(name, avro_type, default)| {
            let default = default.map_or(String::new(), |text| format!(r#","default":{text}"#));
            format!(r#"{{"name":"{name}","type":{avro_type}{default}}}"#)
        })
        .collect();
    format!(r#"{{"type":"record","name":"R","fields":[{}]}}"#, fields.join(","))
}

/// Checks a definition, registers it, and asserts that both agree. Returns the version or the
/// error.
async fn attempt(
    fixture: &Fixture,
    subject: &str,
    kind: &str,
    definition: &str,
) -> Result<u32, String> {
    let checked = fixture.check(subject, kind, definition, None).await;
    match fixture.register(subject, kind, definition).await {
        Ok(response) => {
            assert!(checked.is_compatible && checked.errors.is_empty(), "{checked:?}");
            Ok(response.version)
        }
        Err(status) => {
            assert_eq!(status.code(), Code::FailedPrecondition, "{status}");
            assert!(!checked.is_compatible, "{status}");
            for error in &checked.errors {
                assert!(status.message().contains(error), "{error}\n{}", status.message());
            }
            Err(status.message().to_owned())
        }
    }
}

#[tokio::test]
async fn a_new_version_is_checked_against_all_earlier_ones() {
    let fixture = Fixture::open().await;
    let string = "\"string\"";
    let v1 = record(&[("f1", string, None)]);
    let v2 = record(&[("f1", string, None), ("f2", string, Some("\"x\""))]);
    let bare = record(&[("f1", string, None), ("f2", string, None)]);
    assert_eq!(attempt(&fixture, "s", "avro", &v1).await, Ok(1));
    let refused =
        attempt(&fixture, "s", "avro", &bare).await.expect_err("a new field without a default");
    for part in ["`s`", "backward", "version 1", "`R.f2`", "no default"] {
        assert!(refused.contains(part), "{part}: {refused}");
    }
    assert_eq!(attempt(&fixture, "s", "avro", &v2).await, Ok(2), "a new field with a default");
    let refused =
        attempt(&fixture, "s", "avro", &bare).await.expect_err("incompatible with version 1");
    assert!(refused.contains("version 1") && !refused.contains("version 2"), "{refused}");
    // A definition that differs only in whitespace is not a new version.
    let again = fixture.register("s", "avro", &v1.replace(':', " : ")).await.expect("exists");
    assert_eq!((again.version, again.is_new_version), (1, false));
}

#[tokio::test]
async fn the_json_schema_strictness_level_is_configurable() {
    let fixture = Fixture::open().await;
    let open = r#"{"type":"object","properties":{"a":{"type":"string"}}}"#;
    let more = r#"{"type":"object","properties":{"a":{"type":"string"},"b":{"type":"number"}}}"#;
    let closed =
        r#"{"type":"object","properties":{"a":{"type":"string"}},"additionalProperties":false}"#;
    attempt(&fixture, "s", "json_schema", open).await.expect("the first version");
    let request_for = |level: &str, definition: &str| control::CheckSchemaRequest {
        subject: "s".into(),
        schema_type: "json_schema".into(),
        schema_definition: definition.as_bytes().to_vec(),
        json_level: Some(level.into()),
        ..Default::default()
    };
    let check = |request| {
        danube_broker_registry::control::check(&fixture.parts.schemas, Default::default(), request)
    };
    assert!(
        check(request_for("lenient", more)).await.expect("the check runs").compatible,
        "lenient allows a new property"
    );
    let strict = check(request_for("strict", more)).await.expect("the check runs");
    let found = &strict.breaks[0];
    assert_eq!((found.path.as_str(), found.rule.as_str()), ("#/properties/b/type", "type"));
    assert_eq!((found.version, found.direction.as_str()), (1, "new_reads_old"));
    assert!(found.witness.as_deref().is_some_and(|witness| witness.contains("\"b\":")));
    let refused =
        attempt(&fixture, "s", "json_schema", closed).await.expect_err("closing an open object");
    assert!(
        refused.contains("#/additionalProperties") && refused.contains("for example"),
        "{refused}"
    );
    // A level that is stored with the subject also applies to registration.
    let set = control::SetCompatibilityRequest {
        subject: "s".into(),
        json_level: Some("STRICT".into()),
        ..Default::default()
    };
    let caller = danube_broker_access::guard::Caller::default();
    let set =
        danube_broker_registry::control::set_with_levels(&fixture.parts.schemas, caller, set).await;
    assert_eq!(set.expect("is set").json_level, "strict");
    attempt(&fixture, "s", "json_schema", more).await.expect_err("strict rejects a new property");
}

#[tokio::test]
async fn a_default_that_matches_no_union_branch_is_rejected() {
    let fixture = Fixture::open().await;
    let wrong = record(&[("f", r#"["int","null"]"#, Some("\"null\""))]);
    let status = fixture.register("s", "avro", &wrong).await.expect_err("no branch");
    assert_eq!(status.code(), Code::InvalidArgument);
    assert!(
        status.message().contains("`R.f`") && status.message().contains("no branch"),
        "{status}"
    );
    let fine = record(&[("f", r#"["string","null"]"#, Some("null"))]);
    fixture.register("s", "avro", &fine).await.expect("Avro 1.12 allows a default of any branch");
}

#[tokio::test]
async fn a_protobuf_field_number_cannot_be_reused_in_any_later_version() {
    let fixture = Fixture::open().await;
    let file = |body: &str| format!("syntax = \"proto3\";\n{body}");
    let v1 = file("message M { string a = 1; string x = 2; string y = 3; int32 b = 4; }");
    attempt(&fixture, "s", "protobuf", &v1).await.expect("the first version");
    let reused = file("message M { int32 c = 1; string x = 2; string y = 3; int32 b = 4; }");
    let refused = attempt(&fixture, "s", "protobuf", &reused)
        .await
        .expect_err("a field number changes its type");
    assert!(
        refused.contains("`M.1`") && refused.contains("string") && refused.contains("int32"),
        "{refused}"
    );
    let v2 = file("message M { reserved 1 to 3; int32 b = 4; }");
    assert_eq!(attempt(&fixture, "s", "protobuf", &v2).await, Ok(2), "removed fields are reserved");
    let v3 = file("message M { int32 c = 1; int32 b = 4; }");
    let refused =
        attempt(&fixture, "s", "protobuf", &v3).await.expect_err("a reserved number is reused");
    assert!(refused.contains("version 1") && refused.contains("version 2"), "{refused}");
    let other = file("message Z { int32 b = 4; }");
    attempt(&fixture, "s", "protobuf", &other).await.expect_err("the message is renamed");
}

#[tokio::test]
async fn references_come_from_the_registry_and_keep_their_version() {
    let fixture = Fixture::open().await;
    let address = |fields: &str| {
        format!(r#"{{"type":"record","name":"Address","namespace":"acme","fields":[{fields}]}}"#)
    };
    let street = r#"{"name":"street","type":"string"}"#;
    let order = record(&[("to", "\"acme.Address\"", None)]);
    let status = fixture.register("order", "avro", &order).await.expect_err("not there yet");
    assert_eq!(status.code(), Code::InvalidArgument);
    assert!(status.message().contains("acme.Address"), "{status}");

    fixture.register("acme.Address", "avro", &address(street)).await.expect("is registered");
    fixture.register("order", "avro", &order).await.expect("has its reference");
    let two = address(&format!(r#"{street},{{"name":"zip","type":"string","default":""}}"#));
    fixture.register("acme.Address", "avro", &two).await.expect("is compatible");
    // The same text now refers to a newer `acme.Address`, so it is a new version.
    let second = fixture.register("order", "avro", &order).await.expect("is compatible");
    assert_eq!((second.version, second.is_new_version), (2, true));
    let view = fixture.parts.catalog.view();
    let pins = |version: u32| {
        let subject = view.subject("order").expect("registered");
        let found = subject.versions.get(&version).expect("registered");
        found.references.values().copied().collect::<Vec<u32>>()
    };
    assert_eq!((pins(1), pins(2)), (vec![1], vec![2]));
    let delete = proto::DeleteSchemaVersionRequest { subject: "acme.Address".into(), version: 1 };
    let status =
        fixture.registry.delete_schema_version(Request::new(delete)).await.expect_err("used");
    assert_eq!(status.code(), Code::FailedPrecondition);
    assert!(status.message().contains("version 1 of `order`"), "{status}");
}

#[tokio::test]
async fn a_definition_is_returned_byte_for_byte() {
    let fixture = Fixture::open().await;
    let text = "{ \"type\":\"string\" ,\r\n \"doc\":\"größe\" }";
    let id = fixture.register("s", "Avro", text).await.expect("registers").schema_id;
    let request = proto::GetSchemaRequest { schema_id: id, version: None };
    let found =
        fixture.registry.get_schema(Request::new(request)).await.expect("exists").into_inner();
    assert_eq!(found.schema_definition, text.as_bytes());
    assert_eq!(
        (found.schema_type.as_str(), found.compatibility_mode.as_str()),
        ("avro", "backward")
    );
    assert_eq!((found.subject.as_str(), found.created_by.as_str()), ("s", "danube-test"));
    assert!(found.created_at > 1_700_000_000 && found.created_at < 100_000_000_000, "seconds");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn concurrent_registrations_form_one_linear_history() {
    const CLIENTS: usize = 12;
    let fixture = Arc::new(Fixture::open().await);
    fixture.register("s", "avro", &record(&[])).await.expect("the first version");
    let tasks: Vec<_> = (0..CLIENTS)
        .map(|client| {
            let fixture = Arc::clone(&fixture);
            tokio::spawn(async move {
                // These are compatible in any order. Each definition is sent by two clients.
                let name = format!("f{}", client / 2);
                let definition = record(&[(name.as_str(), "\"string\"", Some("\"\""))]);
                fixture.register("s", "avro", &definition).await.expect("is compatible")
            })
        })
        .collect();
    let mut given = BTreeSet::new();
    let mut fresh = 0;
    for task in tasks {
        let response = task.await.expect("does not panic");
        given.insert((response.version, response.fingerprint));
        fresh += usize::from(response.is_new_version);
    }
    let versions: Vec<u32> = given.iter().map(|(version, _)| *version).collect();
    assert_eq!(versions, (2..=1 + CLIENTS as u32 / 2).collect::<Vec<_>>(), "no duplicates or gaps");
    assert_eq!(fresh, CLIENTS / 2, "the second client gets the existing version");
    let view = fixture.parts.catalog.view();
    let versions_in_history: Vec<u32> = view
        .subject("s")
        .expect("registered")
        .history
        .iter()
        .filter_map(|line| match line.what {
            SubjectEvent::Registered { version, .. } => Some(version),
            _ => None,
        })
        .collect();
    assert_eq!(versions_in_history, (1..=1 + CLIENTS as u32 / 2).collect::<Vec<_>>());
}

/// Of several mutually incompatible definitions, one is registered and the others are rejected.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn exactly_one_of_several_conflicting_registrations_succeeds() {
    let fixture = Arc::new(Fixture::open().await);
    for round in 0..8 {
        let subject = format!("s{round}");
        let tasks: Vec<_> = ["\"int\"", "\"string\"", "\"boolean\""]
            .map(|definition| {
                let fixture = Arc::clone(&fixture);
                let subject = subject.clone();
                tokio::spawn(async move { fixture.register(&subject, "avro", definition).await })
            })
            .into();
        let mut accepted = 0;
        for task in tasks {
            match task.await.expect("does not panic") {
                Ok(response) => {
                    assert_eq!(response.version, 1);
                    accepted += 1;
                }
                Err(status) => assert_eq!(status.code(), Code::FailedPrecondition, "{status}"),
            }
        }
        assert_eq!(accepted, 1);
    }
}
