//! Test cases and samples for the changes that operators and manifests make.

use super::*;
use crate::manifest::revision;
use crate::settings::{Limit, Limits};
use crate::{Fields, ObjectKey, TopicOverrides};
use danube_core::intent::WalSyncMode;
use proptest::prelude::*;

fn limits(limit: Limit, value: u32) -> Limits {
    [(limit, value)].into_iter().collect()
}

fn policies(name: &str, set: Limits, clear: Vec<Limit>) -> SetNamespacePolicies {
    SetNamespacePolicies { namespace: namespace(name), set, clear }
}

fn set_retention(name: &str, ms: u64) -> ConfigureTopic {
    let set = TopicOverrides { retention_time_ms: Some(ms), ..TopicOverrides::default() };
    ConfigureTopic { topic: topic(name), set, clear: vec![] }
}

fn set_dlq(target: &str) -> ConfigureTopic {
    let target = Some(topic(target));
    let set = TopicOverrides { dead_letter_topic: target, ..TopicOverrides::default() };
    ConfigureTopic { topic: topic("/default/t"), set, clear: vec![] }
}

fn intent(name: &str, intent: Intent) -> SetIntent {
    SetIntent { topic: topic(name), intent }
}

fn add(name: &str, partitions: u32) -> AddPartitions {
    AddPartitions { topic: topic(name), partitions }
}

fn subscribe(name: &str, kind: SubscriptionType) -> CreateSubscription {
    let starts = [(topic(name), Offset(7))].into();
    CreateSubscription { topic: topic(name), subscription: subscription("s"), kind, starts }
}

fn step(object: ObjectKey, expects: Option<u64>, changes: Vec<Change>) -> ApplyStep {
    ApplyStep { object, expects, changes, record: Some(Fields::new()) }
}

fn steps(steps: Vec<ApplyStep>) -> ApplySteps {
    ApplySteps { owner: "apply".into(), by: "docs".into(), steps }
}

fn agents(expects: Option<u64>) -> ApplyStep {
    let create = CreateNamespace { name: namespace("agents") };
    step(ObjectKey::Namespace(namespace("agents")), expects, vec![create.into()])
}

fn branch(ends: &[u64]) -> BranchTopic {
    let ends = ends.iter().copied().map(Offset).collect();
    BranchTopic { source: topic("/default/t"), target: topic("/default/again"), ends }
}

fn branch_rows() -> Vec<Row> {
    let t = "/default/t";
    let partitioned = || CreateTopic { partitions: Some(2), ..queue(t) };
    vec![
        ("branched", vec![queue(t).into()], branch(&[7]).into()),
        ("branched with its partitions", vec![partitioned().into()], branch(&[7, 9]).into()),
        ("no source: not_found", vec![], branch(&[7]).into()),
        ("not reliable: precondition", vec![implicit(t).into()], branch(&[7]).into()),
        ("partition count changed: retry", vec![partitioned().into()], branch(&[7]).into()),
        (
            "target exists: already_exists",
            vec![queue(t).into(), create("/default/again").into()],
            branch(&[7]).into(),
        ),
    ]
}

#[test]
fn a_branch_copies_the_settings_and_new_subscriptions_skip_the_shared_messages() {
    let t = topic("/default/t");
    let mut catalog = after(vec![
        queue(t.as_str()).into(),
        subscribe(t.as_str(), SubscriptionType::Shared).into(),
        branch(&[7]).into(),
    ]);
    let again = topic("/default/again");
    let source = catalog.topic(&t).expect("it exists");
    let branched = catalog.topic(&again).expect("it exists");
    assert_eq!(branched.settings, source.settings);
    assert!(branched.subscriptions.is_empty());
    assert_eq!(
        catalog.default_start_offset(&again, branched, Offset(0)..Offset(9), |_| Offset(0)),
        Offset(7)
    );
    assert!(catalog.topic(&topic("/default/again-dlq")).is_some());
    assert_eq!(Catalog::decode(&catalog.encode()), Ok(catalog.clone()));
    let delete = Command::new(delete(t.as_str()).into(), WallMs(2));
    catalog.apply(&delete).expect("the change is accepted");
    assert!(catalog.topic(&again).is_some());
}

pub(super) fn rows() -> Vec<Row> {
    [branch_rows(), other_rows()].concat()
}

