//! `Queues/ListPartitions` and `Queues/Export`: what an exporter needs, with only `Consume`.
//!
//! Invariant: only an exporter's subscription is moved, so `Consume` cannot rewind other consumers.

use super::deps::QueueDeps;
use super::find_ready::PULLED_TOPICS_MAX;
use super::read;
use super::selection::Selection;
use danube_broker_access::guard::Caller;
use danube_broker_topics::IfMissing;
use danube_catalog::access::Permission;
use danube_catalog::{Catalog, Topic};
use danube_core::{Fault, Offset, Position, SubscriptionName, TopicName};
use danube_wire::proto::queue::{
    ExportRequest, ExportResponse, ListPartitionsRequest, ListPartitionsResponse, Partition,
};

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
            topic.seek(subscription.clone(), Offset(hold).clamp(bounds.start, bounds.next)).await?;
        }
        if has_messages {
            let budget = deps.access.shares().read_budget(caller.holder()).for_large_response();
            let from = Position::Offset(Offset(request.from));
            let batch = topic.read_available(from, limit, Some(&budget)).await?;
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
    if let Some(record) = topic.subscriptions.get(&subscription) {
        response.cursor = log.read_subscription(record.id, record.start, |of| of.cursor().0);
    }
    response.schema_subject = topic.schema_subject.clone().unwrap_or_default();
    if let Some(subject) = view.subject(&response.schema_subject)
        && let Some((version, _)) = subject.latest()
    {
        response.schema_id = subject.id.0;
        response.schema_version = version;
    }
    Ok(response)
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
