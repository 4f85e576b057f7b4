//! Encodes the text that replaces the payload of a stored message. The message keeps its schema id
//! and version, so its readers decode the new payload with that version.

use crate::convert::{Converted, LIMITS};
use crate::{Schemas, TaggedPayload};
use danube_broker_access::guard::Caller;
use danube_core::{Fault, SchemaId, SchemaType, TopicName, ValidationPolicy};
use danube_schema::{AvroJson, Schema};
use serde_json::Value;

/// Returns the payload to publish to `to`, or `None` if no schema applies to `message`.
///
/// Avro and Protobuf are always encoded. Other types are only validated, if `to` enforces a schema.
/// A producer chooses the schema id of its message, so a subject applies only if `to` has it or
/// `caller` may use it.
///
/// # Errors
/// `Invalid` if the payload does not fit, `NotFound` if the version was deleted, and `Exhausted` if
/// the queue of schema work is full.
pub async fn replacement(
    schemas: &Schemas,
    caller: &Caller,
    to: &TopicName,
    message: TaggedPayload<'_>,
) -> Result<Option<Converted>, Fault> {
    let Some(id) = message.schema_id.map(SchemaId) else { return Ok(None) };
    let view = schemas.catalog.view();
    let Some((name, _)) = view.subject_by_id(id) else { return Ok(None) };
    let own = view.topic(to).filter(|to| to.schema_subject.as_deref() == Some(name.as_str()));
    if own.is_none()
        && schemas.access.authorize_subject(&view, caller.token(), name.as_str()).is_err()
    {
        return Ok(None);
    }
    let is_enforced =
        own.is_some_and(|to| to.schema.validation_policy == ValidationPolicy::Enforce);
    let version = message.schema_version;
    let given = message.payload.to_vec();
    schemas
        .work(caller, move |compiled| {
            let Some((name, subject)) = view.subject_by_id(id) else { return Ok(None) };
            let Some(version) = version.or_else(|| Some(subject.latest()?.0)) else {
                return Ok(None);
            };
            let schema = compiled.get(&view, name.as_str(), subject, version)?;
            let payload = match schema.kind() {
                SchemaType::Avro | SchemaType::Protobuf => encode(&schema, given),
                _ if is_enforced => validated(&schema, given),
                _ => return Ok(None),
            };
            let payload = payload.map_err(|why| {
                Fault::invalid(format!(
                    "the payload does not fit version {version} of schema `{name}`, which the \
                     message keeps: {why}"
                ))
            })?;
            let warning =
                schema.first_out_of_range(&payload, &LIMITS).map(|fault| fault.to_string());
            Ok(Some(Converted { bytes: payload, warning }))
        })
        .await
}

/// Encodes JSON. Any other input must be encoded already.
fn encode(schema: &Schema, given: Vec<u8>) -> Result<Vec<u8>, String> {
    match serde_json::from_slice::<Value>(&given) {
        Ok(value) => {
            schema.encode_as(&value, AvroJson::Natural, &LIMITS).map_err(|fault| fault.to_string())
        }
        Err(error) => validated(schema, given).map_err(|_| format!("it is not JSON: {error}")),
    }
}

fn validated(schema: &Schema, payload: Vec<u8>) -> Result<Vec<u8>, String> {
    schema
        .validate(&payload, &LIMITS)
        .map(|()| payload)
        .map_err(|faults| faults.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))
}
