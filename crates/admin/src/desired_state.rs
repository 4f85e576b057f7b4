//! The compatible API's desired-state RPCs, implemented on top of manifest planning and apply.

use super::apply;
use crate::deps::AdminDeps;
use danube_broker_access::guard::Caller;
use danube_catalog::manifest::PROBLEMS_MAX;
use danube_core::Fault;
use danube_wire::proto::control::{
    ApplyManifestRequest, ApplyManifestResponse, ManifestFile, PlanItem,
};
use danube_wire::proto::danube_admin as proto;
use std::sync::Arc;

pub(super) async fn plan(
    deps: &Arc<AdminDeps>,
    caller: Caller,
    request: proto::PlanDesiredStateRequest,
) -> Result<proto::PlanDesiredStateResponse, Fault> {
    let native = manifest_request(request.manifest, request.prune, request.force_delete_non_empty);
    let native = ApplyManifestRequest { dry_run: true, ..native };
    let response = require_accepted(apply::call(deps, caller, native).await?)?;
    Ok(proto::PlanDesiredStateResponse {
        has_destructive_changes: response.items.iter().any(|item| item.action == "prune"),
        actions: response.items.iter().filter_map(action).collect(),
    })
}

pub(super) async fn apply(
    deps: &Arc<AdminDeps>,
    caller: Caller,
    request: proto::ApplyDesiredStateRequest,
) -> Result<proto::ApplyDesiredStateResponse, Fault> {
    let native = manifest_request(request.manifest, request.prune, request.force_delete_non_empty);
    let response = require_accepted(apply::call(deps, caller, native).await?)?;
    let done = response.items.iter().filter(|item| item.result == "done");
    let applied: Vec<_> = done.filter_map(action).collect();
    let failed = response.items.iter().find(|item| !item.error.is_empty());
    let message = match failed {
        None => format!("{} changes made", applied.len()),
        Some(item) => format!(
            "{} changes made; {} `{}` was not applied: {}; apply again",
            applied.len(),
            item.kind,
            item.name,
            item.error
        ),
    };
    Ok(proto::ApplyDesiredStateResponse { success: failed.is_none(), applied, message })
}

fn manifest_request(text: String, prune: bool, force: bool) -> ApplyManifestRequest {
    let files = vec![ManifestFile { name: "manifest".to_owned(), text }];
    ApplyManifestRequest { files, prune, force, ..ApplyManifestRequest::default() }
}

/// Returns the response unchanged, or an error if the manifest is invalid or its plan was refused.
fn require_accepted(response: ApplyManifestResponse) -> Result<ApplyManifestResponse, Fault> {
    if !response.problems.is_empty() {
        let problems = response.problems.iter().map(|problem| {
            let line = problem.line.map_or(String::new(), |line| format!("line {line}: "));
            format!("{line}{} {}", problem.entry, problem.why)
        });
        let problems = problems.collect::<Vec<_>>().join("; ");
        return Err(Fault::invalid(format!("the manifest cannot be applied: {problems}")));
    }
    if response.refused {
        let mut refused = response.items.iter().filter(|item| !item.why.is_empty());
        let named = refused.by_ref().take(PROBLEMS_MAX);
        let named = named.map(|item| format!("{} `{}`: {}", item.kind, item.name, item.why));
        let mut refused_items = named.collect::<Vec<_>>().join("; ");
        let others = refused.count();
        if others > 0 {
            refused_items += &format!("; and {others} more");
        }
        return Err(Fault::precondition(format!("nothing was changed: {refused_items}")));
    }
    Ok(response)
}

/// Converts a plan item to a desired-state action. Returns `None` for an unchanged object.
fn action(item: &PlanItem) -> Option<proto::DesiredStateAction> {
    let verb = match &*item.action {
        "prune" => "delete",
        "unchanged" => return None,
        other => other,
    };
    let fields = item.fields.iter().map(|change| {
        let text = |value: &Option<String>| value.clone().unwrap_or_else(|| "nothing".to_owned());
        format!("{} from {} to {}", change.field, text(&change.old), text(&change.new))
    });
    Some(proto::DesiredStateAction {
        kind: format!("{verb}_{}", item.kind),
        resource: item.name.clone(),
        details: fields.collect::<Vec<_>>().join(", "),
    })
}
