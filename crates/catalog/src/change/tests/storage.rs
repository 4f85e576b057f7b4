//! Test cases and samples for changes to remote storage, the write buffer and the WAL settings.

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
    let build = |endpoint: &str| WriteBuffer::of_profile(vec![endpoint.to_owned()], Some("ha"));
    ConfigureWriteBuffer { buffer: endpoint.map(|url| build(url).expect("a profile")) }
}

fn rotate_at(bytes: u64) -> ConfigureWal {
    ConfigureWal { set: Wal { rotate_max_bytes: Some(bytes), ..Wal::default() } }
}

fn set_persistence(level: Persistence) -> ConfigureTopic {
    let set = TopicOverrides { persistence: Some(level), ..TopicOverrides::default() };
    ConfigureTopic { topic: topic("/default/t"), set, clear: vec![] }
}

pub(super) fn rows() -> Vec<Row> {
    let t = "/default/t";
    let with_storage = || vec![store(bucket("a")).into(), queue(t).into()];
    vec![
        ("set", vec![queue(t).into()], store(bucket("a")).into()),
        ("replaced", vec![store(bucket("a")).into()], store(bucket("b")).into()),
        ("removed", vec![store(bucket("a")).into()], store(None).into()),
        (
            "removed, downgrading topics",
            with_storage(),
            ConfigureStorage { force: true, ..store(None) }.into(),
        ),
        ("in use by topics: precondition", with_storage(), store(bucket("b")).into()),
        ("too long: invalid", vec![], store(bucket(&"x".repeat(2000))).into()),
        (
            "no remote storage: precondition",
            vec![create(t).into()],
            set_persistence(Persistence::Tier).into(),
        ),
        ("set", vec![store(bucket("a")).into()], buffer(Some("redis://b:1")).into()),
        ("removed", vec![], buffer(None).into()),
        (
            "removed, downgrading topics",
            vec![
                store(bucket("a")).into(),
                queue(t).into(),
                buffer(Some("redis://b:1")).into(),
                set_persistence(Persistence::WalBuffered).into(),
            ],
            buffer(None).into(),
        ),
        ("no remote storage: precondition", vec![], buffer(Some("redis://b:1")).into()),
        ("bad endpoint: invalid", vec![], buffer(Some("b:1")).into()),
        ("set", vec![], rotate_at(1 << 20).into()),
        ("out of range: invalid", vec![], rotate_at(1).into()),
    ]
}

pub(super) fn samples() -> Vec<Change> {
    vec![
        store(bucket("logs/danube")).into(),
        set_persistence(Persistence::Tier).into(),
        buffer(Some("rediss://b.example:6379")).into(),
        rotate_at(1 << 29).into(),
    ]
}

#[test]
fn before_level_23_only_new_topics_with_an_intent_default_to_remote_storage() {
    let level =
        |catalog: &Catalog, name: &str| catalog.topic(&topic(name)).expect(name).persistence();
    let mut catalog = after(vec![queue("/default/before").into(), store(bucket("a")).into()]);
    let mut apply = |change: Change| {
        catalog.apply(&Command::new(change, WallMs(2))).expect("the change is accepted")
    };
    apply(queue("/default/t").into());
    apply(create("/default/plain").into());
    apply(implicit("/default/live").into());
    let found =
        ["/default/before", "/default/t", "/default/t-dlq", "/default/plain", "/default/live"]
            .map(|name| level(&catalog, name));
    use Persistence::{None as Nowhere, Tier, Wal, WalShipped};
    assert_eq!(found, [Wal, WalShipped, WalShipped, Wal, Nowhere]);

    let mut apply = |change: Change| {
        catalog.apply(&Command::new(change, WallMs(3))).expect("the change is accepted")
    };
    apply(set_persistence(Tier).into());
    apply(SetIntent { topic: topic("/default/t"), intent: Intent::AuditLog }.into());
    assert_eq!(level(&catalog, "/default/t"), Tier);
    let mut apply = |change: Change| {
        catalog.apply(&Command::new(change, WallMs(4))).expect("the change is accepted")
    };
    apply(
        ConfigureTopic {
            set: TopicOverrides::default(),
            clear: vec!["persistence".into()],
            ..set_persistence(Wal)
        }
        .into(),
    );
    assert_eq!(
        level(&catalog, "/default/t"),
        WalShipped,
        "changing the intent keeps the persistence level"
    );
    catalog
        .apply(&Command::new(ConfigureStorage { force: true, ..store(None) }.into(), WallMs(5)))
        .expect("the change is accepted");
    assert_eq!(level(&catalog, "/default/t"), Wal);
}

#[test]
fn the_snapshot_is_pinned_and_documents_and_uploaded_snapshots_have_no_secret() {
    let mut storage = bucket("logs/danube").expect("always Some");
    storage.options.insert("secret_key".into(), "hidden".into());
    let catalog = after(vec![store(Some(storage)).into(), create_queue()]);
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

fn create_queue() -> Change {
    queue("/default/t").into()
}
