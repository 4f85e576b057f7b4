//! Deletes a topic with all its partitions, subscriptions and messages. Its dead-letter topic is
//! deleted too only if empty, because it may hold the only copy of a message.

use crate::deletion::Deletion;
use crate::deps::AdminDeps;
use danube_broker_access::guard::Caller;
use danube_catalog::Catalog;
use danube_catalog::change::DeleteTopic;
use danube_core::{Fault, TopicName};
use danube_wire::proto::{control, danube_admin as proto};
use std::sync::Arc;

/// Dead-letter topics that are remembered after they were deleted along with their topic.
const REMEMBERED_MAX: usize = 100_000;

pub(super) async fn call(
    deps: &Arc<AdminDeps>,
    caller: Caller,
    request: proto::TopicRequest,
) -> Result<proto::TopicResponse, Fault> {
    let name = TopicName::parse(&request.name)?;
    if was_deleted_with_source(deps, &name) {
        return Ok(proto::TopicResponse { success: true });
    }
    let mut deletion = Deletion::default();
    deletion.prepare(deps, &name, None).await?;
    delete(deps, caller, name, deletion).await
}

/// Deletes a topic, and drops the deferred tasks and child tasks that it has not published yet.
pub(super) async fn force(
    deps: &Arc<AdminDeps>,
    caller: Caller,
    request: control::ForceDeleteTopicRequest,
) -> Result<control::ForceDeleteTopicResponse, Fault> {
    delete(deps, caller, TopicName::parse(&request.name)?, Deletion::default()).await?;
    Ok(control::ForceDeleteTopicResponse {})
}

async fn delete(
    deps: &Arc<AdminDeps>,
    caller: Caller,
    name: TopicName,
    deletion: Deletion,
) -> Result<proto::TopicResponse, Fault> {
    let dlq = dedicated_dead_letter_topic(&deps.catalog.view(), &name);
    let change = DeleteTopic { name: name.clone() };
    // After the commit the topic cannot be loaded again, and its owner unloads it.
    let command = deps.access.command_of(change, &caller)?.by(caller.attribution(""));
    deletion.commit(deps, command).await?;
    tracing::info!(topic = %name, "topic deleted");
    if let Some(dlq) = dlq
        && deps.topics.remove_if_empty(&dlq, caller.attribution("")).await?
    {
        tracing::info!(topic = %dlq, "deleted the empty dead-letter topic");
        remember(deps, dlq);
    }
    Ok(proto::TopicResponse { success: true })
}

/// Awaits the deletion of `name` at its owner, and remembers the topic's dead-letter topic at this
/// broker too. If that was deleted along with it, the client's later call to delete it has no owner
/// to go to, and is handled here.
pub(super) async fn remembering<E>(
    deps: &AdminDeps,
    name: &str,
    routed: impl Future<Output = Result<proto::TopicResponse, E>>,
) -> Result<proto::TopicResponse, E> {
    let Some(name) = TopicName::parse(name).ok().filter(|_| deps.catalog.in_cluster()) else {
        return routed.await;
    };
    let dlq = dedicated_dead_letter_topic(&deps.catalog.view(), &name);
    let response = routed.await?;
    if name.is_dead_letter() {
        // Remove all entries for this dead-letter topic from `deleted_with_source`. It may be
        // listed although it outlived its source topic, or listed twice if this broker owned that
        // topic.
        deps.state.deleted_with_source.lock().retain(|entry| *entry != name);
    }
    if let Some(dlq) = dlq {
        remember(deps, dlq);
    }
    Ok(response)
}

fn remember(deps: &AdminDeps, dlq: TopicName) {
    let mut deleted = deps.state.deleted_with_source.lock();
    if deleted.len() == REMEMBERED_MAX {
        deleted.pop_front();
    }
    deleted.push_back(dlq);
}

/// Returns true, once, for a dead-letter topic that was deleted along with its source topic. The
/// first release kept such topics, so scripts written for it delete both in turn.
fn was_deleted_with_source(deps: &AdminDeps, name: &TopicName) -> bool {
    if !name.is_dead_letter() || !deps.catalog.view().partitions(name).is_empty() {
        return false;
    }
    let mut deleted = deps.state.deleted_with_source.lock();
    let at = deleted.iter().rposition(|entry| entry == name);
    at.and_then(|at| deleted.remove(at)).is_some()
}

/// Returns the topic's dedicated dead-letter topic, or `None` if it has none or uses a custom one.
fn dedicated_dead_letter_topic(view: &Catalog, name: &TopicName) -> Option<TopicName> {
    let partitions = view.partitions(name);
    let first = view.topic(partitions.first()?)?;
    first.dead_letter_topic(name).filter(|dlq| name.dead_letter().is_ok_and(|own| own == *dlq))
}
