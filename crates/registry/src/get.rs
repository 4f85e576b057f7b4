//! RPC handlers that read schema versions and list subjects. Definitions are returned byte for byte
//! as registered.

use crate::Schemas;
use danube_broker_access::guard::Caller;
use danube_catalog::{SchemaVersion, Subject};
use danube_core::{Fault, SchemaId, SubjectName};
use danube_wire::proto::danube_schema as proto;

pub async fn by_id(
    schemas: &Schemas,
    request: proto::GetSchemaRequest,
) -> Result<proto::GetSchemaResponse, Fault> {
    let view = schemas.catalog.view();
    let id = request.schema_id;
    let (name, subject) = view.subject_by_id(SchemaId(id)).ok_or_else(|| {
        Fault::not_found(format!("schema id `{id}` not found; no subject of this registry has it"))
    })?;
    let found = match request.version {
        None => subject.latest(),
        Some(version) => subject.versions.get(&version).map(|found| (version, found)),
    };
    match found {
        Some((number, version)) => Ok(response(name.as_str(), subject, number, version)),
        None => Err(Fault::not_found(format!(
            "schema subject `{name}` (id {id}) has no version `{}`",
            request.version.unwrap_or_default()
        ))),
    }
}

pub async fn latest(
    schemas: &Schemas,
    request: proto::GetLatestSchemaRequest,
) -> Result<proto::GetSchemaResponse, Fault> {
    let view = schemas.catalog.view();
    let subject = existing(view.subject(&request.subject), &request.subject)?;
    let (number, version) = subject.latest().expect("a visible subject has at least one version");
    Ok(response(&request.subject, subject, number, version))
}

pub async fn versions(
    schemas: &Schemas,
    request: proto::ListVersionsRequest,
) -> Result<proto::ListVersionsResponse, Fault> {
    let view = schemas.catalog.view();
    let subject = existing(view.subject(&request.subject), &request.subject)?;
    let versions = subject.versions.iter().map(|(number, version)| proto::SchemaVersionInfo {
        version: *number,
        created_at: seconds(version),
        created_by: version.created_by.as_ref().into(),
        description: version.description.as_ref().into(),
        fingerprint: version.fingerprint.as_ref().into(),
        schema_id: subject.id.0,
    });
    Ok(proto::ListVersionsResponse { versions: versions.collect() })
}

pub async fn subjects(
    schemas: &Schemas,
    caller: Caller,
    _: proto::ListSubjectsRequest,
) -> Result<proto::ListSubjectsResponse, Fault> {
    let view = schemas.catalog.view();
    let subjects = view.subjects().filter_map(|(name, subject)| {
        schemas.access.authorize_subject(&view, caller.token(), name.as_str()).ok()?;
        let (number, version) = subject.latest()?;
        Some(proto::SubjectSummary {
            subject: name.to_string(),
            schema_type: version.schema_type.to_string(),
            latest_version: number,
            compatibility_mode: subject.compatibility.as_str().to_ascii_uppercase(),
            schema_id: subject.id.0,
            tags: version.tags.clone(),
        })
    });
    Ok(proto::ListSubjectsResponse { subjects: subjects.collect() })
}

/// Returns the subject that was looked up, or an error: `Invalid` for a malformed name, otherwise
/// `NotFound`.
pub(crate) fn existing<'a>(found: Option<&'a Subject>, name: &str) -> Result<&'a Subject, Fault> {
    // Report a malformed name as invalid rather than as not found.
    SubjectName::parse(name)?;
    found.ok_or_else(|| {
        Fault::not_found(format!(
            "schema subject `{name}` not found; `danube ctl schemas list-subjects` shows what is \
             registered"
        ))
    })
}

fn response(
    name: &str,
    subject: &Subject,
    number: u32,
    version: &SchemaVersion,
) -> proto::GetSchemaResponse {
    proto::GetSchemaResponse {
        schema_id: subject.id.0,
        version: number,
        subject: name.to_owned(),
        schema_type: version.schema_type.to_string(),
        schema_definition: version.definition.as_bytes().to_vec().into(),
        description: version.description.as_ref().into(),
        created_at: seconds(version),
        created_by: version.created_by.as_ref().into(),
        tags: version.tags.clone(),
        fingerprint: version.fingerprint.as_ref().into(),
        compatibility_mode: subject.compatibility.to_string(),
    }
}

/// Returns a version's creation time in Unix seconds, the unit of the compatible API.
fn seconds(version: &SchemaVersion) -> u64 {
    version.created_at.0 / 1_000
}
