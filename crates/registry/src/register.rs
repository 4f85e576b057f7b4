//! `RegisterSchema`: adds a version, or returns an existing equivalent one.
//!
//! Registration uses optimistic concurrency: the catalog accepts the version only if the subject is
//! still at the revision that was checked. On a conflict, the check is repeated.

use crate::Schemas;
use crate::cache::SchemaCache;
use crate::producers;
use crate::verdict::{SchemaCheckInput, SchemaCheckResult, check_definition};
use danube_broker_access::guard::Caller;
use danube_catalog::Catalog;
use danube_catalog::ObjectKey;
use danube_catalog::change::{LABEL_LEN_MAX, Outcome, RegisterSchema};
use danube_catalog::manifest::{self, Manifest, Plan, PlanOptions};
use danube_catalog::manifest::{SchemaFacts, SchemaSource};
use danube_catalog::schema_warnings::stopped_producers;
use danube_core::{Compatibility, Fault, FaultKind, SubjectName};
use danube_schema::Verdict;
use danube_wire::proto::danube_schema as proto;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum attempts of a registration that conflicts with concurrent changes to its subject.
const ATTEMPTS_MAX: usize = 100;
/// Maximum number of compatibility violations listed in a registration error, which must fit in a
/// gRPC header. The dry-run check lists more.
const BREAKS_LISTED_MAX: usize = 8;
/// Maximum encoded size of a registration error in bytes; some clients accept only 8 KiB of
/// headers.
const REFUSAL_LEN_MAX: usize = 5_000;

pub async fn call(
    schemas: &Schemas,
    caller: Caller,
    request: proto::RegisterSchemaRequest,
) -> Result<proto::RegisterSchemaResponse, Fault> {
    let subject = SubjectName::parse(&request.subject)?;
    let schema_type = request.schema_type.parse()?;
    for _ in 0..ATTEMPTS_MAX {
        let view = schemas.catalog.view();
        let changes = view.schema_changes();
        let input = SchemaCheckInput {
            subject: subject.clone(),
            schema_type,
            definition: request.schema_definition.to_vec(),
            mode: None,
            levels: None,
            author: caller.restricted_principal(&schemas.access),
        };
        let result =
            schemas.work(&caller, move |compiled| check_definition(compiled, &view, input)).await?;
        let fingerprint = result.schema.fingerprint().as_str().to_owned();
        if let Some((id, version)) = result.same {
            return Ok(response(id.0, version, false, fingerprint));
        }
        if !result.verdict.is_compatible() {
            return Err(refused(&subject, &result));
        }
        let change = RegisterSchema {
            subject: subject.clone(),
            schema_type,
            definition: Arc::clone(&result.text),
            fingerprint: fingerprint.as_str().into(),
            references: result.references,
            description: request.description.as_str().into(),
            created_by: request.created_by.as_str().into(),
            tags: request.tags.clone(),
            by: caller.attribution(&request.created_by).chars().take(LABEL_LEN_MAX).collect(),
            expects: result.revision,
        };
        match schemas.catalog.commit_and_wait(change).await {
            Ok(Outcome::SchemaRegistered { id, version, is_new }) => {
                if is_new {
                    schemas.compiled.put(id, version, result.schema, result.text.len());
                    tracing::info!(%subject, %schema_type, version, "schema registered");
                }
                return Ok(response(id.0, version, is_new, fingerprint));
            }
            Ok(other) => {
                return Err(Fault::internal(format!(
                    "unexpected catalog response to registering a version: {other:?}"
                )));
            }
            // Retry only if a concurrent schema change explains the failure.
            Err(fault)
                if fault.kind == FaultKind::Retry
                    && schemas.catalog.view().schema_changes() != changes => {}
            Err(fault) => return Err(fault),
        }
    }
    Err(Fault::retry(format!(
        "schema subject `{subject}` was changed concurrently {ATTEMPTS_MAX} times in a row; try \
         again"
    )))
}

