//! Test cases for the records of patterns, and for which topics are new to a pattern.

use super::*;
use crate::security::{Binding, Principal, PrincipalKind, Scope};
use crate::{FollowedPattern, ORDER_LEVEL, PATTERN_RECORDS_MAX};
use danube_core::name::{BindingId, PrincipalName, RoleName};

const NOW: WallMs = WallMs(1);
const ORDERS: &str = "/default/*/orders";

pub(super) fn followed(text: &str) -> FollowedPattern {
    FollowedPattern { pattern: pattern(text), subscription: subscription("s"), principal: None }
}

pub(super) fn subscribe(name: &str) -> CreateSubscription {
    CreateSubscription {
        topic: topic(name),
        subscription: subscription("s"),
        kind: SubscriptionType::Shared,
        starts: BTreeMap::new(),
    }
}

pub(super) fn sample() -> RecordPattern {
    RecordPattern {
        namespace: Some(namespace("default")),
        pattern: pattern(ORDERS),
        subscription: subscription("s"),
        first_new_topic: TopicId(1),
    }
}

pub(super) fn rows() -> Vec<Row> {
    let unknown = RecordPattern { namespace: Some(namespace("shop")), ..sample() };
    vec![
        ("recorded", vec![], sample().into()),
        ("unchanged", vec![sample().into()], sample().into()),
        ("unknown namespace: not_found", vec![], unknown.into()),
    ]
}

fn commit(catalog: &mut Catalog, change: impl Into<Change>) {
    catalog.apply(&Command::new(change.into(), NOW)).expect("the change is accepted");
}

fn record(catalog: &mut Catalog, followed: &FollowedPattern) {
    let change = RecordPattern::of(catalog, followed, NOW).expect("allowed");
    commit(catalog, change);
}

fn is_new(catalog: &Catalog, followed: &FollowedPattern, name: &str) -> bool {
    catalog.topic(&topic(name)).expect("created").id >= followed.first_new_topic(catalog, NOW)
}

/// Gives the user `name` a role in `scope`.
fn grant(catalog: &mut Catalog, name: &str, role: &str, scope: Scope) -> Option<Principal> {
    let principal = Principal {
        kind: PrincipalKind::User,
        name: PrincipalName::parse(name).expect("well formed"),
    };
    let binding = Binding {
        id: BindingId::parse(name).expect("well formed"),
        principal: principal.clone(),
        roles: [RoleName::parse(role).expect("well formed")].into(),
        scope,
    };
    commit(catalog, CreateBinding { binding });
    Some(principal)
}

#[test]
fn a_record_outlasts_the_topics_of_its_pattern() {
    for text in [ORDERS, "/*/*/orders"] {
        let followed = followed(text);
        let mut catalog = after(vec![create("/default/old/orders").into()]);
        assert!(!followed.is_stored(&catalog));
        record(&mut catalog, &followed);
        commit(&mut catalog, create("/default/ann/orders"));
        commit(&mut catalog, create("/default/bob/orders"));
        let new_topics = |catalog: &Catalog| {
            assert!(followed.is_stored(catalog));
            ["old", "ann", "bob"]
                .map(|of| is_new(catalog, &followed, &format!("/default/{of}/orders")))
        };
        record(&mut catalog, &followed);
        assert_eq!(new_topics(&catalog), [false, true, true]);
        commit(&mut catalog, subscribe("/default/bob/orders"));
        assert_eq!(new_topics(&catalog), [false, true, true]);
        commit(&mut catalog, delete("/default/bob/orders"));
        commit(&mut catalog, create("/default/bob/orders"));
        assert_eq!(new_topics(&catalog), [false, true, true]);
    }
}

#[test]
fn a_record_outlasts_subscriptions_that_cannot_stand_for_it() {
    let mut catalog = after(vec![implicit("/default/live/orders").into(), sample().into()]);
    commit(&mut catalog, attach(1, "s", "c"));
    commit(&mut catalog, unsubscribe("/default/live/orders"));
    commit(&mut catalog, create("/default/ann/refunds"));
    commit(&mut catalog, subscribe("/default/ann/refunds"));
    commit(&mut catalog, create("/default/ann/orders"));
    let other =
        CreateSubscription { subscription: subscription("t"), ..subscribe("/default/ann/orders") };
    commit(&mut catalog, other);
    assert!(is_new(&catalog, &followed(ORDERS), "/default/ann/orders"));
}

