//! Property tests of the catalog's invariants over random sequences of commands.

use super::*;
use crate::TopicRole;
use crate::dead_letter_sources::DeadLetterSources;
use danube_core::ids::SubscriptionId;
use proptest::prelude::*;
use std::collections::BTreeMap;

fn any_topic() -> impl Strategy<Value = TopicName> {
    let names = [
        "/default/a",
        "/default/a-part-0",
        "/default/a-part-2",
        "/default/a-dlq",
        "/default/ab",
        "/agents/a",
        "/agents/b-dlq",
        "/agents/b",
        "/agents/b/delivery",
        "/system/a",
    ];
    prop::sample::select(names.to_vec()).prop_map(topic)
}

fn any_namespace() -> impl Strategy<Value = NamespaceName> {
    prop::sample::select(vec!["default", "agents", "tools"]).prop_map(namespace)
}

fn any_subscription() -> impl Strategy<Value = SubscriptionName> {
    prop::sample::select(vec!["s", "t"]).prop_map(subscription)
}

fn any_intent() -> impl Strategy<Value = Option<Intent>> {
    prop::option::of(prop::sample::select(vec![
        Intent::Realtime,
        Intent::EventStream,
        Intent::TaskQueue,
        Intent::AuditLog,
    ]))
}

fn any_create() -> impl Strategy<Value = Change> {
    (any_topic(), prop::option::of(0_u32..5), any_intent(), any::<[bool; 3]>()).prop_map(
        |(name, partitions, intent, [reliable, implicit, subject])| {
            let delivery = if reliable { Delivery::Reliable } else { Delivery::NonReliable };
            let schema_subject = subject.then(|| "orders".to_owned());
            CreateTopic {
                name,
                partitions,
                intent,
                delivery,
                schema_subject,
                dead_letter_topic: None,
                implicit,
            }
            .into()
        },
    )
}

fn any_attach() -> impl Strategy<Value = Change> {
    (0_u32..20, any_subscription(), any::<bool>(), 0_u8..3, any::<bool>()).prop_map(
        |(id, subscription, shared, consumer, filtered)| {
            let kind = if shared { SubscriptionType::Shared } else { SubscriptionType::KeyShared };
            let key_filters = if filtered { vec!["eu-*".to_owned()] } else { vec![] };
            let attach = attach(id, "s", &format!("c{consumer}"));
            AttachConsumer { subscription, kind, key_filters, ..attach }.into()
        },
    )
}

fn any_policy() -> impl Strategy<Value = Change> {
    (any_topic(), any_subscription(), prop::option::of(any_topic()), any::<bool>()).prop_map(
        |(topic, subscription, target, by_hand)| {
            let policy = FailurePolicy {
                poison_policy: match target {
                    Some(_) => PoisonPolicy::DeadLetter,
                    None => PoisonPolicy::Drop,
                },
                dead_letter_topic: target,
                ..FailurePolicy::default()
            };
            SetFailurePolicy { topic, subscription, policy, by_hand }.into()
        },
    )
}

fn any_template() -> impl Strategy<Value = Change> {
    let patterns = vec!["/default/**", "/agents/*", "/agents/b/**", "/**"];
    (prop::sample::select(patterns), any_intent(), prop::option::of(any_topic())).prop_map(
        |(text, intent, target)| match intent {
            None => DeleteTemplate { pattern: pattern(text) }.into(),
            Some(intent) => with(template(text, intent), |new| {
                new.overrides.dead_letter_topic = target;
                new.expires_after_idle_ms = Some(5);
            }),
        },
    )
}

fn any_expiry() -> impl Strategy<Value = Change> {
    (any_topic(), 1_u32..9).prop_map(|(name, id)| {
        let partition = UnusedPartition {
            topic: TopicId(id),
            epoch: Epoch(1),
            next_subscription: SubscriptionId(1),
        };
        ExpireTopics { topics: vec![UnusedTopic { name, partitions: vec![partition] }] }.into()
    })
}

