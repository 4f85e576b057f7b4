//! Tests of topic roles, and of what patterns select and clients may publish to.

use super::*;
use crate::TopicRole::{Audit, Companion, DeadLetters, Queue};
use crate::history_topic;

const JOBS: &str = "/default/a/jobs";
const FAILED: &str = "/default/a/failed";

fn queue_to(name: &str, target: &str) -> CreateTopic {
    CreateTopic { dead_letter_topic: Some(topic(target)), ..queue(name) }
}

fn apply(catalog: &mut Catalog, change: impl Into<Change>) {
    catalog.apply(&Command::new(change.into(), WallMs(1))).expect("the change is accepted");
    assert_eq!(Catalog::decode(&catalog.encode()).as_ref(), Ok(&*catalog));
}

fn selected<'a>(catalog: &'a Catalog, text: &str) -> Vec<&'a str> {
    let pattern = pattern(text);
    let names = catalog.topics().map(|(name, _)| name);
    names.filter(|name| catalog.pattern_selects(&pattern, name)).map(TopicName::as_str).collect()
}

#[test]
fn a_topic_created_for_dead_letters_keeps_its_role_until_it_gets_an_intent() {
    let jobs = CreateTopic { partitions: Some(1), ..queue_to(JOBS, FAILED) };
    let mut catalog = after(vec![jobs.into()]);
    assert_eq!(catalog.topic_role(&topic(FAILED)), DeadLetters);
    assert_eq!(selected(&catalog, "/default/a/*"), ["/default/a/jobs-part-0"]);
    assert_eq!(selected(&catalog, "/default/*/failed"), [FAILED], "no source matches");
    apply(&mut catalog, delete(JOBS));
    assert_eq!(catalog.topic_role(&topic(FAILED)), DeadLetters);
    assert!(selected(&catalog, "/**").is_empty());
    apply(&mut catalog, SetIntent { topic: topic(FAILED), intent: Intent::EventStream });
    assert_eq!(selected(&catalog, "/**"), [FAILED]);
}

#[test]
fn an_existing_topic_holds_dead_letters_while_a_policy_names_it() {
    let mut catalog = after(vec![queue(JOBS).into(), queue(FAILED).into()]);
    assert_eq!(selected(&catalog, "/default/**"), [FAILED, JOBS]);
    apply(&mut catalog, set(JOBS, dead_letter_to(FAILED)));
    assert_eq!(selected(&catalog, "/default/**"), [JOBS], "a pending policy");
    apply(&mut catalog, attach(1, "s", "c"));
    assert_eq!(selected(&catalog, "/default/**"), [JOBS], "a subscription's policy");
    assert_eq!(catalog.resolve_dead_letter_topic(&topic(FAILED), None), topic(FAILED));
    apply(&mut catalog, delete(FAILED));
    assert_eq!(catalog.topic_role(&topic(FAILED)), DeadLetters, "the broker will create it again");
    apply(&mut catalog, create(FAILED));
    assert_eq!(selected(&catalog, "/default/**"), [JOBS]);
    apply(&mut catalog, set(JOBS, FailurePolicy::default()));
    assert_eq!(selected(&catalog, "/default/**"), [FAILED, JOBS]);
}

#[test]
fn the_target_of_a_template_holds_dead_letters_before_it_has_a_source() {
    let mut catalog = after(vec![
        with(template("/default/a/**", Intent::TaskQueue), |new| {
            new.overrides.dead_letter_topic = Some(topic(FAILED));
        }),
        implicit(FAILED).into(),
    ]);
    assert_eq!(catalog.topic_role(&topic(FAILED)), DeadLetters);
    assert!(selected(&catalog, "/*/a/*").is_empty());
    apply(&mut catalog, DeleteTemplate { pattern: pattern("/default/a/**") });
    assert_eq!(selected(&catalog, "/*/a/*"), [FAILED]);
}

#[test]
fn naming_the_queue_of_another_tenant_leaves_it_to_its_workers() {
    let mut catalog = after(vec![
        CreateNamespace { name: namespace("other") }.into(),
        queue(JOBS).into(),
        queue_to("/other/jobs", JOBS).into(),
    ]);
    assert_eq!(catalog.topic_role(&topic(JOBS)), Queue);
    assert_eq!(selected(&catalog, "/**"), [JOBS, "/other/jobs"]);
    // This tenant shares the namespace, and its name begins like the workers' pattern.
    apply(&mut catalog, queue_to("/default/ab/jobs", JOBS));
    assert_eq!(selected(&catalog, "/default/a/**"), [JOBS]);
}

#[test]
fn a_queue_stays_a_queue_when_its_dead_letter_topic_sends_messages_back() {
    for target in [FAILED, "/default/a/jobs-dlq"] {
        let mut catalog = after(vec![queue_to(JOBS, target).into()]);
        apply(&mut catalog, set(target, dead_letter_to(JOBS)));
        assert_eq!(selected(&catalog, "/default/**"), [JOBS], "{target}");
    }
}

#[test]
fn partitions_and_branches_of_a_dead_letter_topic_are_queues() {
    let ends = vec![Offset(0)];
    let catalog = after(vec![
        queue_to(JOBS, FAILED).into(),
        BranchTopic { source: topic(FAILED), target: topic("/default/copy"), ends }.into(),
        CreateTopic {
            partitions: Some(1),
            intent: Some(Intent::EventStream),
            ..create("/default/x-dlq")
        }
        .into(),
    ]);
    assert_eq!(selected(&catalog, "/**"), [JOBS, "/default/copy", "/default/x-dlq-part-0"]);
}

#[test]
fn clients_cannot_publish_to_a_history_or_an_audit_log() {
    // Admission refuses this target today, but a stored log may contain the change.
    let own = "/system/tasks/failed";
    let mut catalog = after(vec![queue_to(JOBS, own).into()]);
    apply(&mut catalog, UpdateQueue::KeepHistory { topic: TopicId(1) });
    let history = history_topic(TopicId(1));
    assert_eq!(
        [&history, &topic(AUDIT_TOPIC)].map(|name| catalog.topic_role(name)),
        [Companion, Audit]
    );
    assert_eq!(selected(&catalog, "/**"), [JOBS]);
    let fault = catalog.check_publishable(&history).expect_err("a history");
    assert!(fault.message.contains("`/system/tasks/1` is the history of a queue"), "{fault}");
    assert!(catalog.check_publishable(&topic(AUDIT_TOPIC)).is_err());
    for name in [JOBS, own, "/default/a/jobs-dlq", "/default/system/tasks/1"] {
        assert_eq!(catalog.check_publishable(&topic(name)), Ok(()), "{name}");
    }
}
