//! Measures the bytes that changes allocate: creating topics and applying a manifest must cost
//! linear memory. Rejecting a manifest and a round of a failover must cost a bounded amount.

use danube_catalog::change::{
    APPLY_STEPS_MAX, ApplySteps, Change, Command, CreateTopic, ForceMove, LEVEL, LoseBroker,
    Outcome, RegisterBroker, StepResult,
};
use danube_catalog::manifest::{self, Manifest, PlanOptions, SchemaFacts, SchemaSource};
use danube_catalog::{BrokerAddresses, Catalog, OWNER_CHANGES_MAX};
use danube_core::{Delivery, Intent, NodeId, SubjectName, TopicName, WallMs};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};
use std::alloc::System;
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use test_limit as _;

#[global_allocator]
static COUNTING: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Serializes the tests, because the allocation counters are process-wide.
static TEST_LOCK: Mutex<()> = Mutex::new(());

fn allocated_by(work: impl FnOnce()) -> usize {
    let region = Region::new(COUNTING);
    work();
    region.change().bytes_allocated
}

fn apply(catalog: &mut Catalog, text: &str) {
    let manifest = Manifest::read([("m.yml", text)], None, &BTreeMap::new()).expect("a manifest");
    let options = PlanOptions { prune: true, force: true, ..PlanOptions::default() };
    let mut schema_facts = |catalog: &Catalog, subject: &SubjectName, _: &SchemaSource, _| {
        let record = catalog.subject_record(subject.as_str());
        Ok(SchemaFacts {
            fingerprint: "same".to_owned(),
            references: BTreeMap::new(),
            expects: record.map_or(0, |record| record.revision),
            is_known: record.is_some(),
            warnings: Vec::new(),
        })
    };
    let plan = manifest::plan(catalog, &manifest, &options, &BTreeMap::new(), &mut schema_facts);
    assert!(!plan.is_refused(), "{:?}", plan.items.iter().find(|item| !item.why.is_empty()));
    let steps: Vec<_> = plan.items.into_iter().filter_map(|item| item.step).collect();
    for batch in steps.chunks(APPLY_STEPS_MAX) {
        let steps =
            ApplySteps { owner: plan.owner.clone(), by: "ann".into(), steps: batch.to_vec() };
        let command = Command::new(steps.into(), WallMs(1));
        catalog.admit(&command.change).expect("admitted");
        let Ok(Outcome::StepsApplied { results }) = catalog.apply(&command) else {
            panic!("the steps were refused");
        };
        assert!(results.iter().all(|result| matches!(result, StepResult::Done(_))), "{results:?}");
    }
}

/// A manifest template for each kind of object. `<...>` is repeated, with `#` replaced by the
/// repetition's index; `$` is 1 when the objects are created and 2 when they are updated.
const KINDS: [&str; 9] = [
    "namespaces: [<{name: n#, policies: {max_publish_rate: $}},>]",
    "schemas: [<{subject: s#, type: string},>]\ntopics: [<{name: t#, schema: {subject: s#}},>]",
    "templates: [<{pattern: '/default/p#/**', policies: {max_publish_rate: $}},>]",
    "topics: [<{name: t#, intent: task_queue, partitions: $, subscriptions: [{name: s}]},>]",
    "topics: [{name: t, intent: task_queue, subscriptions: \
     [<{name: s#, failure_policy: {ack_timeout_ms: $}},>]}]",
    "roles: [<{name: r#, permissions: [Lookup]},>]\n\
     bindings: [<{id: b#, principal: 'user:u#-$', roles: [r#], scope: cluster},>]",
    "bindings: [<{id: b#, principal: 'user:u$', roles: [producer], scope: topic, resource: \
     /a/t#},>]",
    "bindings: [<{id: b#, principal: 'user:u#', roles: [consumer], scope: namespace, resource: \
     n$},>]",
    "topics: [<{name: t#, intent: task_queue, dlq: shared, schedules: {s: {every: $h}}},>]",
];

fn expand(kind: &str, count: usize, version: &str) -> String {
    let kind = kind.replace('$', version);
    let parts = kind.split(['<', '>']).enumerate().map(|(index, part)| match index % 2 {
        0 => part.to_owned(),
        _ => (0..count).map(|number| part.replace('#', &number.to_string())).collect(),
    });
    parts.collect()
}

