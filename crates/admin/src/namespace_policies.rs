//! Gets and sets the limits that apply to a namespace's topics.

use crate::deps::AdminDeps;
use danube_broker_access::guard::Caller;
use danube_catalog::change::SetNamespacePolicies;
use danube_catalog::settings::{LIMITS, Limit, Limits, Setting};
use danube_core::{Fault, NamespaceName};
use danube_wire::proto::control;
use std::sync::Arc;

pub(super) async fn get(
    deps: &AdminDeps,
    request: control::GetNamespacePoliciesRequest,
) -> Result<control::GetNamespacePoliciesResponse, Fault> {
    let namespace = super::existing_namespace(deps, &request.namespace)?;
    Ok(policies_response(deps, &namespace))
}

pub(super) async fn set(
    deps: &Arc<AdminDeps>,
    caller: Caller,
    request: control::SetNamespacePoliciesRequest,
) -> Result<control::GetNamespacePoliciesResponse, Fault> {
    let namespace = super::existing_namespace(deps, &request.namespace)?;
    let named = |(name, value): (String, u32)| Ok::<_, Fault>((Limit::parse(&name)?, value));
    let change = SetNamespacePolicies {
        namespace: namespace.clone(),
        set: request.set.into_iter().map(named).collect::<Result<Limits, Fault>>()?,
        clear: request.clear.iter().map(|name| Limit::parse(name)).collect::<Result<_, Fault>>()?,
    };
    deps.access.commit_and_wait_as(change, &caller).await?;
    tracing::info!(%namespace, "namespace policies set");
    Ok(policies_response(deps, &namespace))
}

fn policies_response(
    deps: &AdminDeps,
    namespace: &NamespaceName,
) -> control::GetNamespacePoliciesResponse {
    let policies = effective(deps, namespace).into_iter();
    let policies = policies.map(|(limit, setting)| control::ExplainedSetting {
        subscription: None,
        name: limit.as_str().to_owned(),
        value: match setting.value {
            0 => "no limit".to_owned(),
            value => value.to_string(),
        },
        unit: limit.unit().to_owned(),
        origin: setting.origin.as_str().to_owned(),
    });
    control::GetNamespacePoliciesResponse { policies: policies.collect() }
}

/// Returns the effective limits for a topic in the namespace that has no overrides.
pub(super) fn effective(deps: &AdminDeps, name: &NamespaceName) -> Vec<(Limit, Setting<u32>)> {
    let view = deps.catalog.view();
    let policy_of = |limit| view.namespace_policy(name, limit, deps.catalog.defaults());
    LIMITS.into_iter().map(|limit| (limit, policy_of(limit))).collect()
}
