//! Plans changes to topics.

use super::PlanOptions;
use super::namespace::limits;
use super::planner::{ObjectDiff, PlannedChanges};
use crate::change::{AddPartitions, ConfigureTopic, ConfigureTopicSchema, CreateTopic, SetIntent};
use crate::object_fields::policy;
use crate::settings::{LIMITS, Limit};
use crate::{Catalog, Fields, TopicOverrides};
use danube_core::fault::Fault;
use danube_core::intent::{Delivery, Intent, Persistence, WalSyncMode};
use danube_core::name::TopicName;
use danube_core::schema::SubjectName;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;

pub(super) fn plan(
    catalog: &Catalog,
    name: &TopicName,
    difference: &ObjectDiff<'_>,
    options: &PlanOptions,
) -> Result<PlannedChanges, Fault> {
    let mut planned = PlannedChanges::default();
    check_dead_letters(catalog, difference)?;
    match &difference.live {
        None => planned.changes.push(create(catalog, name, difference)?.into()),
        Some(_) => update(name, difference, &mut planned)?,
    }
    configure(name, difference, &mut planned)?;
    schema(name, difference, &options.by, &mut planned)?;
    planned.warnings.extend(super::template::unchecked_payloads(&difference.wanted));
    if difference.has("schedules.") && has_unreachable_owner(catalog, name) {
        planned.warnings.push(
            "its broker is down; a new or changed schedule skips the times before the topic is \
             served again"
                .to_owned(),
        );
    }
    Ok(planned)
}

fn has_unreachable_owner(catalog: &Catalog, name: &TopicName) -> bool {
    let partitions = catalog.partitions(name);
    let mut owners =
        partitions.iter().filter_map(|name| catalog.broker(catalog.topic(name)?.owner));
    owners.any(|owner| owner.unreachable_since.is_some())
}

pub(super) fn check_dead_letters(
    catalog: &Catalog,
    difference: &ObjectDiff<'_>,
) -> Result<(), Fault> {
    match dead_letters(difference)? {
        Some(target)
            if !difference.declared.makes_dead_letters && catalog.topic(&target).is_none() =>
        {
            Err(Fault::precondition(format!(
                "its dead-letter topic `{target}` does not exist, and `create` is false; declare \
                 that topic too, or omit `create`"
            )))
        }
        _ => Ok(()),
    }
}

/// Returns the topic's new dead-letter topic, if the manifest changes it.
fn dead_letters(difference: &ObjectDiff<'_>) -> Result<Option<TopicName>, Fault> {
    text(difference.new_value("dlq.topic")).map(TopicName::parse).transpose()
}

pub(super) fn as_u32(value: &Value) -> Option<u32> {
    value.as_u64().and_then(|value| u32::try_from(value).ok())
}

pub(super) fn text(value: Option<&Value>) -> Option<&str> {
    value.and_then(Value::as_str)
}

fn create(
    catalog: &Catalog,
    name: &TopicName,
    difference: &ObjectDiff<'_>,
) -> Result<CreateTopic, Fault> {
    let declared = &difference.declared.fields;
    let intent = text(declared.get("intent")).map(Intent::parse).transpose()?;
    let delivery = text(declared.get("delivery")).map(Delivery::parse).transpose()?;
    let intent = intent.or(catalog.declared_intent().filter(|_| delivery.is_none()));
    let own = intent.map(|intent| intent.expand(name).delivery);
    let partitions = declared.get("partitions").and_then(as_u32);
    Ok(CreateTopic {
        name: name.clone(),
        partitions: partitions.filter(|count| *count > 0),
        intent,
        delivery: own.or(delivery).unwrap_or(Delivery::NonReliable),
        schema_subject: None,
        dead_letter_topic: dead_letters(difference)?,
        implicit: false,
    })
}

fn update(
    name: &TopicName,
    difference: &ObjectDiff<'_>,
    planned: &mut PlannedChanges,
) -> Result<(), Fault> {
    let live = |field| difference.live.as_ref().and_then(|live| text(live.get(field)));
    if let Some(new) = text(difference.new_value("delivery")) {
        return Err(Fault::precondition(format!(
            "delivery is {} and cannot become {new}; declare another topic, or give --replace \
             {name} to delete and recreate it",
            live("delivery").unwrap_or("unknown")
        )));
    }
    if difference.has("intent") {
        match text(difference.new_value("intent")) {
            Some(intent) => {
                let intent = Intent::parse(intent)?;
                let own = intent.expand(name).delivery;
                let current = live("delivery");
                if current.is_some_and(|current| current != own.as_str()) {
                    return Err(Fault::precondition(format!(
                        "delivery is {}, and intent `{intent}` means {}; declare another topic, or \
                         give --replace {name} to delete and recreate it",
                        current.unwrap_or_default(),
                        own.as_str()
                    )));
                }
                planned.changes.push(SetIntent { topic: name.clone(), intent }.into());
            }
            None => planned
                .warnings
                .push("the intent is no longer declared; its current value is kept".to_owned()),
        }
    }
    if let Some(wanted) = difference.new_value("partitions").and_then(as_u32) {
        let live = difference.live.as_ref().and_then(|live| live.get("partitions"));
        let current = live.and_then(as_u32).unwrap_or(0);
        if current == 0 {
            return Err(Fault::precondition(format!(
                "it has no partitions and cannot get {wanted}; declare another topic, or give \
                 --replace {name} to delete and recreate it"
            )));
        }
        if wanted < current {
            let wanted = if wanted == 0 { "none".to_owned() } else { wanted.to_string() };
            return Err(Fault::precondition(format!(
                "it has {current} partitions, and {wanted} are declared; removing some would lose \
                 messages, so declare `partitions: {current}`, or give --replace {name} to delete \
                 and recreate it"
            )));
        }
        planned.changes.push(AddPartitions { topic: name.clone(), partitions: wanted }.into());
        planned.warnings.push(format!(
            "with {wanted} partitions instead of {current}, upstream clients must reconnect"
        ));
    }
    Ok(())
}

