//! Payloads for people: what Avro and Protobuf schemas read in the messages of a peek.
//!
//! Law: a payload that is not decoded is shown as it is; nothing here is an error.

use crate::Schemas;
use crate::compiled::Compiled;
use danube_broker_access::guard::Caller;
use danube_catalog::Catalog;
use danube_core::{Fault, SchemaId, SchemaType};
use danube_schema::PayloadLimits;
use danube_wire::proto::control;
use std::collections::BTreeSet;

/// Longest text that is shown, in bytes; it may be many times the payload.
const TEXT_LEN_MAX: usize = 64 << 10;
/// What decoding one payload may cost.
const LIMITS: PayloadLimits =
    PayloadLimits { work_max: 200_000, depth_max: 64, unpacked_len_max: 1 << 20, faults_max: 1 };

/// Adds what can be decoded to the answer. A producer chooses the schema id of its message, so only
/// subjects that `caller` may use are applied.
///
/// # Errors
/// `Exhausted` when too much such work waits.
pub async fn decode(
    schemas: &Schemas,
    caller: &Caller,
    mut answer: control::PeekMessagesResponse,
) -> Result<control::PeekMessagesResponse, Fault> {
    if answer.messages.iter().all(|message| message.schema_id.is_none()) {
        return Ok(answer);
    }
    let view = schemas.catalog.view();
    let mut usable: BTreeSet<u64> = answer.messages.iter().filter_map(|m| m.schema_id).collect();
    usable.retain(|id| {
        view.subject_by_id(SchemaId(*id)).is_some_and(|(name, _)| {
            schemas.access.authorize_subject(&view, caller.token(), name.as_str()).is_ok()
        })
    });
    schemas
        .work(move |compiled| {
            for message in &mut answer.messages {
                if message.schema_id.is_some_and(|id| usable.contains(&id))
                    && let Some((kind, text)) = text(compiled, &view, message)
                {
                    message.schema_type = Some(kind.to_string());
                    message.decoded = Some(text);
                }
            }
            Ok(answer)
        })
        .await
}

fn text(
    compiled: &Compiled,
    view: &Catalog,
    message: &control::PeekedMessage,
) -> Option<(SchemaType, String)> {
    let (name, subject) = view.subject_by_id(SchemaId(message.schema_id?))?;
    let version = match message.schema_version {
        Some(version) => version,
        None => subject.latest()?.0,
    };
    let kind = subject.versions.get(&version)?.schema_type;
    if !matches!(kind, SchemaType::Avro | SchemaType::Protobuf)
        || message.payload.len() > TEXT_LEN_MAX
    {
        return None;
    }
    let schema = compiled.get(view, (name.as_str(), subject), version).ok()?;
    let text = schema.decode(&message.payload, &LIMITS).ok()?.to_string();
    (text.len() <= TEXT_LEN_MAX).then_some((kind, text))
}