fn response(
    schema_id: u64,
    version: u32,
    is_new_version: bool,
    fingerprint: String,
) -> proto::RegisterSchemaResponse {
    proto::RegisterSchemaResponse { schema_id, version, is_new_version, fingerprint }
}

/// Checks a schema that a manifest declares, and returns what the planner needs to register it.
///
/// # Errors
/// The reason why the schema cannot be registered.
pub(crate) fn facts(
    compiled: &SchemaCache,
    catalog: &Catalog,
    subject: &SubjectName,
    source: &SchemaSource,
    mode: Option<Compatibility>,
) -> Result<SchemaFacts, Fault> {
    let input = SchemaCheckInput {
        subject: subject.clone(),
        schema_type: source.schema_type,
        definition: source.definition.clone().into_bytes(),
        mode,
        levels: None,
        // Applying a manifest needs a cluster-wide binding, which reaches every subject.
        author: None,
    };
    let result = check_definition(compiled, catalog, input)?;
    if result.verdict.is_compatible() {
        let stopped = match result.same {
            Some(_) => None,
            None => producers::stopped_by(compiled, catalog, subject, &result, |_| true),
        };
        let stopped = stopped
            .map(|stopped| stopped_producers(stopped.version, &stopped.why, &stopped.topics));
        let risks = result.verdict.warnings.iter().map(ToString::to_string);
        Ok(SchemaFacts {
            warnings: stopped.into_iter().chain(risks).collect(),
            fingerprint: result.schema.fingerprint().as_str().to_owned(),
            references: result.references,
            expects: result.revision,
            is_known: result.same.is_some(),
        })
    } else {
        Err(refused(subject, &result))
    }
}

/// Builds the error for an incompatible schema, listing as many violations as fit in a header.
fn refused(subject: &SubjectName, result: &SchemaCheckResult) -> Fault {
    let Verdict { breaks, .. } = &result.verdict;
    let mut text = format!(
        "schema subject `{subject}` requires {} compatibility, which the new version breaks \
         in {} {}",
        result.mode,
        breaks.len(),
        if breaks.len() == 1 { "place" } else { "places" },
    );
    let mut listed = 0;
    for found in breaks.iter().take(BREAKS_LISTED_MAX) {
        let line = format!("; {}) {found}", listed + 1);
        if header_len(&text) + header_len(&line) > REFUSAL_LEN_MAX {
            break;
        }
        text.push_str(&line);
        listed += 1;
    }
    if listed < breaks.len() {
        text.push_str(&format!(
            "; and {} more, which `danube ctl schemas check {}` lists",
            breaks.len() - listed,
            danube_core::text::shell_operand(subject.as_str())
        ));
    }
    Fault::precondition(text)
}

/// Returns an upper bound on the percent-encoded length of `text` in a gRPC header.
fn header_len(text: &str) -> usize {
    let len = |byte: u8| {
        if byte.is_ascii_alphanumeric() || b"-_.,:;/()[]".contains(&byte) { 1 } else { 3 }
    };
    text.bytes().map(len).sum()
}

impl Schemas {
    /// Computes the plan for applying a manifest, including compatibility checks of its schemas.
    ///
    /// # Errors
    /// `Exhausted` if the queue of schema work is full.
    pub async fn plan(
        &self,
        catalog: Arc<Catalog>,
        manifest: Manifest,
        options: PlanOptions,
        in_use: BTreeMap<ObjectKey, String>,
    ) -> Result<Plan, Fault> {
        // Only a caller with a cluster-wide role binding can plan a manifest, so these schema
        // checks count as administrative work, and not against the caller's own limit.
        self.work(&Caller::default(), move |compiled| {
            let mut check_schema =
                |catalog: &Catalog, subject: &SubjectName, source: &SchemaSource, mode| {
                    facts(compiled, catalog, subject, source, mode)
                };
            Ok(manifest::plan(&catalog, &manifest, &options, &in_use, &mut check_schema))
        })
        .await
    }
}