/// Generates registrations, deletions and settings for two schema subjects, which may reference
/// each other.
fn any_schema_change() -> impl Strategy<Value = Change> {
    let name = || prop::sample::select(vec!["a", "b"]);
    let registered =
        (name(), 0_u8..6, 0_u64..6, any::<bool>()).prop_map(|(name, text, expects, refers)| {
            let references = if refers { [(subject("a"), 1)].into() } else { BTreeMap::new() };
            RegisterSchema { references, ..register(name, &text.to_string(), expects) }.into()
        });
    prop_oneof![
        6 => registered,
        1 => (name(), prop::option::of(1_u32..5))
            .prop_map(|(name, version)| delete_schema(name, version).into()),
        1 => (name(), prop::sample::select(vec![Compatibility::None, Compatibility::Full]))
            .prop_map(|(name, mode)| compatibility(name, mode).into()),
        2 => (any_topic(), name()).prop_map(|(topic, name)| configure(topic.as_str(), name).into()),
        1 => any_topic().prop_map(|topic| policy_of(topic.as_str(), ValidationPolicy::None).into()),
        2 => (any_topic(), name()).prop_map(|(topic, name)| adopt(topic.as_str(), name).into()),
    ]
}

fn any_change() -> impl Strategy<Value = Change> {
    prop_oneof![
        6 => any_schema_change(),
        6 => any_create(),
        4 => any_attach(),
        2 => any_policy(),
        2 => any_template(),
        1 => any_expiry(),
        2 => any_topic().prop_map(|name| DeleteTopic { name }.into()),
        1 => (any_topic(), any_subscription())
            .prop_map(|(topic, subscription)| {
                let ends = [(topic.clone(), Offset(3))].into();
                DeleteSubscription { topic, subscription, ends }.into()
            }),
        1 => (any_topic(), any_subscription(), 0_u32..3).prop_map(
            |(topic, subscription, max)| {
                let max_unacked_messages = Some(max * (UNACKED_MESSAGES_MAX - 1));
                SetDispatchConfig { topic, subscription, max_unacked_messages }.into()
            },
        ),
        1 => any_namespace().prop_map(|name| CreateNamespace { name }.into()),
        1 => any_namespace().prop_map(|name| DeleteNamespace { name }.into()),
        1 => Just(StartIncarnation {}.into()),
        1 => (0_u32..9)
            .prop_map(|id| OpenLog { incarnation: Incarnation(id), log_id: None }.into()),
        1 => (0_u32..9, any::<bool>()).prop_map(|(id, is_empty)| {
            AcceptLog { last_start: Incarnation(id), is_empty, is_complete: false }.into()
        }),
        4 => operations::any_change(|| any_topic().boxed(), any_subscription()),
        2 => prop::sample::select(security::every_change()),
    ]
}

/// Every topic ID, subscription ID and schema version assigned so far, with the name and creation
/// time of the object that got it.
#[derive(Default)]
struct AssignedIds {
    topics: BTreeMap<TopicId, (TopicName, u64)>,
    subscriptions: BTreeMap<(TopicId, SubscriptionId), (SubscriptionName, u64)>,
    versions: BTreeMap<(SchemaId, u32), (SubjectName, u64)>,
}

impl AssignedIds {
    /// Asserts that no ID was reused. Creation times are unique in these tests, so a reused ID
    /// would have a different one.
    fn check(&mut self, catalog: &Catalog) {
        for (name, topic) in catalog.topics() {
            let now = (name.clone(), topic.created_at.0);
            assert_eq!(self.topics.entry(topic.id).or_insert(now.clone()), &now);
            for (name, record) in topic.subscriptions.iter() {
                let now = (name.clone(), record.created_at.0);
                let first = self.subscriptions.entry((topic.id, record.id));
                assert_eq!(first.or_insert(now.clone()), &now);
            }
        }
        for (name, record) in catalog.subjects() {
            for (number, version) in record.versions.iter() {
                let now = (name.clone(), version.created_at.0);
                let first = self.versions.entry((record.id, *number));
                assert_eq!(first.or_insert(now.clone()), &now);
            }
        }
    }
}