/// Converts manifest fields to a topic's setting overrides.
pub(super) fn overrides(fields: &Fields) -> Result<TopicOverrides, Fault> {
    let word = |field: &str| text(fields.get(field));
    let number = |field: &str| fields.get(field).and_then(Value::as_u64);
    let limit = |limit: Limit| Some((limit, as_u32(fields.get(&policy(limit.as_str()))?)?));
    Ok(TopicOverrides {
        wal_sync_mode: word("wal_sync").map(WalSyncMode::parse).transpose()?,
        persistence: word("persistence").map(Persistence::parse).transpose()?,
        retention_time_ms: number("retention.time_ms"),
        retention_bytes: number("retention.bytes"),
        dead_letter_topic: word("dlq.topic").map(TopicName::parse).transpose()?,
        ordered: fields.get("ordered").and_then(Value::as_bool).filter(|is_ordered| *is_ordered),
        limits: LIMITS.into_iter().filter_map(limit).collect(),
        labels: group(fields, "labels."),
        queue: group(fields, "queue."),
        schedules: group(fields, "schedules."),
        ..TopicOverrides::default()
    })
}

/// Returns the fields that start with `prefix`, keyed by the rest of their names.
fn group<T: DeserializeOwned>(fields: &Fields, prefix: &str) -> BTreeMap<String, T> {
    let member = |(field, value): (&String, &Value)| {
        Some((field.strip_prefix(prefix)?.to_owned(), T::deserialize(value).ok()?))
    };
    fields.iter().filter_map(member).collect()
}

fn configure(
    name: &TopicName,
    difference: &ObjectDiff<'_>,
    planned: &mut PlannedChanges,
) -> Result<(), Fault> {
    let changes = difference.changes.iter();
    let now =
        changes.clone().filter_map(|change| Some((change.field.clone(), change.new.clone()?)));
    let mut set = overrides(&now.collect())?;
    if difference.live.is_none() {
        // `CreateTopic` already sets the dead-letter topic.
        set.dead_letter_topic = None;
    }
    let (_, cleared) = limits(difference);
    let mut clear: Vec<String> = cleared.iter().map(|limit| limit.as_str().to_owned()).collect();
    let fields = [
        ("wal_sync", "wal_sync_mode"),
        ("persistence", "persistence"),
        ("retention.time_ms", "retention_time_ms"),
        ("retention.bytes", "retention_bytes"),
        ("dlq.topic", "dead_letter_topic"),
    ];
    for (field, setting) in fields {
        if difference.has(field) && difference.new_value(field).is_none() {
            clear.push(setting.to_owned());
        }
    }
    if difference.has("ordered") && set.ordered.is_none() {
        clear.push("ordered".to_owned());
    }
    let is_member = |field: &str| {
        ["labels.", "queue.", "schedules."].iter().any(|prefix| field.starts_with(prefix))
    };
    let removed = changes.filter(|change| change.new.is_none() && is_member(&change.field));
    clear.extend(removed.map(|change| change.field.clone()));
    if !set.is_empty() || !clear.is_empty() {
        planned.changes.push(ConfigureTopic { topic: name.clone(), set, clear }.into());
    }
    Ok(())
}

fn schema(
    name: &TopicName,
    difference: &ObjectDiff<'_>,
    by: &str,
    planned: &mut PlannedChanges,
) -> Result<(), Fault> {
    if !difference.has("schema.") {
        return Ok(());
    }
    let wanted = |field: &str| difference.wanted.get(&format!("schema.{field}"));
    let Some(subject) = text(wanted("subject")) else {
        planned
            .warnings
            .push("the schema is no longer declared; its current value is kept".to_owned());
        return Ok(());
    };
    let change = ConfigureTopicSchema {
        topic: name.clone(),
        subject: SubjectName::parse(subject)?,
        validation_policy: text(wanted("validation")).unwrap_or_default().parse()?,
        enable_payload_validation: wanted("payload_validation") == Some(&Value::Bool(true)),
        by: by.to_owned(),
    };
    planned.changes.push(change.into());
    Ok(())
}
