//! Lists, creates and deletes namespaces, and reports their topics and policies.

use crate::deps::AdminDeps;
use danube_broker_access::guard::Caller;
use danube_catalog::change::{Change, CreateNamespace, DeleteNamespace};
use danube_core::{Fault, NamespaceName};
use danube_wire::proto::danube_admin as proto;
use std::collections::BTreeMap;

pub(super) async fn list(
    deps: &AdminDeps,
    caller: Caller,
    _: proto::Empty,
) -> Result<proto::NamespaceListResponse, Fault> {
    let view = deps.catalog.view();
    let visible =
        view.namespaces().filter(|(name, _)| caller.may_see_namespace(&deps.access, &view, name));
    let namespaces = visible.map(|(name, _)| name.to_string()).collect();
    Ok(proto::NamespaceListResponse { namespaces })
}

pub(super) async fn topics(
    deps: &AdminDeps,
    request: proto::NamespaceRequest,
) -> Result<proto::TopicListResponse, Fault> {
    let namespace = super::existing_namespace(deps, &request.name)?;
    let view = deps.catalog.view();
    let topics = view.topics_in(&namespace).map(|(name, _)| name.to_string()).collect();
    Ok(proto::TopicListResponse { topics })
}

pub(super) async fn policies(
    deps: &AdminDeps,
    request: proto::NamespaceRequest,
) -> Result<proto::PolicyResponse, Fault> {
    let namespace = super::existing_namespace(deps, &request.name)?;
    // The compatible API expects one number per effective limit, with 0 for unlimited.
    let policies = super::namespace_policies::effective(deps, &namespace);
    let policies: BTreeMap<&str, u32> =
        policies.into_iter().map(|(limit, setting)| (limit.as_str(), setting.value)).collect();
    let policies = serde_json::to_string(&policies).expect("plain data with text keys is JSON");
    Ok(proto::PolicyResponse { policies })
}

pub(super) async fn create(
    deps: &AdminDeps,
    caller: Caller,
    request: proto::NamespaceRequest,
) -> Result<proto::NamespaceResponse, Fault> {
    let name = NamespaceName::parse(&request.name)?;
    let change = Change::CreateNamespace(CreateNamespace { name: name.clone() });
    deps.access.commit_and_wait_as(change, &caller).await?;
    tracing::info!(namespace = %name, "namespace created");
    Ok(proto::NamespaceResponse { success: true })
}

pub(super) async fn delete(
    deps: &AdminDeps,
    caller: Caller,
    request: proto::NamespaceRequest,
) -> Result<proto::NamespaceResponse, Fault> {
    let name = NamespaceName::parse(&request.name)?;
    let change = Change::DeleteNamespace(DeleteNamespace { name: name.clone() });
    deps.access.commit_and_wait_as(change, &caller).await?;
    tracing::info!(namespace = %name, "namespace deleted");
    Ok(proto::NamespaceResponse { success: true })
}
