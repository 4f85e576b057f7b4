//! Tests of what a manifest means by a key that it omits, or no longer has.

use super::*;
use crate::DEFAULTS_LEVEL;
use danube_core::schema::Compatibility;
use danube_core::{Intent, TopicPattern};

fn current_catalog() -> Catalog {
    let mut catalog = Catalog::default();
    catalog.raise_level(DEFAULTS_LEVEL);
    catalog
}

/// Applies `text`, and checks that a second apply has nothing to do.
fn settle(catalog: &mut Catalog, text: &str) {
    apply(catalog, text, &PlanOptions::default());
    let again = plan_of(catalog, text, &PlanOptions::default());
    assert!(!again.has_changes(), "{}", render(&again));
    assert!(drift(catalog, None).is_empty());
}

fn topic_intent(catalog: &Catalog, name: &str) -> Option<Intent> {
    let record = catalog.topic(&topic(name)).expect("it exists");
    record.settings.as_ref().map(|settings| settings.intent)
}

fn template_intent(catalog: &Catalog, pattern: &str) -> Option<Intent> {
    let pattern = TopicPattern::parse(pattern).expect("well formed");
    catalog.template(&pattern).expect("it exists").intent
}

const BARE: &str = "topics: [{name: bare}, {name: live, delivery: non_reliable}]
templates: [{pattern: /default/bare/*}, {pattern: /default/live/*, delivery: non_reliable}]";

#[test]
fn a_topic_or_template_without_an_intent_or_a_delivery_mode_is_an_event_stream() {
    let mut catalog = current_catalog();
    settle(&mut catalog, BARE);
    assert_eq!(topic_intent(&catalog, "/default/bare"), Some(Intent::EventStream));
    assert_eq!(topic_intent(&catalog, "/default/live"), None);
    assert_eq!(template_intent(&catalog, "/default/bare/*"), Some(Intent::EventStream));
    assert_eq!(template_intent(&catalog, "/default/live/*"), None);
    let swapped = "templates: [{pattern: /default/live/*}, \
                   {pattern: /default/bare/*, delivery: non_reliable}]";
    apply(&mut catalog, swapped, &PlanOptions::default());
    assert_eq!(template_intent(&catalog, "/default/live/*"), Some(Intent::EventStream));
    assert_eq!(template_intent(&catalog, "/default/bare/*"), None);
}

#[test]
fn an_upgrade_keeps_existing_topics_and_gives_bare_templates_the_default() {
    let mut catalog = Catalog::default();
    settle(&mut catalog, BARE);
    assert_eq!(template_intent(&catalog, "/default/bare/*"), None);
    catalog.raise_level(DEFAULTS_LEVEL);
    settle(&mut catalog, BARE);
    assert_eq!(topic_intent(&catalog, "/default/bare"), None);
    assert_eq!(template_intent(&catalog, "/default/bare/*"), Some(Intent::EventStream));
    assert_eq!(template_intent(&catalog, "/default/live/*"), None);
}

#[test]
fn a_key_that_leaves_the_manifest_returns_to_its_inherited_value() {
    let mut catalog = current_catalog();
    settle(
        &mut catalog,
        "schemas: [{subject: s, type: string, compatibility: none}]
topics:
  - {name: failed}
  - {name: t, dlq: failed, subscriptions: [{name: a, dispatch: {max_unacked_messages: 3}}]}",
    );
    settle(
        &mut catalog,
        "schemas: [{subject: s, type: string}]
topics: [{name: failed}, {name: t, subscriptions: [{name: a}]}]",
    );
    let name = SubscriptionName::parse("a").expect("well formed");
    let record = catalog.subscription(&topic("/default/t"), &name).expect("it exists");
    assert_eq!(record.max_unacked_messages, None);
    let policy = record.failure_policy.as_ref().expect("the topic is reliable");
    assert_eq!(policy.dead_letter_topic, Some(topic("/default/t-dlq")));
    assert_eq!(catalog.subject("s").expect("it exists").compatibility, Compatibility::Backward);
}
