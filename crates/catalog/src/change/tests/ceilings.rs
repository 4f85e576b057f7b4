//! Tests that a namespace or topic administrator cannot escape a limit set with a wider scope.

use super::*;
use crate::Schedule;
use crate::security::Principal;
use crate::settings::Authority::{self, Cluster, Namespace, Topic};
use crate::settings::{BrokerDefaults, Limit, Limits, TopicSettings};
use danube_core::FaultKind;
use proptest::prelude::*;

const T: &str = "/a/t";
const RATE: Limit = Limit::MaxPublishRate;

fn rate(value: Option<u32>) -> Limits {
    value.map(|value| (RATE, value)).into_iter().collect()
}

fn policy(value: Option<u32>) -> Change {
    let clear = value.is_none().then_some(RATE).into_iter().collect();
    SetNamespacePolicies { namespace: namespace("a"), set: rate(value), clear }.into()
}

fn limit(value: Option<u32>) -> Change {
    let set = TopicOverrides { limits: rate(value), ..TopicOverrides::default() };
    let clear = value.is_none().then(|| "Max-Publish-Rate".to_owned()).into_iter().collect();
    ConfigureTopic { topic: topic(T), set, clear }.into()
}

fn limited_template(value: u32) -> Change {
    let template = Template {
        intent: None,
        delivery: Delivery::Reliable,
        schema: None,
        overrides: TopicOverrides { limits: rate(Some(value)), ..TopicOverrides::default() },
        expires_after_idle_ms: None,
    };
    SetTemplate { pattern: TopicPattern::parse("/a/**").expect("a pattern"), template }.into()
}

fn branch(source: &str, target: &str) -> Change {
    BranchTopic { source: topic(source), target: topic(target), ends: vec![Offset(0)] }.into()
}

struct Tenant {
    catalog: Catalog,
    broker: BrokerDefaults,
}

impl Tenant {
    fn new(broker_rate: Option<u32>) -> Tenant {
        let broker = BrokerDefaults {
            limits: rate(broker_rate),
            max_unacked_messages: 1,
            max_unacked_messages_native: 1,
            message_len_max: 1_000,
        };
        let catalog =
            after(vec![CreateNamespace { name: namespace("a") }.into(), create(T).into()]);
        Tenant { catalog, broker }
    }

    fn request(
        &mut self,
        authority: Authority,
        change: impl Into<Change>,
    ) -> Result<(), FaultKind> {
        let command = Command::new(change.into(), WallMs(2)).with_authority(authority);
        let checked = self.catalog.check_ceilings(&command.change, authority, &self.broker);
        checked.and_then(|()| self.catalog.apply(&command)).map(drop).map_err(|fault| fault.kind)
    }

    /// Applies `change` and returns the test topic's effective publish rate limit.
    #[track_caller]
    fn set(&mut self, authority: Authority, change: impl Into<Change>) -> Option<u32> {
        self.request(authority, change).expect("allowed");
        self.rate(T)
    }

    fn rate(&self, name: &str) -> Option<u32> {
        let name = topic(name);
        let catalog = &self.catalog;
        let settings = TopicSettings::resolve(catalog, &name, catalog.topic(&name)?, &self.broker);
        Some(settings.limit(RATE).value)
    }
}

#[test]
fn each_scope_can_set_any_limit_below_the_ceiling_of_wider_scopes() {
    let mut tenant = Tenant::new(Some(500));
    assert_eq!(tenant.request(Namespace, policy(Some(501))), Err(FaultKind::Denied));
    assert_eq!(tenant.set(Cluster, policy(Some(1_000))), Some(1_000));
    assert_eq!(tenant.set(Namespace, policy(Some(50))), Some(50));
    assert_eq!(tenant.request(Topic, limit(Some(51))), Err(FaultKind::Denied));
    assert_eq!(tenant.set(Topic, limit(Some(20))), Some(20));
    assert_eq!(tenant.set(Topic, limit(None)), Some(50));
    assert_eq!(tenant.set(Namespace, limit(Some(1_000))), Some(1_000), "may override own policy");
    assert_eq!(tenant.request(Topic, limit(None)), Err(FaultKind::Denied));
    assert_eq!(tenant.set(Namespace, limit(None)), Some(50));
    assert_eq!(tenant.set(Namespace, policy(None)), Some(1_000));
    assert_eq!(
        tenant.set(Cluster, limit(Some(0))),
        Some(0),
        "a cluster administrator may remove the limit"
    );
}

#[test]
fn without_a_ceiling_a_tenant_can_set_and_remove_its_own_limit() {
    let mut tenant = Tenant::new(None);
    for change in [policy, limit] {
        for value in [Some(5), Some(50), Some(0), None, None] {
            assert_eq!(tenant.set(Namespace, change(value)), Some(value.unwrap_or(0)));
        }
    }
}

