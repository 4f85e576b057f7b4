//! Plans changes to subscriptions.

use super::FieldChange;
use super::planner::{ObjectDiff, PlannedChanges};
use super::topic::as_u32;
use crate::change::{
    Change, ConfigureSubscription, CreateDeadLetterTopic, CreateSubscription, SetDispatchConfig,
    SetFailurePolicy, Stamp, SubscriptionUpdate,
};
use crate::object_fields;
use crate::{Catalog, ObjectKey};
use danube_core::fault::Fault;
use danube_core::ids::WallMs;
use danube_core::intent::PoisonPolicy;
use danube_core::name::{SubscriptionName, TopicName};
use danube_core::policy::{FailurePolicy, SubscriptionType};
use serde_json::Value;
use std::collections::BTreeMap;

pub(super) fn plan(
    catalog: &Catalog,
    topic: &TopicName,
    subscription: &SubscriptionName,
    difference: &ObjectDiff<'_>,
    busy: Option<&str>,
) -> Result<PlannedChanges, Fault> {
    let mut planned = PlannedChanges::default();
    if difference.has("type") || difference.live.is_none() {
        if let (Some(why), true) = (busy, difference.live.is_some()) {
            return Err(Fault::precondition(format!(
                "its type cannot change while it is in use: {why}"
            )));
        }
        let kind = difference.wanted.get("type").and_then(Value::as_str).unwrap_or_default();
        let create = CreateSubscription {
            topic: topic.clone(),
            subscription: subscription.clone(),
            kind: SubscriptionType::parse(kind)?,
            starts: BTreeMap::new(),
        };
        planned.changes.push(create.into());
    }
    let set = order_and_filter(catalog, topic, difference)?;
    if !set.is_empty() {
        let configure = ConfigureSubscription {
            topic: topic.clone(),
            subscription: subscription.clone(),
            kind: None,
            starts: BTreeMap::new(),
            set,
        };
        planned.changes.push(configure.into());
    }
    if difference.has("failure_policy.") {
        let policy = policy(catalog, topic, subscription, difference, &planned)?;
        let topic = topic.clone();
        let subscription = subscription.clone();
        let set = SetFailurePolicy { topic, subscription, policy, by_hand: false };
        planned.changes.extend(CreateDeadLetterTopic::needed_by(&set, catalog).map(Change::from));
        planned.changes.push(set.into());
    }
    if difference.has("dispatch.") {
        let window = difference.new_value("dispatch.max_unacked_messages");
        let set = SetDispatchConfig {
            topic: topic.clone(),
            subscription: subscription.clone(),
            max_unacked_messages: window.and_then(as_u32),
        };
        planned.changes.push(set.into());
    }
    Ok(planned)
}

/// Counts `ordered: false` as a change for a subscription that has an audit log's order by default.
pub(super) fn note_exemption(catalog: &Catalog, difference: &mut ObjectDiff<'_>) {
    let ObjectKey::Subscription(topic, _) = &difference.declared.key else { return };
    let has_own = difference.live.as_ref().is_some_and(|live| live.contains_key("ordered"));
    let declared = difference.wanted.get("ordered").filter(|value| **value == false);
    if let Some(value) = declared.filter(|_| !has_own && catalog.orders_as_audit_log(topic)) {
        let new = Some(value.clone());
        difference.changes.push(FieldChange { field: "ordered".to_owned(), old: None, new });
    }
}

/// Returns the changed order and filter. One that is no longer declared returns to its default.
fn order_and_filter(
    catalog: &Catalog,
    topic: &TopicName,
    difference: &ObjectDiff<'_>,
) -> Result<SubscriptionUpdate, Fault> {
    let mut set = SubscriptionUpdate::default();
    if difference.has("ordered") {
        let declared = difference.new_value("ordered").and_then(Value::as_bool);
        set = SubscriptionUpdate::of_order(catalog, topic, declared);
        if declared.is_none() {
            let live = difference.live.as_ref().and_then(|live| live.get("ordered"));
            set.ordered = Some(false);
            set.unordered = (live == Some(&Value::Bool(false))).then_some(false);
        }
    }
    if difference.has("filter") {
        let filter = difference.new_value("filter").cloned().map(serde_json::from_value);
        let filter =
            filter.transpose().map_err(|error| Fault::invalid(format!("filter: {error}")))?;
        set.filter = Some(filter.unwrap_or_default());
    }
    Ok(set)
}

