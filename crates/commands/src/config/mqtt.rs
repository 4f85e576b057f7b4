//! Validates the section `mqtt`.

use super::layer::{MappingLayer, MqttLayer};
use super::resolve::{ConfigValidator, defaulted, is_off};
use crate::failure::Failure;
use danube_broker::{EdgeOptions, MqttOptions, TopicMapping};
use danube_core::{Fault, SubjectName, TopicName, ValidationPolicy};
use std::collections::BTreeMap;

/// Returns `None` if the listener is off. Gives `edge` the schema subjects of the mappings.
pub fn resolve(
    check: &ConfigValidator<'_>,
    mqtt: MqttLayer,
    edge: Option<&mut EdgeOptions>,
) -> Result<Option<MqttOptions>, Failure> {
    let mut options = MqttOptions {
        edge_name: edge.as_ref().map(|edge| edge.name.clone()),
        max_payload_size: defaulted(mqtt.max_payload_size) as usize,
        max_connections: defaulted(mqtt.max_connections) as usize,
        grant_subscriptions: defaulted(mqtt.grant_subscriptions),
        drop_unmapped: defaulted(mqtt.drop_unmapped),
        ..MqttOptions::default()
    };
    for (number, entry) in (1..).zip(mqtt.topic_mappings.unwrap_or_default()) {
        options.topic_mappings.push(mapping(entry).map_err(|fault| {
            let why = format!("mqtt.topic_mappings: entry {number}: {}", fault.message);
            check.with_source(Fault::invalid(why))
        })?);
    }
    options.check().map_err(|fault| check.with_source(fault))?;
    if let Some(edge) = edge {
        edge.subjects =
            subjects(&options.topic_mappings).map_err(|fault| check.with_source(fault))?;
    }
    match mqtt.listener {
        Some(address) if is_off(&address) => return Ok(None),
        Some(address) => options.listener = check.address("mqtt.listener", &address)?,
        None if options.edge_name.is_none() && options.topic_mappings.is_empty() => {
            return Ok(None);
        }
        None => {}
    }
    Ok(Some(options))
}

fn mapping(entry: MappingLayer) -> Result<TopicMapping, Fault> {
    let pattern = entry.mqtt_pattern.ok_or_else(|| {
        Fault::invalid("mqtt_pattern is missing; put `#` in quotes, or it begins a comment")
    })?;
    let topic = entry.danube_topic.ok_or_else(|| Fault::invalid("danube_topic is missing"))?;
    let mut mapping = TopicMapping::new(&pattern, TopicName::parse(&topic)?)?;
    for (name, value) in entry.extract_attributes.unwrap_or_default() {
        mapping = mapping.with_attribute(&name, &value)?;
    }
    let policy =
        entry.validation_policy.as_deref().map(str::parse::<ValidationPolicy>).transpose()?;
    match (entry.schema_subject.filter(|subject| !subject.is_empty()), policy) {
        (Some(subject), _) => {
            Ok(mapping.with_schema(SubjectName::parse(&subject)?, policy.unwrap_or_default()))
        }
        (None, None | Some(ValidationPolicy::None)) => Ok(mapping),
        (None, Some(_)) => Err(Fault::invalid("validation_policy needs a schema_subject")),
    }
}

fn subjects(mappings: &[TopicMapping]) -> Result<BTreeMap<TopicName, String>, Fault> {
    let mut subjects = BTreeMap::new();
    for mapping in mappings {
        if let Some((subject, _)) = mapping.schema()
            && let Some(other) = subjects.insert(mapping.topic().clone(), subject.to_string())
            && other != subject.as_str()
        {
            return Err(Fault::invalid(format!(
                "mqtt.topic_mappings: `{}` can have only one schema_subject, not `{other}` and \
                 `{subject}`",
                mapping.topic()
            )));
        }
    }
    Ok(subjects)
}
