//! A write buffer, declared.

use super::*;
use crate::change::ConfigureWriteBuffer;
use danube_core::intent::Persistence;

const BUFFERED: &str = "topics: [{name: ledger, intent: audit_log, storage_mode: cloud_tiered}]
write_buffer: {enabled: true, endpoints: ['redis://:hunter2@b:1'], profile: dev, wait_timeout_ms: 70}
shared_fs: {root: /mnt/logs}
";

#[test]
fn a_write_buffer_comes_after_its_store_and_before_its_topics_and_keeps_its_password_to_itself() {
    let mut catalog = Catalog::default();
    let made = shown(&apply(&mut catalog, BUFFERED, &PlanOptions::default()));
    let ledger = TopicName::parse("/default/ledger").expect("a name");
    let level = |catalog: &Catalog| catalog.topic(&ledger).expect("it is there").persistence();
    assert_eq!(level(&catalog), Persistence::WalBuffered);
    let buffer = catalog.write_buffer().expect("it is on");
    assert_eq!((buffer.wait_replicas, buffer.wait_timeout_ms), (0, 70));
    assert!(!format!("{made} {:?}", catalog.applied_by("apply")).contains("hunter"), "{made}");
    assert!(!apply(&mut catalog, BUFFERED, &PlanOptions::default()).has_changes());

    apply(&mut catalog, &BUFFERED.replace("hunter2", "hunter3"), &PlanOptions::default());
    assert_eq!(catalog.write_buffer().expect("it is on").endpoints, ["redis://:hunter3@b:1"]);

    let mut by_hand = catalog.clone();
    let off = Command::new(ConfigureWriteBuffer { buffer: None }.into(), WallMs(u64::MAX));
    by_hand.apply(&off.by("ann")).expect("taken");
    let drifted = drift(&by_hand, None).into_iter().find(|it| it.object == ObjectKey::WriteBuffer);
    assert_eq!(drifted.and_then(|it| it.last).map(|line| line.by).as_deref(), Some("ann"));

    apply(&mut catalog, &BUFFERED.replace("true", "false"), &PlanOptions::default());
    assert_eq!((catalog.write_buffer(), level(&catalog)), (None, Persistence::WalShipped));
}

#[test]
fn without_a_store_it_is_refused() {
    let alone = BUFFERED.lines().nth(1).expect("it is there");
    let plan = plan_of(&Catalog::default(), alone, &PlanOptions::default());
    assert!(
        plan.is_refused() && shown(&plan).contains("none is configured; configure it first"),
        "{plan:?}"
    );
}

#[test]
fn cloud_tiered_is_buffered_whoever_turned_the_buffer_on() {
    let mut catalog = Catalog::default();
    let (_, buffer) = BUFFERED.split_once('\n').expect("topics come first");
    apply(&mut catalog, buffer, &PlanOptions::default());
    let topics = "metadata: {owner: other}
topics:
  - {name: a, intent: audit_log, storage_mode: cloud_tiered}
  - {name: b, intent: audit_log, persistence: wal_shipped}
";
    apply(&mut catalog, topics, &PlanOptions::default());
    let levels = ["/default/a", "/default/b"].map(|name| {
        catalog.topic(&TopicName::parse(name).expect("a name")).expect("it is there").persistence()
    });
    assert_eq!(levels, [Persistence::WalBuffered, Persistence::WalShipped]);
    assert!(!apply(&mut catalog, topics, &PlanOptions::default()).has_changes());
    assert_eq!(drift(&catalog, None), []);
}
