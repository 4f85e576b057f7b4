//! Tests of catalog queries and snapshots. Mutations are tested in the `change` module.

use super::*;
use crate::change::{
    AttachConsumer, Change, Command, ConfigureTopicSchema, CreateTopic, DeleteSchema, DeleteTopic,
    Outcome, RegisterSchema, SetCompatibility, SetFailurePolicy, SetTemplate,
};
use danube_core::ids::Offset;
use danube_core::intent::{Delivery, Intent, WalSyncMode};
use danube_core::name::{ConsumerName, SubscriptionName};
use danube_core::policy::{FailurePolicy, SubscriptionType};
use danube_core::schema::{Compatibility, JsonLevel, SchemaType, SubjectName, ValidationPolicy};
use expect_test::{expect, expect_file};

fn topic(name: &str) -> TopicName {
    TopicName::parse(name).expect("well formed")
}

fn subscription(name: &str) -> SubscriptionName {
    SubscriptionName::parse(name).expect("well formed")
}

fn create(name: &str, partitions: Option<u32>, intent: Option<Intent>) -> Change {
    CreateTopic {
        name: topic(name),
        partitions,
        intent,
        delivery: Delivery::Reliable,
        schema_subject: None,
        dead_letter_topic: None,
        implicit: topic(name).partition().is_some(),
    }
    .into()
}

fn attach(id: TopicId, consumer: &str) -> Change {
    AttachConsumer {
        topic: id,
        subscription: subscription("workers"),
        kind: SubscriptionType::Shared,
        start: Offset(3),
        consumer: ConsumerName::parse(consumer).expect("well formed"),
        key_filters: vec![],
        token: None,
    }
    .into()
}

fn apply(catalog: &mut Catalog, at: u64, change: Change) -> Outcome {
    catalog.apply(&Command::new(change, WallMs(at))).expect("the change is accepted")
}

/// Returns a catalog with the features of format level 6: multi-segment names, a template, and a
/// topic created from it.
fn sample_with_templates() -> Catalog {
    let mut catalog = sample();
    let template = Template {
        intent: Some(Intent::TaskQueue),
        delivery: Delivery::Reliable,
        schema: None,
        overrides: TopicOverrides { retention_bytes: Some(1_024), ..TopicOverrides::default() },
        expires_after_idle_ms: Some(3_600_000),
    };
    let pattern = TopicPattern::parse("/default/agents/**").expect("well formed");
    apply(&mut catalog, 15, SetTemplate { pattern, template }.into());
    let used = CreateTopic {
        name: topic("/default/agents/emea/planner.v2"),
        partitions: None,
        intent: None,
        delivery: Delivery::NonReliable,
        schema_subject: None,
        dead_letter_topic: None,
        implicit: true,
    };
    apply(&mut catalog, 16, used.into());
    catalog
}

/// Returns a catalog with partitioned and plain topics, a subscription and a pending failure
/// policy.
fn sample() -> Catalog {
    let mut catalog = Catalog::default();
    apply(&mut catalog, 10, create("/default/jobs", Some(2), Some(Intent::TaskQueue)));
    apply(&mut catalog, 11, create("/default/jobs-2", None, None));
    let mut subject = create("/default/live", None, Some(Intent::Realtime));
    if let Change::CreateTopic(create) = &mut subject {
        create.schema_subject = Some("live-value".into());
    }
    apply(&mut catalog, 12, subject);
    apply(&mut catalog, 13, attach(TopicId(1), "w-1"));
    let policy = SetFailurePolicy {
        topic: topic("/default/jobs-2"),
        subscription: subscription("later"),
        policy: FailurePolicy::default(),
        by_hand: false,
    };
    apply(&mut catalog, 14, policy.into());
    catalog
}

fn subject(name: &str) -> SubjectName {
    SubjectName::parse(name).expect("well formed")
}

fn register(name: &str, definition: &str, expects: u64) -> Change {
    RegisterSchema {
        subject: subject(name),
        schema_type: SchemaType::JsonSchema,
        definition: definition.into(),
        fingerprint: format!("sha256:of-{definition}").into(),
        references: [].into(),
        description: "a live value".into(),
        created_by: "ann".into(),
        tags: vec!["live".into()],
        by: "ann from 127.0.0.1".into(),
        expects,
    }
    .into()
}

