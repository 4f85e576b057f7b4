//! Exports the catalog as a manifest and lists drift from applied manifests.

use crate::deps::AdminDeps;
use danube_catalog::manifest::{self, DriftKind, FieldChange};
use danube_core::secret::redact_url;
use danube_core::{Fault, NamespaceName};
use danube_wire::proto::control;
use serde_json::Value;
use std::collections::BTreeSet;

pub(super) async fn export(
    deps: &AdminDeps,
    request: control::ExportManifestRequest,
) -> Result<control::ExportManifestResponse, Fault> {
    let namespaces = request.namespaces.iter();
    let only: BTreeSet<NamespaceName> = namespaces
        .map(|name| super::existing_namespace(deps, name))
        .collect::<Result<_, Fault>>()?;
    let owner = request.owner.unwrap_or_else(|| "apply".to_owned());
    let text = manifest::export(&deps.catalog.view(), &only, &owner);
    Ok(control::ExportManifestResponse { text })
}

pub(super) async fn drift(
    deps: &AdminDeps,
    request: control::ListDriftRequest,
) -> Result<control::ListDriftResponse, Fault> {
    let view = deps.catalog.view();
    if let Some(owner) = &request.owner
        && view.applied_by(owner).is_none()
    {
        let owners: Vec<&str> = view.owners().map(|(owner, _)| owner).collect();
        let owner_list = if owners.is_empty() { "none".to_owned() } else { owners.join(", ") };
        return Err(Fault::not_found(format!(
            "owner `{}` has applied no manifest; known owners: {owner_list}",
            owner.escape_debug()
        )));
    }
    let drift = manifest::drift(&view, request.owner.as_deref()).into_iter().map(|found| {
        let (how, fields) = match found.how {
            DriftKind::Changed(fields) => ("changed", fields),
            DriftKind::Missing => ("missing", Vec::new()),
            DriftKind::Unmanaged => ("unmanaged", Vec::new()),
        };
        control::Drift {
            owner: found.owner,
            kind: found.object.kind().to_owned(),
            name: found.object.name(),
            how: how.to_owned(),
            fields: fields.into_iter().map(field).collect(),
            changed_at: found.last.as_ref().map(|line| line.at.0),
            changed_by: found.last.as_ref().map(|line| line.by.clone()),
            change: found.last.map(|line| line.change),
        }
    });
    let warnings = manifest::reverted_schemas(&view, request.owner.as_deref());
    Ok(control::ListDriftResponse { drift: drift.collect(), warnings })
}

/// Converts a field of a plan or of drift for the wire, without the credentials of endpoints.
pub(super) fn field(change: FieldChange) -> control::FieldChange {
    let is_endpoint = matches!(&*change.field, "options.endpoint" | "endpoints");
    let text = |value: Value| if is_endpoint { redact_endpoints(value) } else { value }.to_string();
    control::FieldChange {
        field: change.field,
        old: change.old.map(text),
        new: change.new.map(text),
    }
}

fn redact_endpoints(value: Value) -> Value {
    match value {
        Value::String(url) => redact_url(&url).into(),
        Value::Array(urls) => urls.into_iter().map(redact_endpoints).collect(),
        other => other,
    }
}
