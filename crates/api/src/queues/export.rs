//! `Queues/ListPartitions` and `Queues/Export`: what an exporter needs, with only `Consume`.
//!
//! Invariant: only an exporter's subscription is changed, so `Consume` cannot rewind other
//! consumers.

use super::deps::QueueDeps;
use super::find_ready::PULLED_TOPICS_MAX;
use super::read;
use super::selection::Selection;
use danube_broker_access::guard::Caller;
use danube_broker_topics::IfMissing;
use danube_broker_topics::topic::TopicHandle;
use danube_catalog::access::Permission;
use danube_catalog::change::DeleteSubscription;
use danube_catalog::{Catalog, Topic};
use danube_core::delivery::Progress;
use danube_core::{Fault, FaultKind, Offset, Position, SubscriptionName, TopicName};
use danube_store::TopicLog;
use danube_wire::proto::queue::{
    ExportRequest, ExportResponse, ListPartitionsRequest, ListPartitionsResponse, Partition,
};
use std::collections::BTreeMap;

pub(super) async fn list(
    deps: &QueueDeps,
    caller: Caller,
    request: ListPartitionsRequest,
) -> Result<ListPartitionsResponse, Fault> {
    let selection = Selection::parse(&request.topic)?;
    let check = |name: &TopicName| caller.check(&deps.access, Permission::Consume, name);
    if !selection.is_pattern() {
        let name = TopicName::parse(&request.topic)?;
        check(&name)?;
        deps.catalog.catch_up_if_missing(&name).await;
        if let Some(topic) = deps.catalog.view().topic(&name) {
            return Ok(ListPartitionsResponse { partitions: vec![identify(&name, topic)] });
        }
    }
    let view = deps.catalog.view();
    let partitions: Vec<Partition> = selection
        .between(&view, None, None)
        .filter(|(name, _)| check(name).is_ok())
        .take(PULLED_TOPICS_MAX + 1)
        .map(|(name, topic)| identify(name, topic))
        .collect();
    if partitions.len() > PULLED_TOPICS_MAX {
        return Err(Fault::precondition(format!(
            "`{}` matches more than {PULLED_TOPICS_MAX} topics; use a narrower pattern",
            request.topic
        )));
    }
    Ok(ListPartitionsResponse { partitions })
}

pub(super) async fn call(
    deps: &QueueDeps,
    caller: Caller,
    request: ExportRequest,
) -> Result<ExportResponse, Fault> {
    let partition = request.partition.unwrap_or_default();
    let name = TopicName::parse(&partition.topic)?;
    let limit = read::limit(Some(request.max).filter(|max| *max > 0))?;
    let subscription = SubscriptionName::parse(&request.subscription)?;
    if !subscription.is_export() {
        return Err(Fault::invalid(format!(
            "an export cannot use subscription `{subscription}`; use `lakehouse` or \
             `lakehouse.NAME`"
        )));
    }
    if !find(&deps.catalog.view(), &name, &partition)?.is_for_export(&subscription) {
        return Err(Fault::precondition(format!(
            "subscription `{subscription}` of topic `{name}` has had consumers, so an export must \
             not move it; delete it, or set `broker.subscription` to another `lakehouse.NAME`"
        )));
    }
    let log = deps.topics.log_of(&name, find(&deps.catalog.view(), &name, &partition)?)?;
    deps.topics.prepare_pull(&name, &subscription, IfMissing::CreateAtEarliest).await?;
    let mut response = ExportResponse { next: request.from, ..ExportResponse::default() };
    let has_messages = request.max > 0 && request.from < log.end().0;
    // Polling an idle topic must not keep it loaded.
    if has_messages || request.hold.is_some() {
        let topic = deps.topics.get_by_id(log.id()).await?.ok_or_else(|| deleted(&name))?;
        if let Some(hold) = request.hold {
            let bounds = log.bounds();
            let hold = Offset(hold).clamp(bounds.start, bounds.next);
            let hold = past_copies(&topic, &log, hold).await?;
            topic.seek(subscription.clone(), hold).await?;
            if request.takes_over {
                delete_shared_subscription(deps, &name, &subscription, &log, hold).await?;
                response.has_taken_over = true;
            }
        }
        if has_messages {
            let budget = deps.access.shares().read_budget(caller.holder()).for_large_response();
            let from = Offset(request.from);
            let batch = topic.read_available(Position::Offset(from), limit, Some(&budget)).await?;
            // The exporter commits nothing for copies, so it would not move past the last ones.
            let has_only_copies = batch.records.is_empty() && log.count_in(from..batch.next) > 0;
            if has_only_copies && cursor(deps, &name, &subscription, &log) == Some(from) {
                topic.seek(subscription.clone(), batch.next).await?;
            }
            response.next = batch.next.0;
            response.messages = super::wire::encode_stored(read::messages(&name, batch)?);
        }
    }
    let view = deps.catalog.view();
    let bounds = log.bounds();
    let topic = find(&view, &name, &partition)?;
    response.start = bounds.start.0;
    response.end = bounds.next.0;
    let gaps = log.gaps_after(bounds.start);
    response.gaps = gaps.iter().map(|gap| (gap.start.0, gap.end.0)).collect();
    response.cursor = cursor(deps, &name, &subscription, &log).unwrap_or_default().0;
    response.schema_subject = topic.schema_subject.clone().unwrap_or_default();
    if let Some(subject) = view.subject(&response.schema_subject)
        && let Some((version, _)) = subject.latest()
    {
        response.schema_id = subject.id.0;
        response.schema_version = version;
    }
    Ok(response)
}

