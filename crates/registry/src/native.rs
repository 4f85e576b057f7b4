//! The native service `danube.stream.v1.Schemas`, which returns a schema version with its
//! references.
//!
//! References are returned in the versions pinned at registration, so a client decodes a payload
//! with the same definitions that the broker validated it with.

use crate::get::existing;
use danube_core::{Fault, SchemaId};
use danube_wire::proto::stream as proto;
use proto::get_schema_request::Which;
use std::collections::HashMap;

pub async fn get(
    schemas: &super::Schemas,
    request: proto::GetSchemaRequest,
) -> Result<proto::GetSchemaResponse, Fault> {
    let view = schemas.catalog.view();
    let (name, subject) = match &request.which {
        Some(Which::SchemaId(id)) => view.subject_by_id(SchemaId(*id)).map_or_else(
            || Err(Fault::not_found(format!("schema id `{id}` not found in this registry"))),
            |(name, subject)| Ok((name.to_string(), subject)),
        )?,
        Some(Which::Subject(name)) => (name.clone(), existing(view.subject(name), name)?),
        None => return Err(Fault::invalid("specify a schema id or a subject")),
    };
    let found = match request.version {
        None => subject.latest(),
        Some(version) => subject.versions.get(&version).map(|found| (version, found)),
    };
    let (number, version) = found.ok_or_else(|| {
        Fault::not_found(format!(
            "schema subject `{name}` has no version `{}`",
            request.version.unwrap_or_default()
        ))
    })?;
    let definition = |name: &str, version: &u32| {
        let found = view.subject_record(name)?.versions.get(version)?;
        Some(found.definition.as_bytes().to_vec().into())
    };
    let references: HashMap<_, _> = version
        .references
        .iter()
        .filter_map(|(name, pinned)| Some((name.to_string(), definition(name.as_str(), pinned)?)))
        .collect();
    Ok(proto::GetSchemaResponse {
        schema_id: subject.id.0,
        subject: name,
        version: number,
        schema_type: version.schema_type.to_string(),
        definition: version.definition.as_bytes().to_vec().into(),
        references,
    })
}
