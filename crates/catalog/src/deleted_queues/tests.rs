//! Tests that the offsets of a deleted queue are not used again.

use super::*;
use crate::Template;
use crate::change::{
    AcceptLog, AddPartitions, BranchTopic, CancelTree, Change, Command, CreateNamespace,
    CreateSubscription, CreateTopic, DeleteNamespace, DeleteTopic, ExpireTopics, QueueEnd,
    RecordQueueEnds, SetTemplate, UnusedTopic,
};
use danube_core::{Incarnation, SubscriptionName, SubscriptionType, TopicPattern, WallMs};
use expect_test::expect_file;

const JOBS: &str = "/default/jobs";

fn name(text: &str) -> TopicName {
    TopicName::parse(text).expect("well formed")
}

fn namespace(text: &str) -> NamespaceName {
    NamespaceName::parse(text).expect("well formed")
}

fn apply(catalog: &mut Catalog, change: impl Into<Change>) {
    let command = Command { level: QUEUE_ENDS_LEVEL, ..Command::new(change.into(), WallMs(1)) };
    catalog.apply(&command).expect("the change is accepted");
}

fn topic(text: &str, intent: Intent) -> CreateTopic {
    CreateTopic {
        name: name(text),
        partitions: None,
        intent: Some(intent),
        delivery: Delivery::Reliable,
        schema_subject: None,
        dead_letter_topic: (intent == Intent::TaskQueue).then(|| name("/default/failed")),
        implicit: false,
    }
}

fn queue(text: &str) -> CreateTopic {
    topic(text, Intent::TaskQueue)
}

/// Creates a topic, and returns the offset of its first message.
fn create(catalog: &mut Catalog, change: CreateTopic) -> u64 {
    let created = change.name.clone();
    apply(catalog, change);
    catalog.topic(&created).expect("it was created").first_offset.0
}

/// Deletes a topic, and returns the report that each of its partitions ended at `end`.
fn delete(catalog: &mut Catalog, text: &str, end: u64) -> RecordQueueEnds {
    let report = |name: TopicName| {
        let topic = catalog.topic(&name).expect("it is listed").id;
        QueueEnd { name, topic, end: Offset(end) }
    };
    let ends = catalog.partitions(&name(text)).into_iter().map(report).collect();
    apply(catalog, DeleteTopic { name: name(text) });
    RecordQueueEnds { ends }
}

fn delete_and_report(catalog: &mut Catalog, text: &str, end: u64) {
    let report = delete(catalog, text, end);
    apply(catalog, report);
}

fn is_expired(catalog: &Catalog, id: &str) -> bool {
    catalog.is_of_deleted_queue(&id.parse().expect("well formed"))
}

#[test]
fn a_queue_continues_where_the_last_one_of_its_name_ended() {
    let mut catalog = Catalog::default();
    assert_eq!(create(&mut catalog, queue(JOBS)), 0);
    let report = delete(&mut catalog, JOBS, 7);
    assert!(catalog.should_await_queue_end(&queue(JOBS).into()));
    assert!(!catalog.should_await_queue_end(&queue("/default/other").into()));
    apply(&mut catalog, report);
    assert!(!catalog.should_await_queue_end(&queue(JOBS).into()));
    let ids = ["/default/jobs@6", "/default/jobs@7", "/default/other@0"];
    assert_eq!(ids.map(|id| is_expired(&catalog, id)), [true, false, false]);
    assert_eq!(create(&mut catalog, topic(JOBS, Intent::EventStream)), 7);
    assert_eq!(ids.map(|id| is_expired(&catalog, id)), [true, false, false]);
    assert!(catalog.deleted_queues.is_empty());
    delete_and_report(&mut catalog, JOBS, 0);
    assert_eq!(create(&mut catalog, queue(JOBS)), 7, "an unused topic passes the end on");
    assert_eq!(create(&mut catalog, queue("/default/other")), 0);
}

#[test]
fn a_queue_that_expires_is_remembered_like_a_deleted_one() {
    let mut catalog = Catalog::default();
    let template = Template {
        intent: Some(Intent::TaskQueue),
        delivery: Delivery::Reliable,
        schema: None,
        overrides: Default::default(),
        expires_after_idle_ms: Some(1_000),
    };
    let pattern = TopicPattern::parse("/default/*").expect("well formed");
    apply(&mut catalog, SetTemplate { pattern, template });
    let first_use =
        CreateTopic { intent: None, dead_letter_topic: None, implicit: true, ..queue(JOBS) };
    create(&mut catalog, first_use.clone());
    let topics = vec![UnusedTopic::of(&catalog, &name(JOBS))];
    let before = catalog.clone();
    apply(&mut catalog, ExpireTopics { topics });
    let awaited = catalog.ends_awaited_from(NodeId::STANDALONE, &before);
    let ends = awaited.map(|(topic, name)| QueueEnd { name: name.clone(), topic, end: Offset(7) });
    let report = RecordQueueEnds { ends: ends.collect() };
    apply(&mut catalog, report);
    assert_eq!(create(&mut catalog, first_use), 7);
}

