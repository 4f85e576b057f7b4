//! RPC handlers that describe a schema subject and set its compatibility mode.

use crate::Schemas;
use crate::get::existing;
use danube_broker_access::guard::Caller;
use danube_catalog::CompatibilitySettings;
use danube_catalog::change::{Outcome, SetCompatibility};
use danube_core::{Fault, SubjectName};
use danube_wire::proto::{control, danube_schema as proto};

pub async fn set(
    schemas: &Schemas,
    caller: Caller,
    request: proto::SetCompatibilityModeRequest,
) -> Result<proto::SetCompatibilityModeResponse, Fault> {
    let change = SetCompatibility {
        subject: SubjectName::parse(&request.subject)?,
        mode: Some(request.compatibility_mode.parse()?),
        json: None,
        protobuf: None,
        by: caller.attribution(""),
    };
    let subject = change.subject.clone();
    let CompatibilitySettings { mode, .. } = propose(schemas, change).await?;
    Ok(proto::SetCompatibilityModeResponse {
        success: true,
        message: format!("schema subject `{subject}` now requires {mode} compatibility"),
    })
}

pub async fn set_with_levels(
    schemas: &Schemas,
    caller: Caller,
    request: control::SetCompatibilityRequest,
) -> Result<control::SetCompatibilityResponse, Fault> {
    let change = SetCompatibility {
        subject: SubjectName::parse(&request.subject)?,
        mode: request.compatibility_mode.as_deref().map(str::parse).transpose()?,
        json: request.json_level.as_deref().map(str::parse).transpose()?,
        protobuf: request.protobuf_level.as_deref().map(str::parse).transpose()?,
        by: caller.attribution(""),
    };
    let CompatibilitySettings { mode, levels } = propose(schemas, change).await?;
    Ok(control::SetCompatibilityResponse {
        compatibility_mode: mode.to_string(),
        json_level: levels.json.to_string(),
        protobuf_level: levels.protobuf.to_string(),
    })
}

async fn propose(
    schemas: &Schemas,
    change: SetCompatibility,
) -> Result<CompatibilitySettings, Fault> {
    let subject = change.subject.clone();
    match schemas.catalog.commit_and_wait(change).await? {
        Outcome::CompatibilitySet { promise } => {
            tracing::info!(%subject, mode = %promise.mode, "compatibility set");
            Ok(promise)
        }
        other => Err(Fault::internal(format!(
            "unexpected catalog response to setting the compatibility mode: {other:?}"
        ))),
    }
}

pub async fn describe(
    schemas: &Schemas,
    caller: Caller,
    request: control::DescribeSubjectRequest,
) -> Result<control::DescribeSubjectResponse, Fault> {
    let view = schemas.catalog.view();
    let subject = existing(view.subject(&request.subject), &request.subject)?;
    let (_, latest) = subject.latest().expect("a visible subject has at least one version");
    let topics = view.topics_of_subject(&request.subject).map(ToString::to_string).collect();
    let storing_topics = if request.with_storing_topics {
        view.topics_storing(&request.subject, |topic| {
            caller.may_manage_schema(&schemas.access, &view, topic)
        })
    } else {
        Vec::new()
    };
    Ok(control::DescribeSubjectResponse {
        schema_id: subject.id.0,
        schema_type: latest.schema_type.to_string(),
        compatibility_mode: subject.compatibility.to_string(),
        json_level: subject.levels.json.to_string(),
        protobuf_level: subject.levels.protobuf.to_string(),
        versions: subject.versions.keys().copied().collect(),
        topics,
        storing_topics,
        subject: request.subject,
    })
}