/// Asserts that every schema reference resolves, that no subject has a fingerprint twice, and that
/// every subject has a history.
fn check_subjects(catalog: &Catalog) {
    for (name, record) in catalog.subjects() {
        assert_eq!(catalog.subject_by_id(record.id).map(|(found, _)| found), Some(name));
        let mut fingerprints = BTreeSet::new();
        for (_, version) in record.versions.iter() {
            assert!(
                fingerprints.insert(version.fingerprint.clone()),
                "{name} has a duplicate fingerprint"
            );
            for (of, number) in &version.references {
                let referenced = catalog.subject(of.as_str());
                let exists =
                    referenced.is_some_and(|referenced| referenced.versions.contains_key(number));
                assert!(exists || of == name, "{name} refers to {of} {number}");
            }
        }
        assert!(record.revision >= record.versions.size() as u64);
        assert!(!record.history.is_empty());
    }
}

/// Asserts that `affected_since` reports every topic that a full comparison finds changed.
fn check_affected(now: &Catalog, before: &Catalog) {
    let affected = now.affected_since(before);
    assert!(now.short_lived_since(before).all(|id| affected.contains(&id)));
    let state_of = |catalog: &Catalog, id: TopicId| {
        let (name, topic) = catalog.topic_by_id(id)?;
        let subject = topic.schema_subject.as_deref().and_then(|name| catalog.subject(name));
        let versions = subject.map(|subject| subject.versions.clone());
        let limits = catalog.namespace(&name.namespace())?.policies.clone();
        Some((name.clone(), topic.clone(), versions, limits))
    };
    for (name, topic) in now.topics().chain(before.topics()) {
        let is_same = state_of(now, topic.id) == state_of(before, topic.id);
        assert!(is_same || affected.contains(&topic.id), "{name} changed but is not reported");
    }
}

/// Returns the key prefix of a topic's catalog documents.
fn key(name: &TopicName) -> String {
    format!("/topics/{}/{}", name.namespace(), name.topic().replace('/', "%2F"))
}

/// Asserts that the index of dead-letter sources equals a rebuilt one, and that a pattern that
/// matches everything selects exactly the queues.
fn check_roles(catalog: &Catalog) {
    let rebuilt = DeadLetterSources::build(&catalog.topics, &catalog.templates);
    assert_eq!(catalog.dead_letter_sources, rebuilt);
    let everything = pattern("/**");
    for (name, _) in catalog.topics() {
        let role = catalog.topic_role(name);
        assert!(!name.is_dead_letter() || role == TopicRole::DeadLetters, "{name}");
        assert_eq!(catalog.pattern_selects(&everything, name), role == TopicRole::Queue, "{name}");
    }
}