/// Returns the [`sample`] catalog with schema subjects added.
fn sample_with_schemas() -> Catalog {
    let mut catalog = sample();
    apply(&mut catalog, 15, register("live-value", "true", 0));
    apply(&mut catalog, 16, register("https://acme.example/a%.json", "{}", 0));
    let compatibility = SetCompatibility {
        subject: subject("live-value"),
        mode: Some(Compatibility::Full),
        json: Some(JsonLevel::Strict),
        protobuf: None,
        by: "bob".into(),
    };
    apply(&mut catalog, 17, compatibility.into());
    let configure = ConfigureTopicSchema {
        topic: topic("/default/live"),
        subject: subject("live-value"),
        validation_policy: ValidationPolicy::Enforce,
        enable_payload_validation: true,
        by: "bob".into(),
    };
    apply(&mut catalog, 18, configure.into());
    catalog
}

#[test]
fn a_new_catalog_has_its_two_namespaces() {
    let catalog = Catalog::default();
    let names: Vec<&str> = catalog.namespaces().map(|(name, _)| name.as_str()).collect();
    assert_eq!(names, [DEFAULT_NAMESPACE, SYSTEM_NAMESPACE]);
    assert_eq!(catalog.topics().count(), 0);
    assert_eq!(catalog.incarnation(), Incarnation(0));
}

#[test]
fn the_documents_match_the_golden_file() {
    let mut text = String::new();
    for (key, value) in sample_with_schemas().documents("") {
        text.push_str(&format!("{key} {value}\n"));
    }
    expect_file!["../../../docs/formats/golden/catalog-documents.txt"].assert_eq(&text);
}

#[test]
fn the_snapshot_is_pinned() {
    let bytes = sample().encode();
    let text = String::from_utf8(bytes).expect("JSON is text") + "\n";
    expect_file!["../../../docs/formats/golden/catalog-snapshot.json"].assert_eq(&text);
    assert_eq!(Catalog::decode(text.as_bytes()), Ok(sample()));
}

#[test]
fn the_snapshot_with_templates_is_pinned() {
    let catalog = sample_with_templates();
    let text = String::from_utf8(catalog.encode()).expect("JSON is text") + "\n";
    expect_file!["../../../docs/formats/golden/catalog-snapshot-templates.json"].assert_eq(&text);
    assert_eq!(Catalog::decode(text.as_bytes()), Ok(catalog));
}