/// Returns `from`, or the offset after the replayed copies that begin there. They are not exported,
/// so they must not count as lag or hold retention.
async fn past_copies(topic: &TopicHandle, log: &TopicLog, from: Offset) -> Result<Offset, Fault> {
    let batch = topic.read_available(Position::Offset(from), read::limit(Some(1))?, None).await?;
    let next = batch.records.first().map_or(batch.next, |(offset, _)| *offset);
    Ok(if from < next && log.count_in(from..next) > 0 { next } else { from })
}

/// Deletes the subscription `lakehouse` of a partition, which `successor` replaces from `hold` on.
/// One that is further ahead belongs to another table, and stays.
async fn delete_shared_subscription(
    deps: &QueueDeps,
    name: &TopicName,
    successor: &SubscriptionName,
    log: &TopicLog,
    hold: Offset,
) -> Result<(), Fault> {
    let shared = SubscriptionName::parse(SubscriptionName::EXPORT)?;
    let is_replaced = shared != *successor
        && deps.catalog.view().topic(name).is_some_and(|topic| topic.is_for_export(&shared))
        && cursor(deps, name, &shared, log).is_some_and(|cursor| cursor <= hold);
    if !is_replaced {
        return Ok(());
    }
    let delete =
        DeleteSubscription { topic: name.clone(), subscription: shared, ends: BTreeMap::new() };
    match deps.catalog.commit(delete).await {
        // Another table has been faster.
        Err(fault) if fault.kind == FaultKind::NotFound => Ok(()),
        result => result.map(drop),
    }
}

fn cursor(
    deps: &QueueDeps,
    name: &TopicName,
    subscription: &SubscriptionName,
    log: &TopicLog,
) -> Option<Offset> {
    let view = deps.catalog.view();
    let record = view.subscription(name, subscription)?;
    Some(log.read_subscription(record.id, record.start, Progress::cursor))
}

fn identify(name: &TopicName, topic: &Topic) -> Partition {
    Partition {
        topic: name.to_string(),
        topic_id: topic.export_id().0,
        created_at: topic.created_at.0,
    }
}

fn find<'a>(view: &'a Catalog, name: &TopicName, wanted: &Partition) -> Result<&'a Topic, Fault> {
    view.topic(name).filter(|topic| identify(name, topic) == *wanted).ok_or_else(|| deleted(name))
}

fn deleted(name: &TopicName) -> Fault {
    Fault::not_found(format!("topic `{name}` was deleted"))
}
