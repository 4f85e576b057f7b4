//! Tests of the write buffer in manifests.

use super::*;
use crate::change::ConfigureWriteBuffer;
use danube_core::intent::Persistence;

const BUFFERED: &str = "topics: [{name: ledger, intent: audit_log, storage_mode: cloud_tiered}]
write_buffer: {enabled: true, endpoints: ['redis://:hunter2@b:1'], profile: dev, wait_timeout_ms: \
70}
shared_fs: {root: /mnt/logs}
";

#[test]
fn a_write_buffer_is_applied_between_storage_and_topics_and_hides_its_password() {
    let mut catalog = Catalog::default();
    let output = render(&apply(&mut catalog, BUFFERED, &PlanOptions::default()));
    let ledger = TopicName::parse("/default/ledger").expect("a name");
    let level = |catalog: &Catalog| catalog.topic(&ledger).expect("it exists").persistence();
    assert_eq!(level(&catalog), Persistence::WalBuffered);
    let buffer = catalog.write_buffer().expect("the write buffer is enabled");
    assert_eq!((buffer.wait_replicas, buffer.wait_timeout_ms), (0, 70));
    assert!(!format!("{output} {:?}", catalog.applied_by("apply")).contains("hunter"), "{output}");
    assert!(!apply(&mut catalog, BUFFERED, &PlanOptions::default()).has_changes());

    apply(&mut catalog, &BUFFERED.replace("hunter2", "hunter3"), &PlanOptions::default());
    assert_eq!(
        catalog.write_buffer().expect("the write buffer is enabled").endpoints,
        ["redis://:hunter3@b:1"]
    );

    let mut by_hand = catalog.clone();
    let off = Command::new(ConfigureWriteBuffer { buffer: None }.into(), WallMs(u64::MAX));
    by_hand.apply(&off.by("ann")).expect("the change is accepted");
    let drifted =
        drift(&by_hand, None).into_iter().find(|entry| entry.object == ObjectKey::WriteBuffer);
    assert_eq!(drifted.and_then(|entry| entry.last).map(|line| line.by).as_deref(), Some("ann"));

    apply(&mut catalog, &BUFFERED.replace("true", "false"), &PlanOptions::default());
    assert_eq!((catalog.write_buffer(), level(&catalog)), (None, Persistence::WalShipped));
}

#[test]
fn a_write_buffer_without_remote_storage_is_refused() {
    let buffer_only = BUFFERED.lines().nth(1).expect("it exists");
    let plan = plan_of(&Catalog::default(), buffer_only, &PlanOptions::default());
    assert!(
        plan.is_refused() && render(&plan).contains("none is configured; configure it first"),
        "{plan:?}"
    );
}

#[test]
fn cloud_tiered_uses_a_write_buffer_declared_by_another_owner() {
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
        catalog.topic(&TopicName::parse(name).expect("a name")).expect("it exists").persistence()
    });
    assert_eq!(levels, [Persistence::WalBuffered, Persistence::WalShipped]);
    assert!(!apply(&mut catalog, topics, &PlanOptions::default()).has_changes());
    assert_eq!(drift(&catalog, None), []);
}
