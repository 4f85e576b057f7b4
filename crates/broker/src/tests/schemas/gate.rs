//! Which messages each schema validation policy accepts, and when a policy change takes effect.

use super::Fixture;
use tonic::Code;

const T: &str = "/default/t";

/// A test case: the schema id and version, the payload, and a fragment of the error if the
/// `enforce` policy rejects the message.
type Row<'a> = ((Option<u64>, Option<u32>), &'a [u8], Option<&'a str>);

#[tokio::test]
async fn each_policy_accepts_rejects_and_counts_as_specified() {
    let fixture = Fixture::open().await;
    fixture.create_topic(T).await;
    let producer = fixture.producer(T, "p", None).await.expect("attaches");
    let id =
        fixture.register("s", "json_schema", r#"{"type":"integer"}"#).await.expect("registers");
    let other = fixture.register("o", "string", "").await.expect("registers").schema_id;
    let id = id.schema_id;
    let rows: [Row<'_>; 7] = [
        ((Some(id), Some(1)), b"5", None),
        ((Some(id), None), b"5", None),
        ((None, None), b"5", Some("no schema_id")),
        ((Some(999), Some(1)), b"5", Some("which is not registered")),
        ((Some(other), Some(1)), b"5", Some("subject `o`")),
        ((Some(id), Some(2)), b"5", Some("no version 2")),
        ((Some(id), Some(1)), b"5.5", Some("5.5")),
    ];
    let outcomes = async |payload_is_checked: bool, refuses: bool| {
        for ((schema, payload, refusal), at) in rows.iter().zip(1..) {
            let sent = fixture.publish(T, producer, *schema, payload).await;
            let fits = refusal.is_none() || (at == rows.len() && !payload_is_checked);
            match sent {
                Ok(()) => assert!(fits || !refuses, "row {at} passes"),
                Err(status) => {
                    assert!(refuses && !fits, "row {at}: {status}");
                    assert_eq!(status.code(), Code::InvalidArgument, "{status}");
                    let expected = refusal.expect("it is refused");
                    assert!(status.message().contains(expected), "row {at}: {status}");
                    assert!(status.message().contains(T), "{status}");
                }
            }
        }
    };
    outcomes(true, false).await;
    assert_eq!(
        fixture.counted("danube_schema_validation_total", ""),
        0,
        "a topic without a subject validates nothing"
    );
    for (policy, payload, refuses) in [
        ("none", true, false),
        ("warn", true, false),
        ("warn", false, false),
        ("enforce", false, true),
        ("enforce", true, true),
    ] {
        fixture.configure(T, "s", policy, payload).await.expect("is set");
        outcomes(payload, refuses).await;
    }
    let failures =
        |reason: &str| fixture.counted("danube_schema_validation_failures_total", reason);
    assert_eq!(failures("missing_schema_id"), 4);
    assert_eq!(failures("subject_mismatch"), 8);
    assert_eq!(failures("unknown_version"), 4);
    assert_eq!(failures("payload_invalid"), 2);
    assert_eq!(fixture.counted("danube_schema_validation_total", "warn"), 14);
    assert_eq!(fixture.counted("danube_schema_validation_total", "enforce"), 14);
}

#[tokio::test]
async fn a_policy_change_applies_to_connected_producers() {
    let fixture = Fixture::open().await;
    fixture.create_topic(T).await;
    let producer = fixture.producer(T, "p", None).await.expect("attaches");
    let id = fixture.register("s", "avro", "\"int\"").await.expect("registers").schema_id;
    let bare = (None, None);
    fixture.publish(T, producer, bare, b"x").await.expect("no subject");
    fixture.configure(T, "s", "enforce", true).await.expect("is set");
    fixture.publish(T, producer, bare, b"x").await.expect_err("refused from now on");
    fixture.publish(T, producer, (Some(id), Some(1)), &[2]).await.expect("fits");
    // A version registered after the policy was set is validated against its own definition.
    fixture.register("s", "avro", "\"long\"").await.expect("is compatible");
    let long = [0xFE, 0xFF, 0xFF, 0xFF, 0xFF, 0x01];
    fixture.publish(T, producer, (Some(id), Some(2)), &long).await.expect("fits version 2");
    let status =
        fixture.publish(T, producer, (Some(id), Some(1)), &long).await.expect_err("an int");
    assert!(status.message().contains("version 1"), "{status}");
    fixture.set_policy(T, "warn", false).await.expect("is set");
    fixture.publish(T, producer, bare, b"x").await.expect("warned of");
    fixture.set_policy(T, "enforce", false).await.expect("is set");
    fixture.publish(T, producer, bare, b"x").await.expect_err("refused again");
    // The policy still applies after the topic is unloaded and loaded again.
    let view = fixture.parts.catalog.view();
    let topic_id = view.topic(&super::topic(T)).expect("created").id;
    fixture.parts.topics.drain(topic_id, danube_core::ownership::DrainReason::Unload).await;
    fixture.publish(T, producer, bare, b"x").await.expect_err("refused after loading");
}

#[tokio::test]
async fn a_policy_change_from_another_broker_takes_effect() {
    let fixture = Fixture::open().await;
    fixture.create_topic(T).await;
    let producer = fixture.producer(T, "p", None).await.expect("attaches");
    fixture.register("s", "avro", "\"int\"").await.expect("registers");
    // Commit directly to the catalog, as another broker would, without notifying the topic.
    let configure = danube_catalog::change::ConfigureTopicSchema {
        topic: super::topic(T),
        subject: danube_core::SubjectName::parse("s").expect("well formed"),
        validation_policy: danube_core::ValidationPolicy::Enforce,
        enable_payload_validation: false,
        by: "another broker".into(),
    };
    let mut round = 0;
    while fixture.publish(T, producer, (None, None), b"x").await.is_ok() {
        let mut change = configure.clone();
        change.enable_payload_validation = round % 2 == 0;
        round += 1;
        let committed = fixture.parts.catalog.commit(change).await;
        committed.expect("accepted");
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn hostile_payloads_are_refused_in_bounded_time() {
    let fixture = Fixture::open().await;
    fixture.create_topic(T).await;
    let producer = fixture.producer(T, "p", None).await.expect("attaches");
    let nested = r##"{"type":"array","items":{"$ref":"#"}}"##;
    let id = fixture.register("s", "json_schema", nested).await.expect("registers").schema_id;
    fixture.configure(T, "s", "enforce", true).await.expect("is set");
    let deep = format!("{}{}", "[".repeat(500_000), "]".repeat(500_000));
    let status = fixture.publish(T, producer, (Some(id), Some(1)), deep.as_bytes()).await;
    let status = status.expect_err("too deep");
    assert_eq!(status.code(), Code::InvalidArgument);
    assert!(status.message().contains("nested deeper"), "{status}");
}
