//! Attaches a consumer on the broker that owns its topic. If the request covers several topics,
//! lists them instead.

use super::deps::QueueDeps;
use super::find_ready::PULLED_TOPICS_MAX;
use super::selection::Selection;
use super::{Attach, Attached, PullSource};
use danube_broker_access::guard::{CallContext, Caller};
use danube_broker_access::workers::{Client, Protocol};
use danube_catalog::access::Permission;
use danube_core::{Fault, TopicName};

pub(super) async fn at_owner(
    deps: &QueueDeps,
    context: &CallContext,
    caller: Caller,
    request: Attach,
) -> Result<Attached, Fault> {
    let PullSource::Topic(name) = request.source.clone() else {
        return list(deps, &caller, &request.source);
    };
    deps.catalog.catch_up_if_missing(&name).await;
    let partitions = deps.catalog.view().partitions(&name);
    if partitions.iter().any(|partition| *partition != name) {
        return list(deps, &caller, &request.source);
    }
    if partitions.is_empty()
        && let Some(delivery) = request.create_as
        && caller.check(&deps.access, Permission::Produce, &name).is_ok()
    {
        deps.create_topic(&name, Some(delivery)).await?;
    }
    let client =
        Client::of(Protocol::Http, caller.holder(), &context.headers, context.peer.as_ref());
    deps.attached.attach(caller, client, name, request).await.map(Attached::Handle)
}

fn list(deps: &QueueDeps, caller: &Caller, source: &PullSource) -> Result<Attached, Fault> {
    let selection = Selection::parse(&source.to_string())?;
    let view = deps.catalog.view();
    let topics: Vec<TopicName> = selection
        .all(&view)
        .filter(|name| caller.check(&deps.access, Permission::Consume, name).is_ok())
        .take(PULLED_TOPICS_MAX + 1)
        .cloned()
        .collect();
    if topics.len() > PULLED_TOPICS_MAX {
        return Err(Fault::precondition(format!(
            "`{source}` matches more than {PULLED_TOPICS_MAX} topics; use a narrower pattern"
        )));
    }
    Ok(Attached::Topics(topics))
}