#[test]
fn creating_updating_and_pruning_objects_costs_in_proportion_to_their_number() {
    let _turn = TEST_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    for kind in KINDS {
        let cost = |count: usize| {
            let mut catalog = Catalog::default();
            let texts = [expand(kind, count, "1"), expand(kind, count, "2"), String::new()];
            texts.map(|text| {
                let bytes = allocated_by(|| apply(&mut catalog, &text));
                assert_eq!(Catalog::decode(&catalog.encode()).as_ref(), Ok(&catalog), "{kind}");
                bytes
            })
        };
        // Eight times the objects cost 8 times as much, and a little more in deeper trees.
        // Quadratic work would cost 64 times as much.
        for (few, many) in cost(32).into_iter().zip(cost(256)) {
            assert!(many < 14 * few, "{few} bytes for 32 and {many} for 256 of {kind}");
        }
    }
}

#[test]
fn ten_times_the_topics_cost_at_most_thirteen_times_as_much_to_create_and_follow() {
    let _turn = TEST_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let create_topics = |count: usize| {
        let mut catalog = Catalog::default();
        for number in 0..count {
            let create = CreateTopic {
                name: TopicName::parse(&format!("/default/t{number}")).expect("a name"),
                partitions: None,
                intent: Some(Intent::TaskQueue),
                delivery: Delivery::Reliable,
                schema_subject: None,
                dead_letter_topic: None,
                implicit: false,
            };
            let mut command = Command::new(create.into(), WallMs(1));
            command.level = danube_catalog::RESULTS_LEVEL;
            let before = catalog.clone();
            catalog.admit(&command.change).expect("admitted");
            catalog.apply(&command).expect("created");
            assert_eq!(catalog.affected_since(&before).len(), 2, "the queue and its dead letters");
        }
    };
    let [few, many] = [500, 5_000].map(|count| allocated_by(|| create_topics(count)));
    assert!(many <= 13 * few, "{few} bytes for 500 topics and {many} for 5,000");
}

#[test]
fn refusing_a_manifest_costs_no_more_as_it_grows() {
    let _turn = TEST_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    for (open, close, problems, mib_max) in [
        ("topics: [", "]", 100, 32),
        ("{\"topics\": [", "]}", 100, 32),
        // The YAML parser buffers this input, because it could be a mapping key.
        ("topics: [[", "]]", 1, 200),
    ] {
        let text = format!("{open}{}{close}", "a,".repeat(2 << 20));
        let bytes = allocated_by(|| {
            let refused = Manifest::read([("m.yml", &*text)], None, &BTreeMap::new());
            assert_eq!(refused.expect_err("no manifest").len(), problems, "{open}");
        });
        assert!(bytes < mib_max << 20, "{bytes} bytes for {open}");
    }
}

fn commit(catalog: &mut Catalog, node: NodeId, change: impl Into<Change>) {
    catalog.apply(&Command::new(change.into(), WallMs(1)).from_node(node)).expect("accepted");
}

fn registration() -> RegisterBroker {
    let [broker, admin, http, raft] = Default::default();
    let at = BrokerAddresses { broker, admin, http, raft, proxy: None };
    RegisterBroker { at, level: LEVEL, drained: false }
}

#[test]
fn a_round_of_a_failover_costs_the_same_for_any_number_of_topics() {
    let _turn = TEST_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let broker = NodeId(7);
    let leader = NodeId(8);
    let cost = |queues: usize| {
        let mut catalog = Catalog::default();
        commit(&mut catalog, broker, registration());
        apply(&mut catalog, &expand("topics: [<{name: t#, intent: task_queue},>]", queues, ""));
        commit(&mut catalog, leader, registration());
        let before = catalog.clone();
        let while_pinned = allocated_by(|| {
            commit(&mut catalog, leader, LoseBroker { broker });
            assert!(!catalog.has_topics_awaiting_failover(broker));
            assert_eq!(catalog.pinned_count(broker), 2 * queues);
        });
        assert!(while_pinned < 16 << 10, "{while_pinned} bytes for {queues} queues");
        allocated_by(|| {
            commit(&mut catalog, leader, ForceMove { broker, topic: None });
            assert_eq!(catalog.affected_since(&before).len(), OWNER_CHANGES_MAX);
        })
    };
    let [few, many] = [1_100, 4_400].map(cost);
    assert!(many < few + few / 20, "{few} bytes for 1,100 queues and {many} for 4,400");
}