#[test]
fn a_ceiling_survives_topic_deletion_unless_the_same_scope_deletes_it() {
    let mut tenant = Tenant::new(None);
    tenant.set(Cluster, limit(Some(5)));
    tenant.set(Namespace, delete(T));
    assert_eq!(tenant.set(Cluster, implicit(T)), Some(5), "created by a producer");
    tenant.set(Namespace, delete(T));
    tenant.set(Namespace, CreateTopic { partitions: Some(2), ..create(T) });
    assert_eq!([tenant.rate("/a/t-part-0"), tenant.rate("/a/t-part-1")], [Some(5); 2]);
    tenant.set(Cluster, delete(T));
    assert_eq!(tenant.set(Namespace, create(T)), Some(0));
}

#[test]
fn branches_and_explicitly_created_topics_do_not_escape_a_ceiling() {
    let mut tenant = Tenant::new(None);
    tenant.set(Cluster, policy(Some(5)));
    assert_eq!(tenant.set(Cluster, limit(Some(0))), Some(0));
    tenant.set(Namespace, branch(T, "/a/copy"));
    assert_eq!(tenant.rate("/a/copy"), Some(5), "the exemption applies only to the source");
    tenant.set(Cluster, limited_template(3));
    tenant.set(Namespace, create("/a/by-hand"));
    tenant.set(Namespace, branch(T, "/a/second-copy"));
    assert_eq!([tenant.rate("/a/by-hand"), tenant.rate("/a/second-copy")], [Some(3); 2]);
}

fn any_tenant_change() -> impl Strategy<Value = (Authority, Change)> {
    let value = || proptest::option::of(0..10_u32);
    let on_topic = prop_oneof![
        value().prop_map(limit),
        Just(delete(T).into()),
        Just(create(T).into()),
        Just(branch("/default/unlimited", T)),
    ];
    let on_namespace = prop_oneof![
        value().prop_map(policy),
        Just(DeleteNamespace { name: namespace("a") }.into()),
        Just(CreateNamespace { name: namespace("a") }.into()),
    ];
    prop_oneof![
        (prop_oneof![Just(Namespace), Just(Topic)], on_topic),
        (Just(Namespace), on_namespace),
        Just((Cluster, implicit(T).into())),
    ]
}

proptest! {
    #[test]
    fn no_sequence_of_tenant_changes_removes_a_ceiling(
        ceiling_source in 0..4_usize,
        history in proptest::collection::vec(any_tenant_change(), 0..24),
    ) {
        let mut tenant = Tenant::new((ceiling_source == 0).then_some(5));
        let set = TopicOverrides { limits: rate(Some(0)), ..TopicOverrides::default() };
        tenant.set(Cluster, create("/default/unlimited"));
        tenant.set(
            Cluster, ConfigureTopic { topic: topic("/default/unlimited"), set, clear: vec![] }
        );
        let setups = [
            vec![],
            vec![policy(Some(5))],
            vec![limit(Some(5))],
            vec![limited_template(5), delete(T).into()],
        ];
        for change in setups[ceiling_source].clone() {
            tenant.set(Cluster, change);
        }
        for (authority, change) in history {
            // Many changes are rejected; only the resulting limit matters.
            let _ = tenant.request(authority, change);
            prop_assert!(tenant.rate(T).is_none_or(|rate| (1..=5).contains(&rate)));
        }
        prop_assert_eq!(Catalog::decode(&tenant.catalog.encode()), Ok(tenant.catalog));
    }
}

#[test]
fn the_stored_form_of_level_16_is_pinned() {
    let principal = Principal::parse("user:ann").expect("a principal");
    let creator =
        Creator { subject: principal.name.clone(), principal, issued_at: Some(WallMs(1_000)) };
    let hourly = Schedule { every: Some("1h".into()), ..Schedule::default() };
    let set = TopicOverrides { schedules: [("s".into(), hourly)].into(), ..Default::default() };
    let mut scheduling = Change::from(ConfigureTopic { topic: topic(T), set, clear: vec![] });
    scheduling.set_creator(&creator);
    let set = TopicOverrides { limits: rate(Some(7)), ..TopicOverrides::default() };
    let changes = [
        (Cluster, policy(Some(100))),
        (Namespace, policy(Some(50))),
        (Topic, limit(Some(20))),
        (Cluster, scheduling),
        (Cluster, create("/a/gone").into()),
        (Cluster, ConfigureTopic { topic: topic("/a/gone"), set, clear: vec![] }.into()),
        (Namespace, delete("/a/gone").into()),
    ];
    let mut catalog = Tenant::new(None).catalog;
    let mut lines = String::new();
    for (authority, change) in changes {
        let command = Command::new(change, WallMs(1_700_000_000_000)).with_authority(authority);
        assert_eq!(Command::decode(&command.encode()).as_ref(), Ok(&command));
        catalog.apply(&command).expect("the change is accepted");
        lines += &format!("{}\n", command.encode());
    }
    expect_file!["../../../../../docs/formats/golden/catalog-changes-scoped.jsonl"]
        .assert_eq(&lines);
    let snapshot = String::from_utf8(catalog.encode()).expect("JSON") + "\n";
    expect_file!["../../../../../docs/formats/golden/catalog-snapshot-scoped.json"]
        .assert_eq(&snapshot);
    assert_eq!(Catalog::decode(snapshot.as_bytes()), Ok(catalog));
}