fn check_invariants(catalog: &Catalog) {
    check_subjects(catalog);
    check_roles(catalog);
    for (name, topic) in catalog.topics() {
        assert_eq!(catalog.topic_by_id(topic.id).map(|(found, _)| found), Some(name));
        assert!(catalog.namespace(&name.namespace()).is_some(), "{name} has no namespace");
        let base = name.base();
        assert!(base == *name || catalog.topic(&base).is_none(), "{base} is plain and partitioned");
        assert!(catalog.partitions(&base).contains(name));
        let root = key(name);
        let key = format!("{root}/delivery");
        assert_eq!(catalog.document(&key), Some(topic.delivery.as_str().into()), "{key}");
        let key = format!("/namespaces/{}{root}", name.namespace());
        assert_eq!(catalog.document(&key), Some(Value::Null), "{key}");
        let intent = catalog.document(&format!("{root}/intent"));
        assert_eq!(intent.is_some(), topic.settings.is_some());
        for (subscription, record) in topic.subscriptions.iter() {
            assert_eq!(record.failure_policy.is_some(), topic.delivery == Delivery::Reliable);
            let root = format!("{root}/subscriptions/{subscription}");
            assert!(catalog.document(&root).is_some());
            let config = catalog.document(&format!("{root}/dispatch_config"));
            assert_eq!(config.is_some(), record.max_unacked_messages.is_some());
            let policy = catalog.document(&format!("{root}/failure_policy"));
            assert_eq!(policy.is_some(), record.failure_policy.is_some());
        }
    }
    for (base, count) in catalog.partitioned() {
        let partitions = catalog.partitions(base);
        assert_eq!(partitions.len() as u32, count);
        assert_eq!(catalog.document(&key(base)), Some(count.into()));
        let settings: Vec<_> = partitions
            .iter()
            .map(|name| catalog.topic(name).map(|topic| topic.settings.clone()))
            .collect();
        assert!(settings.windows(2).all(|pair| pair[0] == pair[1]), "partitions share settings");
    }
}

proptest! {
    #[test]
    fn the_invariants_hold_after_every_command(
        changes in prop::collection::vec(any_change(), 1..60),
        snapshot_at in any::<prop::sample::Index>(),
    ) {
        let snapshot_at = snapshot_at.index(changes.len());
        let commands: Vec<Command> = changes
            .into_iter()
            .enumerate()
            .map(|(at, change)| Command::new(change, WallMs(at as u64 + 1)))
            .collect();
        let mut catalog = Catalog::default();
        let mut assigned = AssignedIds::default();
        let mut results = vec![];
        // A follower decodes every command from its stored form, and is restored from a snapshot
        // partway through.
        let mut follower = Catalog::default();
        let mut halfway = catalog.clone();
        for (at, command) in commands.iter().enumerate() {
            let before = catalog.clone();
            let result = catalog.apply(command);
            if result.is_err() {
                prop_assert_eq!(&catalog, &before, "a refused change changes nothing");
            }
            check_affected(&catalog, &before);
            check_affected(&catalog, &halfway);
            stored_copies::check_delta(&halfway, &catalog);
            if at == snapshot_at {
                halfway = catalog.clone();
                follower = Catalog::decode(&follower.encode()).expect("our own snapshot");
            }
            let stored = serde_json::from_str(&command.encode().to_string()).expect("our own JSON");
            let read = Command::decode(&stored).expect("our own command");
            prop_assert_eq!(&follower.apply(&read), &result);
            prop_assert_eq!(&follower, &catalog);
            assigned.check(&catalog);
            check_invariants(&catalog);
            results.push(result);
        }
        let mut again = Catalog::default();
        let replayed: Vec<_> = commands.iter().map(|command| again.apply(command)).collect();
        prop_assert_eq!(replayed, results);
        prop_assert_eq!(again.encode(), catalog.encode());
    }

    #[test]
    fn reading_a_damaged_snapshot_never_panics(
        at in any::<prop::sample::Index>(), byte in any::<u8>()
    ) {
        let mut bytes = after(samples_for_snapshot()).encode();
        let at = at.index(bytes.len());
        bytes[at] = byte;
        let _ = Catalog::decode(&bytes);
        let _ = Catalog::decode(&bytes[..at]);
    }
}

pub(super) fn samples_for_snapshot() -> Vec<Change> {
    vec![
        CreateNamespace { name: namespace("agents") }.into(),
        CreateTopic { partitions: Some(2), ..queue("/agents/tasks") }.into(),
        CreateTopic { schema_subject: Some("orders".into()), ..create("/default/orders") }.into(),
        implicit("/default/live").into(),
        AttachConsumer { key_filters: vec!["eu-*".into()], ..attach(1, "workers", "w-1") }.into(),
        set("/agents/tasks-part-1", dead_letter_to("/agents/tasks-dlq")).into(),
        StartIncarnation {}.into(),
    ]
}