/// Computes the failure policy of each of a topic's subscriptions after its default changes. A
/// value that equals the topic's default in the catalog `before` is replaced by the default in
/// `after`. Policies set by an operator are skipped.
pub(super) fn inherit(
    before: &Catalog,
    after: &Catalog,
    topic: &TopicName,
) -> Vec<(SubscriptionName, FailurePolicy)> {
    let own = |catalog| object_fields::first(catalog, topic)?.default_failure_policy(topic);
    let (Some(old), Some(new), Some(found)) =
        (own(before), own(after), object_fields::first(after, topic))
    else {
        return Vec::new();
    };
    let old = document(&old);
    let new = document(&new);
    let follow = |policy: &FailurePolicy| {
        let mut followed = document(policy);
        for (field, value) in &new {
            if followed.get(field) == old.get(field) {
                followed.insert(field.clone(), value.clone());
            }
        }
        serde_json::from_value(Value::Object(followed))
            .expect("merging two valid policies gives a valid one")
    };
    let inheriting = found.subscriptions.iter().filter(|(_, record)| !record.policy_set_manually);
    let with_policy =
        inheriting.filter_map(|(name, record)| Some((name, record.failure_policy.as_ref()?)));
    with_policy.map(|(name, policy)| (name.clone(), follow(policy))).collect()
}

fn document(policy: &FailurePolicy) -> serde_json::Map<String, Value> {
    match serde_json::to_value(policy).expect("plain data") {
        Value::Object(fields) => fields,
        _ => unreachable!("a struct is an object"),
    }
}

/// Returns the catalog changes that apply `changes` to a subscription's failure policy, and create
/// the dead-letter topic that it needs. Returns `None` if it has no policy.
pub(super) fn failure_policy_changes(
    catalog: &Catalog,
    topic: &TopicName,
    subscription: &SubscriptionName,
    changes: &[FieldChange],
) -> Option<Vec<Change>> {
    let mut fields = document(object_fields::first(catalog, topic)?.failure_policy(subscription)?);
    for change in changes {
        let field = change.field.strip_prefix("failure_policy.")?;
        fields.insert(field.to_owned(), change.new.clone()?);
    }
    let policy = serde_json::from_value(Value::Object(fields)).ok()?;
    let topic = topic.clone();
    let subscription = subscription.clone();
    let set = SetFailurePolicy { topic, subscription, policy, by_hand: false };
    let create = CreateDeadLetterTopic::needed_by(&set, catalog).map(Change::from);
    Some(create.into_iter().chain([set.into()]).collect())
}

/// Builds the full failure policy by overlaying the declared fields on the current or inherited
/// one.
fn policy(
    catalog: &Catalog,
    topic: &TopicName,
    subscription: &SubscriptionName,
    difference: &ObjectDiff<'_>,
    planned: &PlannedChanges,
) -> Result<FailurePolicy, Fault> {
    let mut after = catalog.clone();
    for change in &planned.changes {
        change.apply(&mut after, Stamp::at(WallMs(0)))?;
    }
    let unreliable = || {
        Fault::precondition(format!(
            "topic `{topic}` is NonReliable: it never redelivers messages, so a subscription \
             can have no failure policy"
        ))
    };
    let first = object_fields::first(&after, topic).ok_or_else(|| {
        Fault::not_found(format!("topic `{topic}` does not exist; declare it too"))
    })?;
    let own = first.default_failure_policy(topic).ok_or_else(unreliable)?;
    let current = first.failure_policy(subscription).cloned().unwrap_or_else(|| own.clone());
    let mut document = serde_json::to_value(&current).expect("plain data");
    let inherited = serde_json::to_value(&own).expect("plain data");
    for change in &difference.changes {
        let Some(field) = change.field.strip_prefix("failure_policy.") else { continue };
        document[field] = change.new.clone().unwrap_or_else(|| inherited[field].clone());
    }
    let mut policy: FailurePolicy = serde_json::from_value(document)
        .map_err(|error| Fault::invalid(format!("failure_policy: {error}")))?;
    if policy.poison_policy == PoisonPolicy::DeadLetter && policy.dead_letter_topic.is_none() {
        policy.dead_letter_topic = Some(topic.dead_letter()?);
    }
    Ok(policy)
}
