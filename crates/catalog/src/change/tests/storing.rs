//! Rows and samples of the changes that say where the log is stored.

use super::*;
use crate::{Storage, StorageMode, Wal, WriteBuffer};
use danube_core::intent::Persistence;

fn bucket(root: &str) -> Option<Storage> {
    Some(Storage {
        mode: StorageMode::ObjectStore,
        backend: "s3".into(),
        root: root.into(),
        options: [("region".to_owned(), "eu-central-1".to_owned())].into(),
    })
}

fn store(storage: Option<Storage>) -> ConfigureStorage {
    ConfigureStorage { storage, force: false }
}

fn buffer(endpoint: Option<&str>) -> ConfigureWriteBuffer {
    let made = |endpoint: &str| WriteBuffer::of_profile(vec![endpoint.to_owned()], Some("ha"));
    ConfigureWriteBuffer { buffer: endpoint.map(|it| made(it).expect("a profile")) }
}

fn rotate_at(bytes: u64) -> ConfigureWal {
    ConfigureWal { set: Wal { rotate_max_bytes: Some(bytes), ..Wal::default() } }
}

fn promise(level: Persistence) -> ConfigureTopic {
    let set = TopicOverrides { persistence: Some(level), ..TopicOverrides::default() };
    ConfigureTopic { topic: topic("/default/t"), set, clear: vec![] }
}

pub(super) fn rows() -> Vec<Row> {
    let t = "/default/t";
    let there = || vec![store(bucket("a")).into(), queue(t).into()];
    vec![
        ("set", vec![queue(t).into()], store(bucket("a")).into()),
        ("set instead of another", vec![store(bucket("a")).into()], store(bucket("b")).into()),
        ("taken away", vec![store(bucket("a")).into()], store(None).into()),
        ("taken from its topics", there(), ConfigureStorage { force: true, ..store(None) }.into()),
        ("topics have messages there: precondition", there(), store(bucket("b")).into()),
        ("too long: invalid", vec![], store(bucket(&"x".repeat(2000))).into()),
        (
            "no shared store: precondition",
            vec![create(t).into()],
            promise(Persistence::Tier).into(),
        ),
        ("set", vec![store(bucket("a")).into()], buffer(Some("redis://b:1")).into()),
        ("taken away", vec![], buffer(None).into()),
        (
            "taken from its topics",
            vec![
                store(bucket("a")).into(),
                queue(t).into(),
                buffer(Some("redis://b:1")).into(),
                promise(Persistence::WalBuffered).into(),
            ],
            buffer(None).into(),
        ),
        ("no shared store: precondition", vec![], buffer(Some("redis://b:1")).into()),
        ("no server: invalid", vec![], buffer(Some("b:1")).into()),
        ("set", vec![], rotate_at(1 << 20).into()),
        ("out of range: invalid", vec![], rotate_at(1).into()),
    ]
}

pub(super) fn samples() -> Vec<Change> {
    vec![
        store(bucket("logs/danube")).into(),
        promise(Persistence::Tier).into(),
        buffer(Some("rediss://b.example:6379")).into(),
        rotate_at(1 << 29).into(),
    ]
}

#[test]
fn topics_with_an_intent_are_shipped_where_there_is_a_store_and_others_as_they_are_told() {
    let level =
        |catalog: &Catalog, name: &str| catalog.topic(&topic(name)).expect(name).persistence();
    let mut catalog = after(vec![queue("/default/before").into(), store(bucket("a")).into()]);
    let mut take = |change: Change| catalog.apply(&Command::new(change, WallMs(2))).expect("taken");
    take(queue("/default/t").into());
    take(create("/default/plain").into());
    take(implicit("/default/live").into());
    let found =
        ["/default/before", "/default/t", "/default/t-dlq", "/default/plain", "/default/live"]
            .map(|name| level(&catalog, name));
    use Persistence::{None as Nowhere, Tier, Wal, WalShipped};
    assert_eq!(found, [Wal, WalShipped, WalShipped, Wal, Nowhere]);

    let mut take = |change: Change| catalog.apply(&Command::new(change, WallMs(3))).expect("taken");
    take(promise(Tier).into());
    take(SetIntent { topic: topic("/default/t"), intent: Intent::AuditLog }.into());
    assert_eq!(level(&catalog, "/default/t"), Tier);
    let mut take = |change: Change| catalog.apply(&Command::new(change, WallMs(4))).expect("taken");
    take(
        ConfigureTopic {
            set: TopicOverrides::default(),
            clear: vec!["persistence".into()],
            ..promise(Wal)
        }
        .into(),
    );
    assert_eq!(
        level(&catalog, "/default/t"),
        WalShipped,
        "another intent is stored as the first one was"
    );
    catalog
        .apply(&Command::new(ConfigureStorage { force: true, ..store(None) }.into(), WallMs(5)))
        .expect("taken");
    assert_eq!(level(&catalog, "/default/t"), Wal);
}

#[test]
fn the_snapshot_is_pinned_and_documents_and_other_stores_have_no_secret() {
    let mut storage = bucket("logs/danube").expect("just made");
    storage.options.insert("secret_key".into(), "hidden".into());
    let catalog = after(vec![store(Some(storage)).into(), promise_of_a_topic()]);
    let text = String::from_utf8(catalog.encode()).expect("JSON is text") + "\n";
    expect_file!["../../../../../docs/formats/golden/catalog-snapshot-storage.json"]
        .assert_eq(&text);
    assert_eq!(Catalog::decode(text.as_bytes()), Ok(catalog.clone()));
    let shown = serde_json::to_string(&catalog.documents("/")).expect("JSON");
    let shipped = String::from_utf8(catalog.without_storage().encode()).expect("JSON is text");
    assert!(shown.contains("logs/danube") && shown.contains("eu-central-1"), "{shown}");
    assert!(!shipped.contains("logs/danube"), "{shipped}");
    for text in [shown, shipped, format!("{:?}", catalog.storage())] {
        assert!(!text.contains("hidden"), "{text}");
    }
}

fn promise_of_a_topic() -> Change {
    queue("/default/t").into()
}