fn other_rows() -> Vec<Row> {
    let t = "/default/t";
    let plain = || vec![create("/default/t").into()];
    let partitioned = |count| CreateTopic { partitions: Some(count), ..create(t) };
    let shared = SubscriptionType::Shared;
    let live = || vec![implicit(t).into()];
    let size = limits(Limit::MaxMessageSize, 0);
    let rate = limits(Limit::MaxPublishRate, 5);
    let with_namespace = after(vec![CreateNamespace { name: namespace("agents") }.into()]);
    let current_revision = revision(&with_namespace, &ObjectKey::Namespace(namespace("agents")));
    let forgotten = ApplyStep {
        record: None,
        changes: vec![DeleteNamespace { name: namespace("agents") }.into()],
        ..agents(current_revision)
    };
    let too_many = (0..=APPLY_STEPS_MAX).map(|_| agents(None)).collect();
    let nested = steps(vec![ApplyStep { changes: vec![steps(vec![]).into()], ..agents(None) }]);
    let unknown = ConfigureTopic { clear: vec!["max_fun".into()], ..set_retention(t, 5) };
    let cleared = ConfigureTopic {
        set: TopicOverrides::default(),
        clear: vec!["retention_time_ms".into()],
        ..set_retention(t, 5)
    };
    let sizeless = TopicOverrides { limits: size.clone(), ..TopicOverrides::default() };
    vec![
        ("set", vec![], policies("default", rate.clone(), vec![]).into()),
        (
            "cleared",
            vec![policies("default", rate.clone(), vec![]).into()],
            policies("default", Limits::default(), vec![Limit::MaxPublishRate]).into(),
        ),
        ("unknown namespace: not_found", vec![], policies("agents", rate, vec![]).into()),
        ("limits: invalid", vec![], policies("default", size, vec![]).into()),
        ("set", plain(), set_retention(t, 5).into()),
        ("set on partitions", vec![partitioned(2).into()], set_retention(t, 5).into()),
        ("cleared", vec![create(t).into(), set_retention(t, 5).into()], cleared.into()),
        ("unknown topic: not_found", vec![], set_retention(t, 5).into()),
        ("unknown setting: invalid", plain(), unknown.into()),
        (
            "settings: invalid",
            plain(),
            ConfigureTopic { set: sizeless, ..set_retention(t, 5) }.into(),
        ),
        ("not reliable: precondition", live(), set_retention(t, 5).into()),
        ("set, creating the dead-letter topic", plain(), set_dlq("/default/failed").into()),
        ("its own dead letters: invalid", plain(), set_dlq(t).into()),
        ("set", plain(), intent(t, Intent::AuditLog).into()),
        ("set on partitions", vec![partitioned(2).into()], intent(t, Intent::AuditLog).into()),
        ("set, creating the dead-letter topic", plain(), intent(t, Intent::TaskQueue).into()),
        ("unknown topic: not_found", vec![], intent(t, Intent::AuditLog).into()),
        (
            "one partition: invalid",
            vec![partitioned(2).into()],
            intent("/default/t-part-0", Intent::AuditLog).into(),
        ),
        ("other delivery: precondition", plain(), intent(t, Intent::Realtime).into()),
        ("added", vec![partitioned(1).into()], add(t, 3).into()),
        ("unchanged", vec![partitioned(2).into()], add(t, 2).into()),
        ("no partitions: precondition", plain(), add(t, 2).into()),
        ("fewer: precondition", vec![partitioned(3).into()], add(t, 2).into()),
        ("too many: invalid", vec![partitioned(3).into()], add(t, 1025).into()),
        ("created", plain(), subscribe(t, shared).into()),
        ("created on partitions", vec![partitioned(2).into()], subscribe(t, shared).into()),
        (
            "type set",
            vec![create(t).into(), subscribe(t, shared).into()],
            subscribe(t, SubscriptionType::KeyShared).into(),
        ),
        (
            "unchanged",
            vec![create(t).into(), subscribe(t, shared).into()],
            subscribe(t, shared).into(),
        ),
        ("unknown topic: not_found", vec![], subscribe(t, shared).into()),
        ("not reliable: precondition", live(), subscribe(t, shared).into()),
        ("done", vec![], steps(vec![agents(None)]).into()),
        ("conflict", vec![], steps(vec![agents(Some(5))]).into()),
        (
            "refused",
            vec![],
            steps(vec![step(
                ObjectKey::Topic(topic("/agents/t")),
                None,
                vec![create("/agents/t").into()],
            )])
            .into(),
        ),
        ("forgotten", vec![steps(vec![agents(None)]).into()], steps(vec![forgotten]).into()),
        ("too many steps: invalid", vec![], steps(too_many).into()),
        ("nested steps: invalid", vec![], nested.into()),
    ]
}

