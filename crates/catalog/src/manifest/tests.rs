//! Tests of manifest planning and applying against a catalog, without a broker.

mod bounds;
mod defaults;
mod retired_setting;
mod security;
mod write_buffer;

use super::*;
use crate::change::{
    ApplySteps, Change, Command, ConfigureTopic, DeleteTopic, Outcome, SetFailurePolicy, StepResult,
};
use crate::{Catalog, ObjectKey};
use danube_core::fault::Fault;
use danube_core::ids::WallMs;
use danube_core::name::{SubscriptionName, TopicName};
use danube_core::policy::FailurePolicy;
use expect_test::{Expect, expect};
use std::collections::{BTreeMap, BTreeSet};

const BASIC_MANIFEST: &str = "namespaces:
  - agents
topics:
  - name: /agents/events
    intent: agent_event_mesh
    partitions: 3
  - name: /agents/tasks
    intent: task_queue
    partitions: 6
  - name: /agents/tool-audit
    intent: tool_invocation_log
";

const FULL_MANIFEST: &str = "apiVersion: danube/v1
metadata: {owner: shop}
namespaces:
  - name: shop
    policies: {max_producers_per_topic: 10}
schemas:
  - subject: orders
    type: string
    compatibility: none
topics:
  - name: /shop/orders
    intent: event_stream
    partitions: 2
    wal_sync: fsync_batch
    retention: {time: 3d, bytes: 1GiB}
    policies: {max_publish_rate: 500}
    labels: {team: shop}
    dlq: /shop/failed
    schema: {subject: orders, validation: warn}
    subscriptions:
      - name: billing
        type: key_shared
        start: earliest
        failure_policy: {max_redelivery_count: 8, ack_timeout_ms: 45000}
        dispatch: {max_unacked_messages: 100}
";

fn parse(text: &str) -> Result<Manifest, Vec<Problem>> {
    let documents = read("m.yml", text).map_err(|problem| vec![problem])?;
    Manifest::parse(&documents, None, &BTreeMap::new())
}

/// Plans the manifest `text` with a stub schema resolver that accepts every definition.
fn plan_of(catalog: &Catalog, text: &str, options: &PlanOptions) -> Plan {
    let manifest = parse(text).expect("a manifest");
    plan_busy(catalog, &manifest, options, &BTreeMap::new())
}

fn plan_busy(
    catalog: &Catalog,
    manifest: &Manifest,
    options: &PlanOptions,
    busy: &BTreeMap<ObjectKey, String>,
) -> Plan {
    let mut resolve_schema =
        |catalog: &Catalog, subject: &crate::SubjectName, source: &SchemaSource, _| {
            let record = catalog.subject_record(subject.as_str());
            let fingerprint = format!("of {}", source.definition);
            Ok::<_, Fault>(SchemaFacts {
                is_known: record.is_some_and(|existing| {
                    existing.find_version(source.schema_type, &fingerprint).is_some()
                }),
                fingerprint,
                references: BTreeMap::new(),
                expects: record.map_or(0, |existing| existing.revision),
                warnings: Vec::new(),
            })
        };
    plan(catalog, manifest, options, busy, &mut resolve_schema)
}

/// Applies the steps of a plan and returns the result of each.
fn execute(catalog: &mut Catalog, plan: &Plan) -> Vec<StepResult> {
    let steps = plan.items.iter().filter_map(|item| item.step.clone()).collect();
    let apply = ApplySteps { owner: plan.owner.clone(), by: "ann".into(), steps };
    match catalog.apply(&Command::new(apply.into(), WallMs(100))) {
        Ok(Outcome::StepsApplied { results }) => results,
        other => panic!("{other:?}"),
    }
}

fn apply(catalog: &mut Catalog, text: &str, options: &PlanOptions) -> Plan {
    let plan = plan_of(catalog, text, options);
    assert!(!plan.is_refused(), "{}", render(&plan));
    for result in execute(catalog, &plan) {
        assert!(matches!(result, StepResult::Done(_)), "{result:?}");
    }
    plan
}

fn render(plan: &Plan) -> String {
    let mut text = String::new();
    for item in &plan.items {
        text += &format!("{} {}\n", item.action.as_str(), item.object);
        for FieldChange { field, old, new } in &item.fields {
            let value = |value: &Option<serde_json::Value>| {
                value.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string)
            };
            text += &format!("  {field}: {} -> {}\n", value(old), value(new));
        }
        for warning in &item.warnings {
            text += &format!("  warning: {warning}\n");
        }
        if !item.why.is_empty() {
            text += &format!("  why: {}\n", item.why);
        }
    }
    text
}

fn apply_change(catalog: &mut Catalog, change: impl Into<Change>) {
    let command = Command::new(change.into(), WallMs(200)).by("bob from 10.0.0.7");
    catalog.apply(&command).expect("the change is accepted");
}

fn topic(name: &str) -> TopicName {
    TopicName::parse(name).expect("well formed")
}

fn check_problems(text: &str, expected: Expect) {
    let problems = parse(text).expect_err("the manifest is invalid");
    let lines: Vec<String> = problems.iter().map(ToString::to_string).collect();
    expected.assert_eq(&lines.join("\n"));
}