#[test]
fn a_record_ends_with_its_namespace_or_its_subscription() {
    let mut catalog = Catalog::default();
    record(&mut catalog, &followed("/shop/early/*"));
    commit(&mut catalog, CreateNamespace { name: namespace("shop") });
    assert!(followed("/shop/early/*").is_stored(&catalog));
    record(&mut catalog, &followed("/shop/late/*"));
    assert_eq!(catalog.pattern_records.size(), 2);
    commit(&mut catalog, DeleteNamespace { name: namespace("shop") });
    assert!(catalog.pattern_records.is_empty());

    let name = "/default/ann/orders";
    let mut catalog = after(vec![create(name).into(), subscribe(name).into(), sample().into()]);
    commit(&mut catalog, unsubscribe(name));
    assert!(catalog.pattern_records.is_empty());
}

#[test]
fn a_tenant_evicts_only_its_own_oldest_record() {
    let mut catalog = after(vec![CreateNamespace { name: namespace("shop") }.into()]);
    let others = [followed(ORDERS), followed("/*/orders")];
    others.iter().for_each(|other| record(&mut catalog, other));
    let principal = grant(&mut catalog, "ann", "consumer", Scope::Namespace(namespace("shop")));
    let of_tenant = |index: usize| FollowedPattern {
        pattern: pattern("/**"),
        subscription: subscription(&format!("s{index}")),
        principal: principal.clone(),
    };
    (0..=PATTERN_RECORDS_MAX).for_each(|index| record(&mut catalog, &of_tenant(index)));
    assert_eq!(catalog.pattern_records(Some(&namespace("shop"))).len(), PATTERN_RECORDS_MAX);
    assert!(!of_tenant(0).is_stored(&catalog));
    assert!(of_tenant(1).is_stored(&catalog));
    assert!(others.iter().all(|other| other.is_stored(&catalog)));
}

#[test]
fn a_record_needs_the_right_to_consume_from_a_topic_that_would_match() {
    let mut catalog = after(vec![CreateNamespace { name: namespace("shop") }.into()]);
    let tenant = grant(&mut catalog, "ann", "consumer", Scope::Namespace(namespace("shop")));
    let narrow = grant(&mut catalog, "bob", "consumer", Scope::Topic(pattern("/shop/eu/**")));
    let producer = grant(&mut catalog, "eve", "producer", Scope::Cluster);
    let everywhere = grant(&mut catalog, "max", "consumer", Scope::Cluster);
    let owner = |principal: &Option<Principal>, text: &str| {
        let followed = FollowedPattern { principal: principal.clone(), ..followed(text) };
        RecordPattern::of(&catalog, &followed, NOW).map(|change| change.namespace)
    };
    let shop = Some(Some(namespace("shop")));
    assert_eq!(owner(&tenant, "/shop/*"), shop);
    assert_eq!(owner(&tenant, "/*/orders"), shop);
    assert_eq!(owner(&tenant, "/default/*"), None);
    assert_eq!(owner(&tenant, "/missing/*"), None);
    assert_eq!(owner(&narrow, "/shop/*/orders"), shop);
    assert_eq!(owner(&narrow, "/shop/us/*"), None);
    assert_eq!(owner(&producer, "/shop/*"), None);
    assert_eq!(owner(&everywhere, "/shop/*"), shop);
    assert_eq!(owner(&everywhere, "/*/orders"), Some(None));
    assert_eq!(owner(&everywhere, "/missing/*"), Some(None));
}

#[test]
fn a_cluster_of_an_earlier_level_stores_nothing_about_patterns() {
    let mut catalog = Catalog { level: ORDER_LEVEL - 1, ..brokers::three_brokers() };
    assert_eq!(RecordPattern::of(&catalog, &followed(ORDERS), NOW), None);
    commit(&mut catalog, create("/default/ann/orders"));
    commit(&mut catalog, subscribe("/default/ann/orders"));
    assert!(!followed(ORDERS).is_stored(&catalog));
}

#[test]
fn snapshots_and_deltas_keep_the_records() {
    let name = "/default/ann/orders";
    let mut catalog = after(vec![RecordPattern { namespace: None, ..sample() }.into()]);
    let (mut stored, _) = catalog.encode_numbered(1);
    let changes: [Change; 4] =
        [sample().into(), create(name).into(), subscribe(name).into(), unsubscribe(name).into()];
    for (number, change) in (2..).zip(changes) {
        let before = catalog.clone();
        commit(&mut catalog, change);
        stored.extend(catalog.encode_delta(&before, number).0);
        assert_eq!(Catalog::decode(&stored).as_ref(), Ok(&catalog));
    }
}