#[test]
fn streams_and_unused_queues_are_not_remembered() {
    let mut catalog = Catalog::default();
    create(&mut catalog, topic(JOBS, Intent::EventStream));
    delete(&mut catalog, JOBS, 7);
    assert!(catalog.deleted_queues.is_empty());
    assert_eq!(create(&mut catalog, queue(JOBS)), 0);
    delete_and_report(&mut catalog, JOBS, 0);
    assert!(catalog.deleted_queues.is_empty());
}

#[test]
fn only_the_owners_report_before_the_next_creation_lowers_the_bound() {
    let mut catalog = Catalog::default();
    create(&mut catalog, queue(JOBS));
    let late = delete(&mut catalog, JOBS, 7);
    let foreign = Command::new(late.clone().into(), WallMs(1)).from_node(NodeId(9));
    catalog.apply(&foreign).expect("the change is accepted");
    assert_eq!(create(&mut catalog, queue(JOBS)), UNKNOWN_END_GAP);
    delete(&mut catalog, JOBS, 0);
    apply(&mut catalog, late);
    assert_eq!(create(&mut catalog, queue(JOBS)), 2 * UNKNOWN_END_GAP);
}

#[test]
fn a_partition_that_returns_later_continues_with_its_subscriptions() {
    let mut catalog = Catalog::default();
    apply(&mut catalog, CreateTopic { partitions: Some(2), ..queue(JOBS) });
    delete_and_report(&mut catalog, JOBS, 7);
    apply(&mut catalog, CreateTopic { partitions: Some(1), ..queue(JOBS) });
    assert!(is_expired(&catalog, "/default/jobs-part-1@6"));
    let subscription = SubscriptionName::parse("workers").expect("well formed");
    let subscribe = CreateSubscription {
        topic: name(JOBS),
        subscription: subscription.clone(),
        kind: SubscriptionType::Shared,
        starts: Default::default(),
    };
    apply(&mut catalog, subscribe);
    apply(&mut catalog, AddPartitions { topic: name(JOBS), partitions: 3 });
    let start = |partition: &TopicName| {
        let topic = catalog.topic(partition).expect("it is listed");
        topic.subscriptions.get(&subscription).expect("it was created").start.0
    };
    assert_eq!(Vec::from_iter(catalog.partitions(&name(JOBS)).iter().map(start)), [7, 7, 0]);
}

#[test]
fn a_branch_keeps_its_messages_and_does_not_take_the_old_ids() {
    let mut catalog = Catalog::default();
    create(&mut catalog, queue(JOBS));
    create(&mut catalog, queue("/default/source"));
    delete_and_report(&mut catalog, JOBS, 7);
    let source = name("/default/source");
    apply(&mut catalog, BranchTopic { source, target: name(JOBS), ends: vec![Offset(3)] });
    let branch = catalog.topic(&name(JOBS)).expect("it was created");
    assert_eq!((branch.log_start(), branch.first_offset), (Offset(0), Offset(7)));
    assert!(is_expired(&catalog, "/default/jobs@2"));
}

#[test]
fn the_floor_of_a_namespace_covers_the_queues_that_it_forgets() {
    let mut catalog = Catalog::default();
    apply(&mut catalog, CreateNamespace { name: namespace("fresh") });
    create(&mut catalog, queue(JOBS));
    delete_and_report(&mut catalog, JOBS, 7);
    for text in ["/default/a", "/default/b"] {
        let partitions = Some(DELETED_QUEUES_MAX as u32 / 2);
        apply(&mut catalog, CreateTopic { partitions, ..queue(text) });
        delete_and_report(&mut catalog, text, 9);
    }
    let ends = catalog.deleted_queues.namespaces.get(&namespace("default")).expect("recorded");
    assert_eq!((ends.queues.size(), ends.floor), (DELETED_QUEUES_MAX, 7));
    assert!(is_expired(&catalog, "/default/jobs@6"));
    assert_eq!(create(&mut catalog, queue(JOBS)), 7);
    assert_eq!(create(&mut catalog, topic("/default/events", Intent::EventStream)), 0);
    assert_eq!(create(&mut catalog, queue("/fresh/jobs")), 0);
}