#[test]
fn a_basic_manifest_creates_its_objects_and_is_idempotent() {
    let mut catalog = Catalog::default();
    let created = apply(&mut catalog, BASIC_MANIFEST, &PlanOptions::default());
    expect![[r#"
        create namespace `agents`
        create topic `/agents/events`
          intent: - -> "event_stream"
          partitions: - -> 3
        create topic `/agents/tasks`
          intent: - -> "task_queue"
          partitions: - -> 6
        create topic `/agents/tool-audit`
          intent: - -> "audit_log"
    "#]]
    .assert_eq(&render(&created));
    let names: Vec<&str> = catalog.topics().map(|(name, _)| name.as_str()).collect();
    assert_eq!(names.len(), 3 + 1 + 6 + 1 + 1, "{names:?}");
    let again = plan_of(&catalog, BASIC_MANIFEST, &PlanOptions::default());
    assert!(!again.has_changes() && again.items.iter().all(|item| item.step.is_none()));
}

#[test]
fn a_full_manifest_is_applied_and_round_trips_through_export() {
    let mut catalog = Catalog::default();
    let created = apply(&mut catalog, FULL_MANIFEST, &PlanOptions::default());
    expect![[r#"
        create namespace `shop`
          policies.max_producers_per_topic: - -> 10
        create schema `orders`
          compatibility: - -> "none"
          fingerprint: - -> "of "
          type: - -> "string"
        create topic `/shop/orders`
          dlq.topic: - -> "/shop/failed"
          intent: - -> "event_stream"
          labels.team: - -> "shop"
          partitions: - -> 2
          policies.max_publish_rate: - -> 500
          retention.bytes: - -> 1073741824
          retention.time_ms: - -> 259200000
          schema.payload_validation: - -> false
          schema.subject: - -> "orders"
          schema.validation: - -> "warn"
          wal_sync: - -> "fsync_batch"
        create subscription `/shop/orders:billing`
          dispatch.max_unacked_messages: - -> 100
          failure_policy.ack_timeout_ms: - -> 45000
          failure_policy.max_redelivery_count: - -> 8
          type: - -> "key_shared"
    "#]]
    .assert_eq(&render(&created));
    let again = plan_of(&catalog, FULL_MANIFEST, &PlanOptions::default());
    assert!(again.items.iter().all(|item| item.step.is_none()), "{}", render(&again));
    // Applying the export under the same owner changes nothing.
    let exported = export(&catalog, &BTreeSet::new(), "shop");
    expect![[r#"
        apiVersion: danube/v1
        metadata:
          owner: shop
        namespaces:
          - default
          - name: shop
            policies:
              max_producers_per_topic: 10
        schemas:
          - subject: orders
            type: string
            compatibility: none
        topics:
          - name: /shop/orders
            intent: event_stream
            partitions: 2
            wal_sync: fsync_batch
            retention:
              time: 259200000ms
              bytes: 1073741824
            dlq:
              topic: /shop/failed
            schema:
              payload_validation: false
              subject: orders
              validation: warn
            policies:
              max_publish_rate: 500
            labels:
              team: shop
            subscriptions:
              - name: billing
                type: key_shared
                failure_policy:
                  ack_timeout_ms: 45000
                  max_redelivery_count: 8
                dispatch:
                  max_unacked_messages: 100
    "#]]
    .assert_eq(&exported);
    let again = plan_of(&catalog, &exported, &PlanOptions::default());
    assert!(!again.has_changes() && !again.is_refused(), "{}", render(&again));
}

#[test]
fn force_prunes_after_a_bare_key_but_not_with_an_empty_file() {
    let may_prune = |text: &str| {
        let manifest = Manifest::read([("m.yml", text)], None, &BTreeMap::new()).expect("valid");
        [false, true].map(|is_forced| manifest.prune_problems(is_forced).is_empty())
    };
    assert_eq!(may_prune("topics: []"), [true, true]);
    assert_eq!(may_prune("namespaces: [default]\ntopics:\n"), [false, true]);
    assert_eq!(may_prune("apiVersion: danube/v1\n"), [false, false]);
}

#[test]
fn fields_that_are_no_longer_declared_revert_to_their_defaults() {
    let mut catalog = Catalog::default();
    apply(&mut catalog, FULL_MANIFEST, &PlanOptions::default());
    let fewer = FULL_MANIFEST
        .replace("    wal_sync: fsync_batch\n", "")
        .replace("{time: 3d, bytes: 1GiB}", "{time: 4d}")
        .replace("{max_redelivery_count: 8, ack_timeout_ms: 45000}", "{ack_timeout_ms: 45000}")
        .replace("partitions: 2", "partitions: 4");
    let updated = apply(&mut catalog, &fewer, &PlanOptions::default());
    expect![[r#"
        unchanged namespace `shop`
        unchanged schema `orders`
        update topic `/shop/orders`
          partitions: 2 -> 4
          retention.time_ms: 259200000 -> 345600000
          retention.bytes: 1073741824 -> -
          wal_sync: "fsync_batch" -> -
          warning: with 4 partitions instead of 2, upstream clients must reconnect
        update subscription `/shop/orders:billing`
          failure_policy.max_redelivery_count: 8 -> -
    "#]]
    .assert_eq(&render(&updated));
    assert!(!plan_of(&catalog, &fewer, &PlanOptions::default()).has_changes());
}

#[test]
fn a_change_that_would_lose_data_is_a_conflict_and_refuses_the_plan() {
    let mut catalog = Catalog::default();
    apply(&mut catalog, BASIC_MANIFEST, &PlanOptions::default());
    let impossible = "namespaces: [agents]
topics:
  - {name: /agents/events, intent: realtime, partitions: 3}
  - {name: /agents/tasks, intent: task_queue, partitions: 2}
  - {name: /agents/tool-audit, intent: audit_log, partitions: 4}
  - {name: /nowhere/t, intent: audit_log}
  - {name: /agents/new, intent: realtime, subscriptions: [{name: s}]}
";
    let plan = plan_of(&catalog, impossible, &PlanOptions::default());
    assert!(plan.is_refused());
    expect![[r#"
        unchanged namespace `agents`
        conflict topic `/agents/events`
          why: delivery is Reliable, and intent `realtime` means NonReliable; declare another topic, or give --replace /agents/events to delete and recreate it
        conflict topic `/agents/tasks`
          why: it has 6 partitions, and 2 are declared; removing some would lose messages, so declare `partitions: 6`, or give --replace /agents/tasks to delete and recreate it
        conflict topic `/agents/tool-audit`
          why: it has no partitions and cannot get 4; declare another topic, or give --replace /agents/tool-audit to delete and recreate it
        conflict topic `/nowhere/t`
          why: topic `/nowhere/t` cannot be created: namespace `nowhere` does not exist; create it first
        create topic `/agents/new`
          intent: - -> "realtime"
        conflict subscription `/agents/new:s`
          why: topic `/agents/new` is NonReliable: its subscriptions exist only while a consumer is connected and cannot be created in advance
    "#]].assert_eq(&render(&plan));
}

#[test]
fn objects_of_another_owner_cannot_be_declared() {
    let mut catalog = Catalog::default();
    apply(&mut catalog, BASIC_MANIFEST, &PlanOptions::default());
    let theirs = format!("metadata: {{owner: other}}\n{BASIC_MANIFEST}");
    let plan = plan_of(&catalog, &theirs, &PlanOptions::default());
    assert!(plan.is_refused());
    assert!(plan.items[0].why.contains("owner `apply`"), "{}", plan.items[0].why);
}

#[test]
fn attack_31_prune_removes_only_unused_objects_of_the_same_owner() {
    let mut catalog = Catalog::default();
    apply(&mut catalog, BASIC_MANIFEST, &PlanOptions::default());
    apply(&mut catalog, FULL_MANIFEST, &PlanOptions::default());
    let fewer = BASIC_MANIFEST
        .replace("  - name: /agents/tasks\n    intent: task_queue\n    partitions: 6\n", "");
    let kept = plan_of(&catalog, &fewer, &PlanOptions::default());
    assert!(!kept.has_changes());
    assert_eq!(kept.undeclared, [ObjectKey::Topic(topic("/agents/tasks"))]);
    let prune = PlanOptions { prune: true, ..PlanOptions::default() };
    let manifest = parse(&fewer).expect("a manifest");
    let busy: BTreeMap<ObjectKey, String> = candidates(&catalog, &manifest, &prune)
        .into_iter()
        .map(|key| (key, "it has 3 messages".to_owned()))
        .collect();
    let blocked = plan_busy(&catalog, &manifest, &prune, &busy);
    assert!(blocked.is_refused());
    expect![[r#"
        unchanged namespace `agents`
        unchanged topic `/agents/events`
        unchanged topic `/agents/tool-audit`
        blocked topic `/agents/tasks`
          why: it has 3 messages; give --force to remove it anyway
    "#]]
    .assert_eq(&render(&blocked));
    let force = PlanOptions { force: true, ..prune };
    let pruned = plan_busy(&catalog, &manifest, &force, &busy);
    assert!(!pruned.is_refused());
    execute(&mut catalog, &pruned);
    assert!(catalog.partitions(&topic("/agents/tasks")).is_empty());
    assert!(
        !catalog.partitions(&topic("/shop/orders")).is_empty(),
        "another owner's topic is kept"
    );
    assert!(catalog.topic(&topic("/agents/tasks-dlq")).is_some(), "dead letters stay");
}

#[test]
fn a_declared_dead_letter_topic_is_created_and_can_be_changed() {
    let mut catalog = Catalog::default();
    let declared = |dlq: &str| format!("topics: [{{name: jobs, intent: task_queue{dlq}}}]");
    let options = PlanOptions::default();
    let missing = plan_of(&catalog, &declared(", dlq: {topic: failed, create: false}"), &options);
    expect![[r#"
        conflict topic `/default/jobs`
          why: its dead-letter topic `/default/failed` does not exist, and `create` is false; declare that topic too, or omit `create`
    "#]]
    .assert_eq(&render(&missing));
    let first = apply(&mut catalog, &declared(", dlq: failed"), &options);
    expect![[r#"
        create topic `/default/jobs`
          dlq.topic: - -> "/default/failed"
          intent: - -> "task_queue"
    "#]]
    .assert_eq(&render(&first));
    let names: Vec<&str> = catalog.topics().map(|(name, _)| name.as_str()).collect();
    assert_eq!(names, ["/default/failed", "/default/jobs"], "no unused `-dlq` topic is created");
    let jobs = topic("/default/jobs");
    let policy = catalog
        .topic(&jobs)
        .and_then(|topic| topic.default_failure_policy(&jobs))
        .expect("reliable");
    assert_eq!(policy.dead_letter_topic, Some(topic("/default/failed")));
    let settings = catalog.topic(&topic("/default/failed")).expect("it exists").settings.as_ref();
    assert_eq!(settings.and_then(|own| own.dlq_suffix.as_ref()), None, "it has no DLQ of its own");
    let again = plan_of(&catalog, &declared(", dlq: {topic: failed, create: false}"), &options);
    assert_eq!(again.items[0].action, Action::Unchanged, "{}", render(&again));
    // The export includes the dead-letter topic.
    let exported = export(&catalog, &BTreeSet::new(), "apply");
    assert!(exported.contains("dlq:\n      topic: /default/failed"), "{exported}");
    // Change the dead-letter topic, then revert to the intent's default.
    apply(&mut catalog, &declared(", dlq: broken"), &options);
    assert!(catalog.topic(&topic("/default/broken")).is_some());
    apply(&mut catalog, &declared(""), &options);
    let policy = catalog
        .topic(&jobs)
        .and_then(|topic| topic.default_failure_policy(&jobs))
        .expect("reliable");
    assert_eq!(policy.dead_letter_topic, Some(topic("/default/jobs-dlq")));
}

#[test]
fn replacing_a_topic_needs_replace_and_also_force_if_it_has_data() {
    let mut catalog = Catalog::default();
    let subscribed = |intent: &str| {
        format!("topics: [{{name: t, intent: {intent}, subscriptions: [{{name: s}}]}}]")
    };
    apply(&mut catalog, "topics: [{name: t, intent: realtime}]", &PlanOptions::default());
    let old = catalog.topic(&topic("/default/t")).expect("it exists").id;
    let refused = plan_of(&catalog, &subscribed("audit_log"), &PlanOptions::default());
    assert!(refused.items[0].why.contains("--replace /default/t"), "{}", render(&refused));
    let replace = BTreeSet::from([topic("/default/t")]);
    let options = PlanOptions { replace, ..PlanOptions::default() };
    let manifest = parse(&subscribed("audit_log")).expect("a manifest");
    let key = ObjectKey::Topic(topic("/default/t"));
    assert_eq!(candidates(&catalog, &manifest, &options), std::slice::from_ref(&key));
    let busy = BTreeMap::from([(key, "it has 3 messages".to_owned())]);
    let kept = plan_busy(&catalog, &manifest, &options, &busy);
    expect![[r#"
        conflict topic `/default/t`
          why: it has 3 messages, which would be lost; give --force to replace it anyway
        conflict subscription `/default/t:s`
          why: topic `/default/t` is NonReliable: its subscriptions exist only while a consumer is connected and cannot be created in advance
    "#]]
    .assert_eq(&render(&kept));
    let forced = PlanOptions { force: true, ..options };
    let plan = plan_busy(&catalog, &manifest, &forced, &busy);
    expect![[r#"
        replace topic `/default/t`
          intent: "realtime" -> "audit_log"
          warning: the old topic's messages and subscriptions are deleted
        create subscription `/default/t:s`
          type: - -> "shared"
    "#]]
    .assert_eq(&render(&plan));
    assert_eq!(plan.replaced().len(), 1, "so its subscription starts where the new topic does");
    execute(&mut catalog, &plan);
    assert_ne!(catalog.topic(&topic("/default/t")).expect("recreated").id, old);
    // A topic that can be updated in place is never replaced.
    let changed = plan_of(&catalog, &subscribed("task_queue"), &forced);
    assert_eq!(changed.items[0].action, Action::Update, "{}", render(&changed));
    let undeclared_topic =
        PlanOptions { replace: [topic("/default/u")].into(), ..PlanOptions::default() };
    assert!(undeclared_topic.check(&manifest).is_err());
}

#[test]
fn subscriptions_follow_a_new_intent_and_keep_declared_values() {
    let mut catalog = Catalog::default();
    let declared = |intent: &str| {
        format!(
            "topics: [{{name: t, intent: {intent}, subscriptions: [{{name: a}}, {{name: b, \
             failure_policy: {{ack_timeout_ms: 7}}}}]}}]"
        )
    };
    apply(&mut catalog, &declared("task_queue"), &PlanOptions::default());
    let options = PlanOptions::default();
    let follows = apply(&mut catalog, &declared("audit_log"), &options);
    expect![[r#"
        update topic `/default/t`
          intent: "task_queue" -> "audit_log"
        unchanged subscription `/default/t:a`
        unchanged subscription `/default/t:b`
        update subscription `/default/t:a`
          failure_policy.base_redelivery_delay_ms: 1000 -> 500
          failure_policy.dead_letter_topic: "/default/t-dlq" -> null
          failure_policy.max_redelivery_count: 5 -> 10
          failure_policy.poison_policy: "dead_letter" -> "block"
        update subscription `/default/t:b`
          failure_policy.base_redelivery_delay_ms: 1000 -> 500
          failure_policy.dead_letter_topic: "/default/t-dlq" -> null
          failure_policy.max_redelivery_count: 5 -> 10
          failure_policy.poison_policy: "dead_letter" -> "block"
    "#]]
    .assert_eq(&render(&follows));
    let again = plan_of(&catalog, &declared("audit_log"), &options);
    assert!(!again.has_changes(), "{}", render(&again));
    assert!(drift(&catalog, None).is_empty());
}

#[test]
fn a_new_intent_keeps_values_newly_declared_in_the_same_manifest() {
    let mut catalog = Catalog::default();
    let declared = |intent: &str, policy: &str| {
        format!("topics: [{{name: t, intent: {intent}, subscriptions: [{{name: a{policy}}}]}}]")
    };
    apply(&mut catalog, &declared("task_queue", ""), &PlanOptions::default());
    let options = PlanOptions::default();
    let second = declared("audit_log", ", failure_policy: {ack_timeout_ms: 7}");
    apply(&mut catalog, &second, &options);
    let again = plan_of(&catalog, &second, &options);
    assert!(again.items.iter().all(|item| item.step.is_none()), "a second apply has no steps");
}

#[test]
fn a_new_intent_keeps_a_manual_policy_even_if_it_equals_the_old_default() {
    let mut catalog = Catalog::default();
    let declared = |intent: &str| {
        format!(
            "topics: [{{name: t, intent: {intent}, subscriptions: [{{name: a}}, {{name: b}}]}}]"
        )
    };
    apply(&mut catalog, &declared("task_queue"), &PlanOptions::default());
    let [a, b] = ["a", "b"].map(|name| SubscriptionName::parse(name).expect("well formed"));
    let policy_of = |catalog: &Catalog, name: &SubscriptionName| {
        catalog.topic(&topic("/default/t")).and_then(|record| record.failure_policy(name)).cloned()
    };
    let policy = policy_of(&catalog, &a).expect("it has one");
    let subscription = a.clone();
    let topic = topic("/default/t");
    apply_change(
        &mut catalog,
        SetFailurePolicy { topic, subscription, policy: policy.clone(), by_hand: true },
    );
    let options = PlanOptions::default();
    apply(&mut catalog, &declared("audit_log"), &options);
    assert_eq!(policy_of(&catalog, &a).as_ref(), Some(&policy), "the manual policy is kept");
    assert_ne!(policy_of(&catalog, &b), Some(policy), "the inherited policy is updated");
}

#[test]
fn prune_can_be_limited_to_some_kinds() {
    let mut catalog = Catalog::default();
    apply(&mut catalog, "namespaces: [shop]\ntopics: [{name: /shop/t}]", &PlanOptions::default());
    let topics = PlanOptions {
        prune: true,
        prune_kinds: ["topic".to_owned()].into(),
        ..PlanOptions::default()
    };
    let plan = apply(&mut catalog, "topics: []", &topics);
    assert_eq!(render(&plan), "prune topic `/shop/t`\n");
    assert_eq!(plan.undeclared.len(), 1, "the namespace stays");
    let unknown = PlanOptions { prune_kinds: ["topics".to_owned()].into(), ..topics };
    let manifest = parse("topics: []").expect("a manifest");
    assert!(unknown.check(&manifest).expect_err("no such kind").message.contains("known are"));
}

#[test]
fn a_concurrently_modified_object_conflicts_and_the_other_steps_apply() {
    let mut catalog = Catalog::default();
    apply(&mut catalog, BASIC_MANIFEST, &PlanOptions::default());
    let wanted = BASIC_MANIFEST
        .replace("intent: task_queue\n", "intent: task_queue\n    wal_sync: async\n")
        .replace("intent: agent_event_mesh\n", "intent: agent_event_mesh\n    wal_sync: async\n");
    let plan = plan_of(&catalog, &wanted, &PlanOptions::default());
    let concurrent = ConfigureTopic {
        topic: topic("/agents/tasks"),
        set: crate::TopicOverrides { retention_bytes: Some(5), ..Default::default() },
        clear: vec![],
    };
    apply_change(&mut catalog, concurrent);
    let results = execute(&mut catalog, &plan);
    assert!(matches!(results[..], [StepResult::Done(_), StepResult::Conflict]), "{results:?}");
}

#[test]
fn of_two_plans_for_one_object_the_first_applies_and_the_second_conflicts() {
    let mut catalog = Catalog::default();
    apply(&mut catalog, BASIC_MANIFEST, &PlanOptions::default());
    let plans = ["async", "os_cache_flush"].map(|mode| {
        let text = BASIC_MANIFEST.replace(
            "intent: task_queue\n",
            &format!("intent: task_queue\n    wal_sync: {mode}\n"),
        );
        plan_of(&catalog, &text, &PlanOptions::default())
    });
    let results = plans.map(|plan| execute(&mut catalog, &plan));
    assert!(
        matches!(results[0][..], [StepResult::Done(_)]) && results[1] == [StepResult::Conflict]
    );
    let fields = fields(&catalog, &ObjectKey::Topic(topic("/agents/tasks"))).expect("it exists");
    assert_eq!(fields.get("wal_sync"), Some(&"async".into()));
}

#[test]
fn an_interrupted_apply_is_completed_by_the_next() {
    let whole = {
        let mut catalog = Catalog::default();
        apply(&mut catalog, FULL_MANIFEST, &PlanOptions::default());
        catalog
    };
    let steps = plan_of(&Catalog::default(), FULL_MANIFEST, &PlanOptions::default()).items.len();
    for cut in 0..steps {
        let mut catalog = Catalog::default();
        let mut plan = plan_of(&catalog, FULL_MANIFEST, &PlanOptions::default());
        plan.items.truncate(cut);
        execute(&mut catalog, &plan);
        apply(&mut catalog, FULL_MANIFEST, &PlanOptions::default());
        assert_eq!(catalog, whole, "interrupted after {cut} steps");
    }
}

#[test]
fn templates_are_declared_changed_exported_and_pruned_like_topics() {
    const TEMPLATES: &str = "namespaces: [agents]
schemas: [{subject: task, type: string}]
templates:
  - pattern: /agents/**
    intent: task_queue
    expires_after_idle: 1h
    retention: {time: 1d}
    policies: {max_publish_rate: 5}
    labels: {team: agents}
    dlq: /agents/failed
    schema: {subject: task, validation: warn}
  - {pattern: /agents/live/*, delivery: NonReliable}
";
    let mut catalog = Catalog::default();
    let plan = apply(&mut catalog, TEMPLATES, &PlanOptions::default());
    assert!(!plan_of(&catalog, TEMPLATES, &PlanOptions::default()).has_changes());
    let exported = export(&catalog, &BTreeSet::new(), "apply");
    assert!(!plan_of(&catalog, &exported, &PlanOptions::default()).has_changes(), "{exported}");
    let fewer = TEMPLATES
        .replace("    expires_after_idle: 1h\n", "")
        .replace("  - {pattern: /agents/live/*, delivery: NonReliable}\n", "");
    let changed = plan_of(&catalog, &fewer, &PlanOptions { prune: true, ..PlanOptions::default() });
    expect![[r#"
        create namespace `agents`
        create schema `task`
          fingerprint: - -> "of "
          type: - -> "string"
        create template `/agents/**`
          dlq.topic: - -> "/agents/failed"
          expires_after_idle_ms: - -> 3600000
          intent: - -> "task_queue"
          labels.team: - -> "agents"
          policies.max_publish_rate: - -> 5
          retention.time_ms: - -> 86400000
          schema.payload_validation: - -> false
          schema.subject: - -> "task"
          schema.validation: - -> "warn"
        create template `/agents/live/*`
          delivery: - -> "NonReliable"
        ---
        unchanged namespace `agents`
        unchanged schema `task`
        update template `/agents/**`
          expires_after_idle_ms: 3600000 -> -
          warning: existing topics keep their settings; only the idle expiry also applies to them
        prune template `/agents/live/*`
    "#]]
    .assert_eq(&(render(&plan) + "---\n" + &render(&changed)));
    apply_change(
        &mut catalog,
        crate::change::DeleteTemplate {
            pattern: "/agents/**".to_owned().try_into().expect("well formed"),
        },
    );
    let found = drift(&catalog, None);
    assert_eq!(found.len(), 1);
    assert_eq!(
        (found[0].object.to_string().as_str(), &found[0].how),
        ("template `/agents/**`", &DriftKind::Missing)
    );
}

#[test]
fn drift_reports_what_changed_and_who_changed_it() {
    let mut catalog = Catalog::default();
    apply(&mut catalog, FULL_MANIFEST, &PlanOptions::default());
    apply(&mut catalog, BASIC_MANIFEST, &PlanOptions::default());
    assert_eq!(drift(&catalog, None), []);
    let billing = SubscriptionName::parse("billing").expect("well formed");
    let policy = FailurePolicy { max_redelivery_count: 1, ..FailurePolicy::default() };
    apply_change(
        &mut catalog,
        SetFailurePolicy {
            topic: topic("/shop/orders"),
            subscription: billing,
            policy,
            by_hand: true,
        },
    );
    apply_change(&mut catalog, DeleteTopic { name: topic("/agents/tasks") });
    let manifest = "topics: [{name: /shop/extra, intent: audit_log}]";
    let extra = plan_of(&catalog, manifest, &PlanOptions::default());
    let steps = extra.items.iter().filter_map(|item| item.step.as_ref());
    let creations: Vec<Change> = steps.flat_map(|step| step.changes.clone()).collect();
    creations.into_iter().for_each(|change| apply_change(&mut catalog, change));
    let mut text = String::new();
    for found in drift(&catalog, None) {
        let last = found.last.map(|line| format!("{} by {}", line.change, line.by));
        let what = match found.how {
            DriftKind::Changed(fields) => {
                fields.iter().map(|field| field.field.clone()).collect::<Vec<_>>().join(", ")
            }
            other => format!("{other:?}"),
        };
        text += &format!("{} {}: {what}; {last:?}\n", found.owner, found.object);
    }
    expect![[r#"
        apply topic `/agents/tasks`: Missing; Some("delete_topic by bob from 10.0.0.7")
        shop subscription `/shop/orders:billing`: failure_policy.ack_timeout_ms, failure_policy.max_redelivery_count; Some("set_failure_policy by bob from 10.0.0.7")
         topic `/shop/extra`: Unmanaged; Some("create_topic by bob from 10.0.0.7")
    "#]].assert_eq(&text);
}

#[test]
fn all_problems_are_reported_together_with_their_locations() {
    check_problems(
        "apiVersion: danube/v7
namespaces: [agents, agents]
topics:
  - name: /agents/events
    intnet: task_queue
    partitions: many
  - intent: task_queue
  - name: /agents/tasks
    intent: sometimes
    partitions: 0
    retention: {time: 7}
    subscriptions:
      - name: s
        failure_policy: {poison_policy: eat}
  - name: /agents/t-part-1
  - name: /agents/x
    intent: realtime
    delivery: reliable
    name: /agents/y
quotas: []
",
        expect![[r#"
            m.yml:20: unknown key `quotas`; known are apiVersion, metadata, namespaces, schemas, templates, topics, roles, bindings, shared_fs, object_store, write_buffer, load_manager
            m.yml:1: `apiVersion`: `danube/v7` is not supported; this version reads danube/v1
            m.yml:5: topic: unknown key `intnet`; did you mean `intent`?
            m.yml:6: topic `/agents/events`: `partitions`: `many` is not a number, is negative, or is too large
            m.yml:7: topic: the entry has no `name`
            m.yml:9: topic `/agents/tasks`: `intent`: unknown intent `sometimes`; known are realtime (telemetry_firehose, firehose, telemetry, ephemeral); event_stream (agent_event_mesh, event_mesh, events, lakehouse_feed, lakehouse, custom); task_queue (agent_task_queue, tasks, work_queue); audit_log (tool_invocation_log, tool_log, audit, state_log)
            m.yml:11: topic `/agents/tasks`: `time`: `7` has a number without a unit; add ms, s, m, h, d or w
            m.yml:10: topic `/agents/tasks`: `partitions`: must be at least 1; omit it for a topic without partitions
            m.yml:14: topic `/agents/tasks`, subscription `s`: `poison_policy`: `eat` is not known; known are dead_letter, block, drop
            m.yml:15: topic: `name`: `/agents/t-part-1` is one partition; declare `/agents/t` with its number of partitions
            m.yml:19: topic: key `name` is duplicated; it first appears on line 16
            m.yml:16: topic `/agents/x`: intent `realtime` means delivery NonReliable, and Reliable is declared; remove one
            m.yml:2: namespace `agents`: declared twice, first at m.yml:2"#]],
    );
    check_problems(
        "topics: [\n  {name: /a/b\n",
        expect![
            "m.yml:3: invalid YAML: while parsing a flow mapping, did not find expected ',' or '}'"
        ],
    );
    check_problems(
        "- a\n- b\n",
        expect![
            "m.yml:1: found a list, expected a map with keys: apiVersion, metadata, namespaces, \
             schemas, templates, topics, roles, bindings, shared_fs, object_store, write_buffer, \
             load_manager"
        ],
    );
    check_problems(
        "a: &x [1]\nb: *x\n",
        expect!["m.yml:2: YAML aliases are not supported; repeat the value instead"],
    );
    check_problems(
        "topics: !!set {a: b}\n",
        expect!["m.yml:1: YAML tags such as `!name` are not supported; remove the tag"],
    );
    let deep = "[".repeat(100_000);
    check_problems(&deep, expect!["m.yml:1: invalid YAML: recursion limit exceeded"]);
}

#[test]
fn upstream_keys_are_equivalent_to_the_native_ones() {
    for (upstream, native) in [
        ("{name: t, dispatch_strategy: reliable}", "{name: t, delivery: Reliable}"),
        ("{name: t, dispatch_strategy: non_reliable}", "{name: t, delivery: NonReliable}"),
        ("{name: t, schema_subject: s}", "{name: t, schema: {subject: s}}"),
        ("{name: t, storage_mode: local}", "{name: t, persistence: wal}"),
        ("{name: t, storage_mode: cloud_tiered}", "{name: t, persistence: wal_shipped}"),
    ] {
        let objects = |topic| parse(&format!("topics: [{topic}]")).expect("a manifest").objects;
        let mut expected = objects(native);
        // `cloud_tiered` also sets a flag, because it means `wal_buffered` if there is a write
        // buffer.
        expected[0].is_cloud_tiered = upstream.contains("cloud_tiered");
        assert_eq!(objects(upstream), expected, "{upstream}");
    }
}

#[test]
fn prune_keeps_topics_with_subscriptions_and_built_in_objects() {
    let mut catalog = Catalog::default();
    let subscribed = "namespaces: [default]
topics: [{name: t, intent: audit_log, subscriptions: [{name: s}]}]";
    apply(&mut catalog, subscribed, &PlanOptions::default());
    let prune = PlanOptions { prune: true, ..PlanOptions::default() };
    let whole = plan_of(&catalog, "topics: []", &prune);
    expect![[r#"
        prune subscription `/default/t:s`
        prune topic `/default/t`
        unchanged namespace `default`
          warning: it is built in and is not deleted
    "#]]
    .assert_eq(&render(&whole));
    let topics = PlanOptions { prune_kinds: ["topic".to_owned()].into(), ..prune };
    expect![[r#"
        blocked topic `/default/t`
          why: it has the subscription `s`; give --force to remove it anyway
    "#]]
    .assert_eq(&render(&plan_of(&catalog, "topics: []", &topics)));
}

#[test]
fn json_and_multiple_documents_are_accepted() {
    let json = r#"{"namespaces": ["a"], "topics": [{"name": "/a/t", "partitions": 2}]}"#;
    assert_eq!(parse(json).expect("JSON is YAML").objects.len(), 2);
    let two = "namespaces: [a]\n---\nnamespaces: [b]\n---\n";
    assert_eq!(parse(two).expect("two documents").objects.len(), 2);
    assert_eq!(parse("").expect("an empty manifest").objects.len(), 0);
}

#[test]
fn the_json_schema_matches_the_published_file() {
    let text = serde_json::to_string_pretty(&json_schema()).expect("plain data") + "\n";
    expect_test::expect_file!["../../../../docs/manifest.schema.json"].assert_eq(&text);
}

/// Detects a manifest key that only the parser or only the JSON Schema has.
#[test]
fn the_json_schema_has_the_same_keys_as_the_parser() {
    let schema = json_schema();
    let keys = |schema: &serde_json::Value| -> BTreeSet<String> {
        schema["properties"].as_object().into_iter().flatten().map(|(key, _)| key.clone()).collect()
    };
    let parser_keys = |text: &str, line: u32| -> BTreeSet<String> {
        let problems = parse(text).expect_err("an unknown key");
        let found = problems.iter().find(|problem| {
            problem.at.as_ref().is_some_and(|at| at.line == line)
                && problem.why.contains("known are ")
        });
        let (_, list) =
            found.expect("reported").why.split_once("known are ").expect("keys are listed");
        list.split(", ").map(str::to_owned).collect()
    };
    let topic = &schema["properties"]["topics"]["items"];
    let template = &schema["properties"]["templates"]["items"];
    assert_eq!(parser_keys("templates:\n- {pattern: /a/*, zzzzzzzzzzzzz: 1}", 2), keys(template));
    let subscription = &topic["properties"]["subscriptions"]["items"];
    assert_eq!(parser_keys("zzzzzzzzzzzzz: 1", 1), keys(&schema));
    assert_eq!(parser_keys("topics:\n- {name: t, zzzzzzzzzzzzz: 1}", 2), keys(topic));
    let text = "topics:\n- name: t\n  subscriptions:\n  - {name: s, zzzzzzzzzzzzz: 1}";
    assert_eq!(parser_keys(text, 4), keys(subscription));
    let text =
        "topics:\n- name: t\n  subscriptions:\n  - name: s\n    failure_policy: {zzzzzzzzzzzzz: 1}";
    assert_eq!(parser_keys(text, 5), keys(&subscription["properties"]["failure_policy"]));
    let text = "schemas:\n- {subject: s, zzzzzzzzzzzzz: 1}";
    assert_eq!(parser_keys(text, 2), keys(&schema["properties"]["schemas"]["items"]));
    let text = "topics:\n- name: t\n  policies: {zzzzzzzzzzzzz: 1}";
    assert_eq!(parser_keys(text, 3), keys(&topic["properties"]["policies"]));
}

#[test]
fn a_changed_storage_secret_is_detected_but_never_shown() {
    let manifest = |secret: &str| {
        format!(
            "object_store: {{backend: s3, root: b/danube, options: {{region: r, secret_key: \
             {secret}}}}}"
        )
    };
    let mut catalog = Catalog::default();
    apply(&mut catalog, &manifest("hidden"), &PlanOptions::default());
    let storage = catalog.storage().expect("it exists");
    assert_eq!(storage.options["secret_key"], "hidden");
    let same = render(&plan_of(&catalog, &manifest("hidden"), &PlanOptions::default()));
    assert!(same.contains("unchanged"), "{same}");
    let other = render(&plan_of(&catalog, &manifest("hidden-too"), &PlanOptions::default()));
    assert!(
        other.contains("update") && !same.contains("hidden") && !other.contains("hidden"),
        "{other}"
    );
    let prune = PlanOptions { prune: true, ..PlanOptions::default() };
    apply(&mut catalog, "topics: []", &prune);
    assert_eq!(catalog.storage(), None);
}

#[test]
fn a_plan_is_refused_until_the_cluster_has_its_level() {
    let at = crate::BrokerAddresses {
        broker: "http://a:6650".into(),
        admin: "http://a:6650".into(),
        http: "http://a:8080".into(),
        raft: "a:7650".into(),
        proxy: None,
    };
    let level = crate::ORDER_LEVEL - 1;
    let register = crate::change::RegisterBroker { at, level, drained: false };
    let command = Command::new(register.into(), WallMs(1)).from_node(danube_core::NodeId(7));
    let mut catalog = Catalog::default();
    catalog.apply(&command).expect("accepted");
    for (setting, is_refused) in [
        ("ordered: true", true),
        ("subscriptions: [{name: s, ordered: true}]", true),
        ("subscriptions: [{name: s, filter: {type: paid}}]", true),
        ("subscriptions: [{name: s, ordered: false, filter: {}}]", false),
    ] {
        let text = format!("topics: [{{name: t, intent: event_stream, {setting}}}]\n");
        let plan = plan_of(&catalog, &text, &PlanOptions::default());
        assert_eq!(plan.is_refused(), is_refused, "{setting}");
        assert_eq!(render(&plan).contains("cluster finalize-upgrade"), is_refused, "{setting}");
    }
}

#[test]
fn only_a_declared_false_exempts_a_subscription_from_the_order_of_an_audit_log() {
    let mut catalog = Catalog::default();
    catalog.raise_level(crate::DEFAULTS_LEVEL);
    let name = danube_core::SubscriptionName::parse("s").expect("a name");
    for (setting, is_ordered) in [
        ("ordered: false", false),
        ("type: shared", true),
        ("ordered: false", false),
        ("ordered: true", true),
        ("type: shared", true),
    ] {
        let subscription = format!("{{name: s, {setting}}}");
        let text =
            format!("topics: [{{name: t, intent: audit_log, subscriptions: [{subscription}]}}]");
        apply(&mut catalog, &text, &PlanOptions::default());
        let record = catalog.topic(&topic("/default/t")).expect("created");
        assert_eq!(catalog.order(record, &name).is_ordered, is_ordered, "{setting}");
    }
}

#[test]
fn an_exemption_that_was_declared_before_the_new_defaults_stays() {
    let mut catalog = Catalog::default();
    let text = "topics:\n  - name: t\n    intent: audit_log\n    \
                subscriptions: [{name: a, ordered: false}, {name: b}]\n";
    apply(&mut catalog, text, &PlanOptions::default());
    catalog.raise_level(crate::DEFAULTS_LEVEL);
    let record = catalog.topic(&topic("/default/t")).expect("created");
    let is_ordered = ["a", "b"].map(|name| {
        let name = danube_core::SubscriptionName::parse(name).expect("a name");
        catalog.order(record, &name).is_ordered
    });
    assert_eq!(is_ordered, [false, true]);
}

#[test]
fn the_lax_yaml_that_earlier_releases_accepted_is_read() {
    for text in ["a: [>=1]", "a: 1 # \u{80}", "a:\n  - \"x\n  y\""] {
        assert!(read::read("m.yml", text).is_ok(), "{text:?}");
    }
}