#[test]
fn the_snapshot_with_schemas_is_pinned() {
    let bytes = sample_with_schemas().encode();
    let text = String::from_utf8(bytes).expect("JSON is text") + "\n";
    expect_file!["../../../docs/formats/golden/catalog-snapshot-schemas.json"].assert_eq(&text);
    assert_eq!(Catalog::decode(text.as_bytes()), Ok(sample_with_schemas()));
    for (good, bad) in [
        (r#""next_schema":3"#, r#""next_schema":2"#),
        (r#""next_version":2"#, r#""next_version":1"#),
        (r#"{"id":2,"revision""#, r#"{"id":1,"revision""#),
    ] {
        assert!(text.contains(good), "{good}");
        let fault = Catalog::decode(text.replace(good, bad).as_bytes()).expect_err(bad);
        assert!(fault.message.contains("subject"), "{fault}");
    }
}

#[test]
fn an_empty_subject_keeps_its_history_until_it_is_evicted() {
    let mut catalog = Catalog::default();
    for at in 0..SUBJECTS_MAX as u64 {
        apply(&mut catalog, at, register(&format!("s{at}"), "true", 0));
    }
    let full = catalog.apply(&Command::new(register("one more", "true", 0), WallMs(1)));
    assert_eq!(full.expect_err("full").kind, FaultKind::Precondition);
    for name in ["s7", "s3"] {
        let delete = DeleteSchema { subject: subject(name), version: None, by: "bob".into() };
        apply(&mut catalog, if name == "s3" { 20_000 } else { 20_001 }, delete.into());
        assert_eq!(catalog.subject(name), None);
        assert!(catalog.document(&format!("/schemas/{name}/history")).is_some());
    }
    apply(&mut catalog, 20_002, register("one more", "true", 0));
    assert_eq!(catalog.subject_record("s3"), None, "the longest empty one is evicted");
    let kept = catalog.subject_record("s7").expect("kept").revision;
    let Outcome::SchemaRegistered { version, .. } =
        apply(&mut catalog, 20_003, register("s7", "true", kept))
    else {
        panic!("registered")
    };
    assert_eq!(version, 2, "version numbers are not reused");
}

#[test]
fn a_large_snapshot_is_compressed_once_every_broker_can_read_that() {
    let mut catalog = Catalog::default();
    for number in 0..1_000 {
        apply(&mut catalog, number, create(&format!("/default/queue-{number}"), None, None));
    }
    let plain = catalog.encode();
    catalog.level = 15;
    let mut packed = catalog.encode();
    assert!(packed.len() * 4 < plain.len(), "{} of {}", packed.len(), plain.len());
    assert_eq!(Catalog::decode(&packed), Ok(catalog));
    packed.drain(500..600);
    assert!(
        Catalog::decode(&packed)
            .expect_err("the snapshot is corrupt")
            .message
            .contains("is damaged")
    );
}

#[test]
fn an_unreadable_snapshot_says_why() {
    let refusal = |text: &str| Catalog::decode(text.as_bytes()).expect_err(text).message;
    let text = String::from_utf8(sample().encode()).expect("JSON is text");
    expect!["catalog snapshot is damaged: unknown field `flights`, expected one of `level`, `next_topic`, `incarnation`, `namespaces`, `partitioned`, `topics`, `next_schema`, `subjects`, `schema_changes`, `applied`, `log_opened`, `logs_lost`, `templates`, `security`, `storage`, `write_buffer`, `brokers`, `load_manager`, `wal`, `retained_limits`, `replication`, `deleted_queues`, `pauses`, `backups`, `pattern_records`, `log_id` at line 1 column 22"]
        .assert_eq(&refusal(r#"{"level": 9, "flights": []}"#));
    expect!["catalog snapshot is damaged: EOF while parsing a value at line 1 column 0"]
        .assert_eq(&refusal(""));
    expect!["catalog snapshot is damaged: topics `/default/jobs-part-0` and `/default/jobs-part-1` share id 1 at line 1 column 2400"]
        .assert_eq(&refusal(&text.replace(r#""id":2,"#, r#""id":1,"#)));
    expect![
        "catalog snapshot is damaged: topic `/default/jobs-2` has id 4, which was never assigned"
    ]
    .assert_eq(&refusal(&text.replace(r#""next_topic":6"#, r#""next_topic":3"#)));
}

#[test]
fn a_prefix_ends_at_a_slash() {
    let catalog = sample_with_schemas();
    let keys = |prefix: &str| -> Vec<String> {
        catalog.documents(prefix).into_iter().map(|(key, _)| key).collect()
    };
    assert_eq!(keys("/topics/default/jobs"), ["/topics/default/jobs"]);
    assert_eq!(keys("/topics/default/jobs/"), ["/topics/default/jobs"]);
    assert_eq!(
        keys("/topics/default/jobs-2"),
        [
            "/topics/default/jobs-2/delivery",
            "/topics/default/jobs-2/subscriptions/later/failure_policy"
        ]
    );
    for nothing in
        ["/topic", "/topics/def", "topics", "/topics/default/job", "/x/y", "//", "/topics//"]
    {
        assert_eq!(keys(nothing), Vec::<String>::new(), "{nothing}");
    }
    assert_eq!(keys("/"), keys(""));
    let whole = keys("");
    let parts = [
        "/topics",
        "/namespaces",
        "/topics/default",
        "/namespaces/system/policy",
        "/schemas",
        "/schemas/live-value/versions",
        "/schemas/https:%2F%2Facme.example%2Fa%25.json",
    ];
    for part in parts {
        let expected: Vec<String> = whole
            .iter()
            .filter(|key| *key == part || key.starts_with(&format!("{part}/")))
            .cloned()
            .collect();
        assert_eq!(keys(part), expected);
        assert!(!expected.is_empty());
    }
    assert_eq!(catalog.document("/topics/default/jobs"), Some(2.into()));
    assert_eq!(catalog.document("/topics/default/jobs/"), None);
    assert_eq!(catalog.document("/topics/default/jobs-2"), None, "a plain topic has no count");
    assert_eq!(
        catalog.document("/namespaces/default/topics/default/jobs-2"),
        Some(serde_json::Value::Null)
    );
}

#[test]
fn partitions_are_sorted_by_index_and_exclude_similar_names() {
    let mut catalog = Catalog::default();
    for name in ["/default/t-part-10", "/default/t-part-2", "/default/tt-part-0"] {
        apply(&mut catalog, 1, create(name, None, None));
    }
    apply(&mut catalog, 1, create("/default/t-part-x", None, None));
    let names = |base: &str| -> Vec<String> {
        catalog.partitions(&topic(base)).iter().map(TopicName::to_string).collect()
    };
    assert_eq!(names("/default/t"), ["/default/t-part-2", "/default/t-part-10"]);
    assert_eq!(names("/default/t-part-2"), ["/default/t-part-2"]);
    assert_eq!(names("/default/none"), Vec::<String>::new());
    assert_eq!(names(&format!("/default/{}", "x".repeat(255))), Vec::<String>::new());
    assert_eq!(
        catalog.partition_count(&topic("/default/t")),
        None,
        "the partitions were created individually"
    );
}

#[test]
fn a_namespace_lists_its_own_topics() {
    let mut catalog = sample();
    for name in ["a", "a-b"] {
        let name = NamespaceName::parse(name).expect("well formed");
        apply(&mut catalog, 1, crate::change::CreateNamespace { name }.into());
    }
    for name in ["/a/-", "/a/ü", "/a-b/x"] {
        apply(&mut catalog, 1, create(name, None, None));
    }
    let a = NamespaceName::parse("a").expect("well formed");
    let names: Vec<&str> = catalog.topics_in(&a).map(|(name, _)| name.as_str()).collect();
    assert_eq!(names, ["/a/-", "/a/ü"]);
}

#[test]
fn a_dead_letter_topic_inherits_the_durability_of_its_source() {
    let catalog = sample();
    let dead_letters = catalog.topic(&topic("/default/jobs-dlq")).expect("created with its source");
    assert_eq!(dead_letters.wal_sync_mode(), WalSyncMode::FsyncBatch);
    assert_eq!(dead_letters.delivery, Delivery::Reliable);
    expect![[r#"{"intent":"event_stream","delivery":"Reliable","wal_sync_mode":"fsync_batch","max_retries":3,"backoff_ms":500,"poison_policy":"block","dlq_suffix":null,"persistence":"wal"}"#]]
        .assert_eq(&serde_json::to_string(&dead_letters.settings).expect("plain data"));
    let plain = catalog.topic(&topic("/default/jobs-2")).expect("it exists");
    assert_eq!(plain.wal_sync_mode(), WalSyncMode::OsCacheFlush, "the default without an intent");
}

#[test]
fn a_subscription_inherits_once_and_keeps_what_was_set() {
    let mut catalog = sample();
    let policy = |catalog: &Catalog, name: &str, sub: &str| {
        catalog.topic(&topic(name)).and_then(|t| t.failure_policy(&subscription(sub)).cloned())
    };
    let inherited = policy(&catalog, "/default/jobs-part-0", "workers").expect("reliable");
    assert_eq!(inherited.max_redelivery_count, 5);
    assert_eq!(inherited.dead_letter_topic, Some(topic("/default/jobs-dlq")));

    // Set the policy on both partitions; only part-0 already has the subscription.
    let own = FailurePolicy { max_redelivery_count: 8, ..inherited };
    let set = SetFailurePolicy {
        topic: topic("/default/jobs"),
        subscription: subscription("workers"),
        policy: own.clone(),
        by_hand: true,
    };
    apply(&mut catalog, 20, set.into());
    apply(&mut catalog, 21, attach(TopicId(2), "w-2"));
    for name in ["/default/jobs-part-0", "/default/jobs-part-1"] {
        assert_eq!(policy(&catalog, name, "workers"), Some(own.clone()), "{name}");
        let topic = catalog.topic(&topic(name)).expect("it exists");
        assert_eq!(topic.pending_policies.size(), 0);
    }

    // A non-reliable topic has no failure policy, and a topic without an intent gets the default
    // one.
    let id = |catalog: &Catalog, name: &str| catalog.topic(&topic(name)).expect("it exists").id;
    let live = id(&catalog, "/default/live");
    let plain = id(&catalog, "/default/jobs-2");
    apply(&mut catalog, 22, attach(live, "w-1"));
    apply(&mut catalog, 23, attach(plain, "w-1"));
    assert_eq!(policy(&catalog, "/default/live", "workers"), None);
    assert_eq!(policy(&catalog, "/default/jobs-2", "workers"), Some(FailurePolicy::default()));
}

#[test]
fn only_the_latest_consumers_are_remembered() {
    let mut catalog = sample();
    for at in 0..CONSUMERS_MAX as u64 + 1 {
        apply(&mut catalog, 100 + at, attach(TopicId(1), &format!("c-{at}")));
    }
    let (_, topic) = catalog.topic_by_id(TopicId(1)).expect("it exists");
    let knows = |name: &str| {
        let name = ConsumerName::parse(name).expect("well formed");
        topic.knows_consumer(&subscription("workers"), SubscriptionType::Shared, &name, &[])
    };
    let consumers =
        &topic.subscriptions.get(&subscription("workers")).expect("it exists").consumers;
    assert_eq!(consumers.size(), CONSUMERS_MAX);
    assert!(!knows("w-1") && !knows("c-0"), "the oldest are evicted");
    assert!(knows("c-1") && knows(&format!("c-{CONSUMERS_MAX}")));
}

#[test]
fn a_recreated_topic_gets_a_new_id_and_no_old_state() {
    let mut catalog = sample();
    let name = topic("/default/jobs-2");
    let first = catalog.topic(&name).expect("it exists").id;
    apply(&mut catalog, 30, DeleteTopic { name: name.clone() }.into());
    assert_eq!(catalog.topic_by_id(first), None);
    apply(&mut catalog, 31, create("/default/jobs-2", None, None));
    let second = catalog.topic(&name).expect("it exists");
    assert!(second.id > first);
    assert_eq!(second.pending_policies.size(), 0, "the deleted topic's policies are gone");
}

#[test]
fn unassigned_topic_ids_do_not_count_as_deleted() {
    let delete = |name| Change::DeleteTopic(DeleteTopic { name: topic(name) });
    let mut before = Catalog::default();
    apply(&mut before, 1, create("/default/a", None, None));
    apply(&mut before, 1, create("/default/b", None, None));
    let mut now = before.clone();
    apply(&mut now, 2, create("/default/c", None, None));
    apply(&mut now, 2, delete("/default/a"));
    apply(&mut now, 2, delete("/default/c"));
    apply(&mut now, 2, create("/default/a", None, None));
    let deleted = |catalog: &Catalog| -> Vec<u32> {
        (1..=4).filter(|id| catalog.was_deleted(TopicId(*id))).collect()
    };
    assert_eq!(deleted(&now), [1, 3]);
    assert_eq!(
        deleted(&before),
        [0; 0],
        "a lagging catalog does not report later topics as deleted"
    );
}

#[test]
fn affected_since_is_exact_after_any_number_of_changes() {
    let ids = |range: std::ops::RangeInclusive<u32>| range.map(TopicId).collect::<BTreeSet<_>>();
    let start = Catalog::default();
    let mut now = start.clone();
    apply(&mut now, 1, create("/default/a", Some(1_000), None));
    let first = now.clone();
    apply(&mut now, 2, create("/default/b", Some(1_000), None));
    apply(&mut now, 3, create("/default/c", Some(1_000), None));
    assert_eq!(now.affected_since(&first), ids(1_001..=3_000));
    assert_eq!(now.affected_since(&start), ids(1..=3_000));
    assert_eq!(now.affected_since(&now), BTreeSet::new());
    let read = Catalog::decode(&now.encode()).expect("the snapshot decodes");
    assert_eq!(
        read.affected_since(&now),
        ids(1..=3_000),
        "a catalog from a snapshot shares no change history"
    );
    assert_eq!(read, now);
    for name in ["/default/a", "/default/b", "/default/c"] {
        apply(&mut now, 4, DeleteTopic { name: topic(name) }.into());
        assert_eq!(now.affected_since(&start), ids(1..=3_000), "created and deleted in between");
    }
    assert!(now.recent_deletions.since(&start.recent_deletions).is_none());
}

#[test]
fn a_catalog_can_be_shared_between_threads() {
    fn check<T: Send + Sync + 'static>() {}
    check::<std::sync::Arc<Catalog>>();
}

#[test]
fn a_cancellation_reaches_another_queue_only_if_it_covers_the_namespace() {
    let mut catalog = Catalog::default();
    for name in ["/default/ingest", "/default/payments"] {
        apply(&mut catalog, 1, create(name, None, Some(Intent::TaskQueue)));
    }
    let task = "/default/ingest@0";
    for (covers_namespace, is_reached) in [(false, false), (true, true), (false, true)] {
        let change = crate::change::CancelTree {
            topic: topic("/default/ingest"),
            root: task.into(),
            reason: String::new(),
            keeps_expired: false,
            by: String::new(),
            covers_namespace,
        };
        apply(&mut catalog, 2, change.into());
        assert!(catalog.cancellation(&topic("/default/ingest"), [task]).is_some());
        assert_eq!(catalog.cancellation(&topic("/default/payments"), [task]).is_some(), is_reached);
    }
}
