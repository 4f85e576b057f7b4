//! Dry-run schema compatibility checks. `CheckCompatibility` reports violations as text; the native
//! `CheckSchema` reports them as structured data.

use crate::verdict::{SchemaCheckInput, check_definition, compare_with_versions};
use crate::{Schemas, producers};
use danube_broker_access::guard::Caller;
use danube_core::schema::{JsonLevel, ProtobufLevel};
use danube_core::{Compatibility, CompatibilityLevels, Fault, SubjectName};
use danube_schema::{Break, Direction, Warning};
use danube_wire::proto::{control, danube_schema as proto};
use std::sync::Arc;

pub async fn call(
    schemas: &Schemas,
    caller: Caller,
    request: proto::CheckCompatibilityRequest,
) -> Result<proto::CheckCompatibilityResponse, Fault> {
    let input = SchemaCheckInput {
        subject: SubjectName::parse(&request.subject)?,
        schema_type: request.schema_type.parse()?,
        definition: request.new_schema_definition.to_vec(),
        mode: mode(request.compatibility_mode.as_deref())?,
        levels: None,
        author: caller.restricted_principal(&schemas.access),
    };
    let view = schemas.catalog.view();
    let result =
        schemas.work(&caller, move |compiled| check_definition(compiled, &view, input)).await?;
    Ok(proto::CheckCompatibilityResponse {
        is_compatible: result.verdict.is_compatible(),
        errors: result.verdict.breaks.iter().map(ToString::to_string).collect(),
    })
}

pub async fn native(
    schemas: &Schemas,
    caller: Caller,
    request: control::CheckSchemaRequest,
) -> Result<control::CheckSchemaResponse, Fault> {
    let subject = SubjectName::parse(&request.subject)?;
    let view = schemas.catalog.view();
    let mut levels: CompatibilityLevels = view
        .subject_record(subject.as_str())
        .map_or_else(CompatibilityLevels::default, |record| record.levels);
    if let Some(level) = &request.json_level {
        levels.json = level.parse::<JsonLevel>()?;
    }
    if let Some(level) = &request.protobuf_level {
        levels.protobuf = level.parse::<ProtobufLevel>()?;
    }
    let input = SchemaCheckInput {
        subject: subject.clone(),
        schema_type: request.schema_type.parse()?,
        definition: request.schema_definition,
        mode: mode(request.compatibility_mode.as_deref())?,
        levels: Some(levels),
        author: caller.restricted_principal(&schemas.access),
    };
    let access = Arc::clone(&schemas.access);
    let author = caller.clone();
    let checked = schemas.work(&caller, move |compiled| {
        let mut result = check_definition(compiled, &view, input)?;
        // `schemas register` asks for the warnings once the version exists.
        if result.same.is_some_and(|(_, version)| result.versions.last() == Some(&version)) {
            result.verdict.warnings =
                compare_with_versions(compiled, &view, &subject, &result)?.warnings;
        }
        let stopped = producers::stopped_by(compiled, &view, &subject, &result, |topic| {
            author.may_manage_schema(&access, &view, topic)
        });
        Ok((result, stopped))
    });
    let (result, stopped_producers) = checked.await?;
    Ok(control::CheckSchemaResponse {
        stopped_producers,
        compatible: result.verdict.is_compatible(),
        truncated: result.verdict.truncated,
        fingerprint: result.schema.fingerprint().as_str().to_owned(),
        compatibility_mode: result.mode.to_string(),
        json_level: result.levels.json.to_string(),
        protobuf_level: result.levels.protobuf.to_string(),
        versions: result.versions,
        same_as: result.same.map(|(_, version)| version),
        breaks: result.verdict.breaks.into_iter().map(break_to_proto).collect(),
        warnings: result.verdict.warnings.into_iter().map(warning_to_proto).collect(),
    })
}

/// Parses a compatibility mode. Absent or empty text yields `None`, which selects the subject's
/// configured mode.
fn mode(text: Option<&str>) -> Result<Option<Compatibility>, Fault> {
    text.filter(|text| !text.is_empty()).map(str::parse).transpose()
}

fn break_to_proto(found: Break) -> control::SchemaBreak {
    control::SchemaBreak {
        version: found.version,
        direction: match found.direction {
            Direction::NewReadsOld => "new_reads_old",
            Direction::OldReadsNew => "old_reads_new",
        }
        .to_owned(),
        path: found.path,
        rule: found.rule,
        old: found.old,
        new: found.new,
        why: found.why,
        witness: found.witness.map(|witness| witness.to_string()),
    }
}

fn warning_to_proto(found: Warning) -> control::SchemaWarning {
    let Warning { version, path, rule, why } = found;
    control::SchemaWarning { version, path, rule, why }
}