#[test]
fn a_deleted_namespace_leaves_its_floor_until_a_common_one_covers_it() {
    let mut catalog = Catalog::default();
    let use_and_delete = |catalog: &mut Catalog| {
        apply(catalog, CreateNamespace { name: namespace("a") });
        let first = create(catalog, queue("/a/jobs"));
        let report = delete(catalog, "/a/jobs", first + 7);
        apply(catalog, DeleteNamespace { name: namespace("a") });
        apply(catalog, report);
        first
    };
    assert_eq!([(); 2].map(|()| use_and_delete(&mut catalog)), [0, 7]);
    assert!(is_expired(&catalog, "/a/jobs@13"));
    for index in 0..DELETED_NAMESPACES_MAX {
        catalog.deleted_queues.update(&namespace(&format!("n{index}")), |ends| ends.floor = 99);
    }
    apply(&mut catalog, CreateNamespace { name: namespace("a") });
    apply(&mut catalog, DeleteNamespace { name: namespace("a") });
    assert_eq!(catalog.deleted_queues.namespaces.size(), DELETED_NAMESPACES_MAX);
    assert!(is_expired(&catalog, "/a/jobs@13"));
    assert_eq!(use_and_delete(&mut catalog), 14);
    assert_eq!(create(&mut catalog, queue(JOBS)), 0, "an existing namespace is not affected");
}

#[test]
fn a_restore_skips_the_ids_of_queues_that_the_backup_lacks() {
    let mut catalog = Catalog::default();
    let accept = AcceptLog { last_start: Incarnation(1), is_empty: false, is_complete: false };
    apply(&mut catalog, accept);
    assert!(is_expired(&catalog, "/default/jobs@0"));
    assert_eq!(create(&mut catalog, queue(JOBS)), UNKNOWN_END_GAP);
    apply(&mut catalog, CreateNamespace { name: namespace("fresh") });
    assert_eq!(create(&mut catalog, queue("/fresh/jobs")), 0);
}

fn cancel(catalog: &mut Catalog, task: &str, covers_namespace: bool) {
    let change = CancelTree {
        topic: task.parse::<TaskId>().expect("well formed").topic,
        root: task.into(),
        reason: String::new(),
        keeps_expired: false,
        by: String::new(),
        covers_namespace,
    };
    apply(catalog, change);
}

#[test]
fn the_latest_cancellations_outlive_their_queue_but_not_their_namespace() {
    let mut catalog = Catalog::default();
    apply(&mut catalog, CreateNamespace { name: namespace("a") });
    for text in ["/a/jobs", "/a/tools", JOBS] {
        create(&mut catalog, queue(text));
    }
    for offset in 0..=DELETED_TOMBSTONES_MAX {
        cancel(&mut catalog, &format!("/a/jobs@{offset}"), true);
    }
    cancel(&mut catalog, "/a/jobs@9000", false);
    let reached = |catalog: &Catalog, queue: &str| {
        ["/a/jobs@0", "/a/jobs@1", "/a/jobs@9000"]
            .map(|task| catalog.cancellation(&name(queue), [task]).is_some())
    };
    delete_and_report(&mut catalog, "/a/jobs", 10_000);
    assert_eq!(reached(&catalog, "/a/tools"), [false, true, false]);
    assert_eq!(reached(&catalog, JOBS), [false; 3]);
    create(&mut catalog, queue("/a/jobs"));
    assert_eq!(reached(&catalog, "/a/tools"), [false, true, false]);

    for text in ["/a/jobs", "/a/tools"] {
        delete_and_report(&mut catalog, text, 0);
    }
    apply(&mut catalog, DeleteNamespace { name: namespace("a") });
    apply(&mut catalog, CreateNamespace { name: namespace("a") });
    create(&mut catalog, queue("/a/tools"));
    assert_eq!(reached(&catalog, "/a/tools"), [false; 3]);
}

#[test]
fn the_stored_form_of_a_cancellation_is_pinned() {
    let mut catalog = Catalog::default();
    create(&mut catalog, queue(JOBS));
    cancel(&mut catalog, "/default/jobs@3", true);
    delete_and_report(&mut catalog, JOBS, 7);
    let text = String::from_utf8(catalog.encode()).expect("JSON is text") + "\n";
    expect_file!["../../../../docs/formats/golden/catalog-snapshot-cancelled.json"]
        .assert_eq(&text);
    assert_eq!(Catalog::decode(text.as_bytes()), Ok(catalog));
}

#[test]
fn the_stored_form_is_pinned() {
    let mut catalog = Catalog::default();
    for text in [JOBS, "/default/reported", "/default/awaited"] {
        create(&mut catalog, queue(text));
    }
    delete_and_report(&mut catalog, JOBS, 7);
    create(&mut catalog, queue(JOBS));
    delete_and_report(&mut catalog, "/default/reported", 9);
    delete(&mut catalog, "/default/awaited", 0);
    let text = String::from_utf8(catalog.encode()).expect("JSON is text") + "\n";
    expect_file!["../../../../docs/formats/golden/catalog-snapshot-queues.json"].assert_eq(&text);
    assert_eq!(Catalog::decode(text.as_bytes()), Ok(catalog));
}