pub(super) fn samples() -> Vec<Change> {
    let tasks = "/agents/tasks";
    let set = TopicOverrides {
        wal_sync_mode: Some(WalSyncMode::FsyncBatch),
        persistence: None,
        retention_time_ms: Some(0),
        retention_bytes: Some(1 << 30),
        dead_letter_topic: Some(topic("/agents/failed")),
        limits: limits(Limit::MaxPublishRate, 500),
        labels: [("team".to_owned(), "agents".to_owned())].into(),
        ..TopicOverrides::default()
    };
    let rate = limits(Limit::MaxProducersPerTopic, 3);
    vec![
        policies("agents", rate, vec![Limit::MaxMessageSize]).into(),
        ConfigureTopic { topic: topic(tasks), set, clear: vec!["max_message_size".into()] }.into(),
        intent(tasks, Intent::AuditLog).into(),
        add(tasks, 6).into(),
        subscribe(tasks, SubscriptionType::KeyShared).into(),
        branch(&[7, 9]).into(),
        steps(vec![ApplyStep {
            record: Some([("partitions".to_owned(), 6.into())].into()),
            ..agents(Some(7))
        }])
        .into(),
    ]
}

pub(super) fn any_change<T>(
    topics: fn() -> T,
    subscriptions: impl Strategy<Value = SubscriptionName> + 'static,
) -> impl Strategy<Value = Change>
where
    T: Strategy<Value = TopicName> + 'static,
{
    let ms = prop::option::of(0_u64..3);
    prop_oneof![
        (topics(), ms).prop_map(|(topic, ms)| {
            let set = TopicOverrides { retention_time_ms: ms, ..TopicOverrides::default() };
            ConfigureTopic { topic, set, clear: vec!["retention_bytes".into()] }.into()
        }),
        (topics(), any::<bool>()).prop_map(|(topic, audit)| {
            let intent = if audit { Intent::AuditLog } else { Intent::TaskQueue };
            SetIntent { topic, intent }.into()
        }),
        (topics(), 0_u32..6)
            .prop_map(|(topic, partitions)| AddPartitions { topic, partitions }.into()),
        (topics(), topics(), 1_usize..3).prop_map(|(source, target, partitions)| {
            BranchTopic { source, target, ends: vec![Offset(4); partitions] }.into()
        }),
        (topics(), subscriptions).prop_map(|(topic, subscription)| {
            let kind = SubscriptionType::Shared;
            CreateSubscription { topic, subscription, kind, starts: Default::default() }.into()
        }),
        (topics(), any::<bool>(), 0_usize..3).prop_map(|(topic, ordered, conditions)| {
            let conditions = &["type=paid,refunded", "region=eu"][..conditions];
            ConfigureSubscription { topic, ..order::update(Some(ordered), Some(conditions)) }.into()
        }),
    ]
}

#[test]
fn the_audit_trail_records_the_requester_and_is_bounded() {
    let mut catalog = after(vec![create("/default/t").into()]);
    assert_eq!(catalog.trail().count(), 0, "commands without a requester are not recorded");
    for ms in 0..(crate::TRAIL_LEN_MAX as u64 + 5) {
        let command = Command::new(set_retention("/default/t", ms).into(), WallMs(ms)).by("ann");
        assert_eq!(command.level, 4);
        catalog.apply(&command).expect("the change is accepted");
    }
    let trail: Vec<_> = catalog.trail().collect();
    assert_eq!(trail.len(), crate::TRAIL_LEN_MAX);
    let last = trail.last().expect("full");
    assert_eq!((last.by.as_str(), last.change.as_str()), ("ann", "configure_topic"));
    assert_eq!(last.object, ObjectKey::Topic(topic("/default/t")));
}
