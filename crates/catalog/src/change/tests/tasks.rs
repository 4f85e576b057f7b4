//! Test cases and samples for task queue changes.

use super::*;
use crate::{Schedule, Tombstones};

const T: &str = "/default/t";

fn cancel(root: &str) -> Change {
    CancelTree {
        topic: topic(T),
        root: root.into(),
        reason: "its user left".into(),
        keeps_expired: false,
        by: String::new(),
        covers_namespace: false,
    }
    .into()
}

/// A cancellation that names its principal.
pub(super) fn attributed_sample() -> Change {
    let Change::CancelTree(change) = cancel("run-7") else { unreachable!() };
    CancelTree { by: "user:ann".into(), ..change }.into()
}

/// A cancellation that reaches the other queues of the namespace.
pub(super) fn namespace_sample() -> Change {
    let Change::CancelTree(change) = cancel("/default/t@7") else { unreachable!() };
    CancelTree { covers_namespace: true, ..change }.into()
}

pub(super) fn rows() -> Vec<Row> {
    vec![
        ("cancelled", vec![queue(T).into()], cancel("run-7")),
        ("already cancelled", vec![queue(T).into(), cancel("run-7")], cancel("run-7")),
        ("unknown topic: not_found", vec![], cancel("run-7")),
        ("no root: invalid", vec![queue(T).into()], cancel("")),
        ("raised", vec![], UseTasks {}.into()),
        ("recorded or skipped", vec![], queue_ends()),
        (
            "updated",
            vec![queue(T).into()],
            UpdateQueue::KeepHistory { topic: Catalog::default().next_topic() }.into(),
        ),
        (
            "unknown topic: not_found",
            vec![],
            UpdateQueue::KeepHistory { topic: Catalog::default().next_topic() }.into(),
        ),
    ]
}

pub(super) fn queue_ends() -> Change {
    let end = QueueEnd { name: topic(T), topic: TopicId(1), end: Offset(7) };
    RecordQueueEnds { ends: vec![end] }.into()
}

pub(super) fn queue_updates() -> [Change; 3] {
    let topic = Catalog::default().next_topic();
    let retry = RetryPolicy { retries: Some(9), backoff_ms: None };
    [
        UpdateQueue::KeepHistory { topic },
        UpdateQueue::Retry { topic, subscription: subscription("s"), retry },
        UpdateQueue::Subscribe { topic, subscription: subscription("s"), start: Offset(7) },
    ]
    .map(Change::from)
}

pub(super) fn samples() -> Vec<Change> {
    let nightly =
        Schedule { cron: Some("0 3 * * *".into()), message: "sweep".into(), ..Schedule::default() };
    let set = TopicOverrides {
        queue: [("rate_per_key".into(), "10/s".into())].into(),
        schedules: [("nightly".into(), nightly)].into(),
        ..TopicOverrides::default()
    };
    vec![
        cancel("run-7"),
        UseTasks {}.into(),
        ConfigureTopic { topic: topic(T), set, clear: vec![] }.into(),
    ]
}

pub(super) fn expiry() -> Change {
    let queue = [("expire_after".into(), "sqs=60s".into())].into();
    let set = TopicOverrides { queue, ..TopicOverrides::default() };
    ConfigureTopic { topic: topic(T), set, clear: vec![] }.into()
}

#[test]
fn clearing_an_expiry_needs_the_level_of_setting_it() {
    let clear = vec!["queue.expire_after".into()];
    let change = ConfigureTopic { topic: topic(T), set: TopicOverrides::default(), clear };
    assert_eq!(Change::from(change).level(), expiry().level());
}

#[test]
fn a_pull_creates_a_shared_subscription_and_leaves_an_existing_one_unchanged() {
    let [.., subscribe] = queue_updates();
    let first = |changes| {
        let catalog = after(changes);
        let record = catalog
            .topic(&topic(T))
            .and_then(|queue| queue.subscriptions.get(&subscription("s")))
            .expect("created");
        (record.kind, record.start)
    };
    assert_eq!(
        first(vec![queue(T).into(), subscribe.clone()]),
        (SubscriptionType::Shared, Offset(7))
    );
    let kind = SubscriptionType::KeyShared;
    let start = Offset(0);
    let existing = AttachConsumer { kind, start, ..attach(1, "s", "c") };
    assert_eq!(first(vec![queue(T).into(), existing.into(), subscribe]), (kind, start));
}

#[test]
fn a_tombstone_expires_after_the_topics_retention_time() {
    let set = TopicOverrides { retention_time_ms: Some(100), ..TopicOverrides::default() };
    let keep = ConfigureTopic { topic: topic(T), set, clear: vec![] };
    let mut catalog = Catalog::default();
    let changes = [queue(T).into(), keep.into(), cancel("a"), cancel("b"), cancel("c")];
    for (change, at) in changes.into_iter().zip([0, 0, 10, 50, 150]) {
        catalog.apply(&Command::new(change, WallMs(at))).expect("the change is accepted");
    }
    let mut backlogged = catalog.clone();
    let late = CancelTree {
        topic: topic(T),
        root: "d".into(),
        reason: String::new(),
        keeps_expired: true,
        by: String::new(),
        covers_namespace: false,
    };
    backlogged.apply(&Command::new(late.into(), WallMs(1_000))).expect("the change is accepted");
    assert!(backlogged.topic(&topic(T)).expect("it exists").cancelled.get("b").is_some());
    let cancelled = &catalog.topic(&topic(T)).expect("it exists").cancelled;
    assert_eq!(["a", "b", "c"].map(|root| cancelled.get(root).is_some()), [false, true, true]);
    let stored = serde_json::to_string(cancelled).expect("plain data");
    expect_test::expect![[r#"[{"number":2,"root":"b","at":50,"reason":"its user left"},{"number":3,"root":"c","at":150,"reason":"its user left"}]"#]].assert_eq(&stored);
    assert_eq!(&serde_json::from_str::<Tombstones>(&stored).expect("as stored"), cancelled);
}

#[test]
fn a_cron_expression_is_checked_when_it_is_proposed_and_not_when_it_is_applied() {
    let configure = |set, clear| Change::from(ConfigureTopic { topic: topic(T), set, clear });
    let schedule = Schedule { cron: Some("of another release".into()), ..Schedule::default() };
    let set = TopicOverrides { schedules: [("s".into(), schedule)].into(), ..Default::default() };
    let stored = configure(set, vec![]);
    let fault = after(vec![queue(T).into()]).admit(&stored).expect_err("not an expression");
    assert!(fault.message.contains("not a valid cron expression"), "{fault}");

    let mut catalog = after(vec![queue(T).into(), stored]);
    let retention = TopicOverrides { retention_time_ms: Some(60_000), ..Default::default() };
    let other = configure(retention, vec![]);
    // A broker of 0.4.0 could apply only the schedule's removal.
    assert!(catalog.admit(&other).is_err());
    let removal = configure(TopicOverrides::default(), vec!["schedules.s".into()]);
    assert_eq!(catalog.admit(&removal), Ok(()));
    catalog.raise_level(crate::level::DEFAULTS_LEVEL);
    assert_eq!(catalog.admit(&other), Ok(()));
    catalog.apply(&Command::new(other, WallMs(2))).expect("the schedule is not read");
}
