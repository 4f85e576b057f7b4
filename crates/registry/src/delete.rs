//! RPC handlers that delete one schema version or all versions of a subject.

use crate::Schemas;
use danube_broker_access::guard::Caller;
use danube_catalog::change::{DeleteSchema, Outcome};
use danube_core::{Fault, SubjectName};
use danube_wire::proto::{control, danube_schema as proto};

pub async fn version(
    schemas: &Schemas,
    caller: Caller,
    request: proto::DeleteSchemaVersionRequest,
) -> Result<proto::DeleteSchemaVersionResponse, Fault> {
    let deleted = delete(schemas, &caller, &request.subject, Some(request.version)).await?;
    let deleted: Vec<String> = deleted.iter().map(u32::to_string).collect();
    Ok(proto::DeleteSchemaVersionResponse {
        success: true,
        message: format!(
            "version {} of schema subject `{}` deleted",
            deleted.join(", "),
            request.subject
        ),
    })
}

pub async fn subject(
    schemas: &Schemas,
    caller: Caller,
    request: control::DeleteSubjectRequest,
) -> Result<control::DeleteSubjectResponse, Fault> {
    let versions = delete(schemas, &caller, &request.subject, None).await?;
    Ok(control::DeleteSubjectResponse { versions })
}

async fn delete(
    schemas: &Schemas,
    caller: &Caller,
    subject: &str,
    version: Option<u32>,
) -> Result<Vec<u32>, Fault> {
    let subject = SubjectName::parse(subject)?;
    let change = DeleteSchema { subject: subject.clone(), version, by: caller.attribution("") };
    let outcome = schemas.catalog.commit_and_wait(change).await?;
    let Outcome::SchemaDeleted { versions } = outcome else {
        return Err(Fault::internal(format!(
            "unexpected catalog response to deleting a version: {outcome:?}"
        )));
    };
    tracing::info!(%subject, ?versions, "schema versions deleted");
    Ok(versions)
}
