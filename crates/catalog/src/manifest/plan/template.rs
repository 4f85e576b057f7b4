//! Plans changes to topic templates.

use super::planner::{ObjectDiff, PlannedChanges};
use super::topic::{check_dead_letters, overrides, text};
use crate::change::SetTemplate;
use crate::{Catalog, Fields, SchemaConfig, Template};
use danube_core::fault::Fault;
use danube_core::intent::{Delivery, Intent};
use danube_core::pattern::TopicPattern;
use danube_core::task::RETIRED_QUEUE_SETTING;
use serde_json::Value;

pub(super) fn plan(
    catalog: &Catalog,
    pattern: &TopicPattern,
    difference: &ObjectDiff<'_>,
) -> Result<PlannedChanges, Fault> {
    let mut planned = PlannedChanges::default();
    check_dead_letters(catalog, difference)?;
    planned.warnings.extend(unchecked_payloads(&difference.wanted));
    if difference.live.is_some() && difference.changes.is_empty() {
        return Ok(planned);
    }
    // A template is replaced as a whole, so merge the changes into its current fields.
    let mut fields = difference.live.clone().unwrap_or_default();
    fields.remove(&format!("queue.{RETIRED_QUEUE_SETTING}"));
    for change in &difference.changes {
        match &change.new {
            Some(value) => drop(fields.insert(change.field.clone(), value.clone())),
            None => drop(fields.remove(&change.field)),
        }
    }
    if !difference.wanted.contains_key("intent") {
        if difference.wanted.contains_key("delivery") {
            fields.remove("intent");
        } else if let Some(intent) = catalog.declared_intent() {
            fields.insert("intent".to_owned(), intent.as_str().into());
        }
    }
    if difference.live.is_some() {
        planned.warnings.push(
            "existing topics keep their settings; only the idle expiry also applies to them"
                .to_owned(),
        );
    }
    let template = template(&fields)?;
    planned.changes.push(SetTemplate { pattern: pattern.clone(), template }.into());
    Ok(planned)
}

/// Returns the warning for a topic or template that declares `enforce` without payload validation.
pub(super) fn unchecked_payloads(wanted: &Fields) -> Option<String> {
    let enforces = text(wanted.get("schema.validation")) == Some("enforce");
    let validates = wanted.get("schema.payload_validation") == Some(&Value::Bool(true));
    (enforces && !validates).then(|| {
        "without payload validation, `enforce` checks schema ids only, and a payload that does not \
         fit is accepted; add `payload_validation: true`"
            .to_owned()
    })
}

fn template(fields: &Fields) -> Result<Template, Fault> {
    let word = |field: &str| text(fields.get(field));
    let intent = word("intent").map(Intent::parse).transpose()?;
    let delivery = word("delivery").map(Delivery::parse).transpose()?;
    let schema = match word("schema.subject") {
        Some(subject) => Some(SchemaConfig {
            subject: Some(subject.to_owned()),
            validation_policy: word("schema.validation").unwrap_or_default().parse()?,
            enable_payload_validation: fields.get("schema.payload_validation")
                == Some(&Value::Bool(true)),
        }),
        None => None,
    };
    Ok(Template {
        intent,
        delivery: intent.map(Intent::delivery).or(delivery).unwrap_or(Delivery::NonReliable),
        schema,
        overrides: overrides(fields)?,
        expires_after_idle_ms: fields.get("expires_after_idle_ms").and_then(Value::as_u64),
    })
}
