//! Creates a topic, plain or partitioned, with or without an intent.

use super::topic_replication;
use crate::deps::AdminDeps;
use danube_broker_access::guard::Caller;
use danube_catalog::TopicOverrides;
use danube_catalog::change::{Change, ConfigureTopic, CreateTopic, Outcome};
use danube_core::intent::Persistence;
use danube_core::{Delivery, Fault, Intent, TopicName};
use danube_wire::convert;
use danube_wire::proto::{control, danube_admin as proto};

pub(super) async fn plain(
    deps: &AdminDeps,
    caller: Caller,
    request: proto::NewTopicRequest,
) -> Result<proto::TopicResponse, Fault> {
    let name = TopicName::parse(&request.name)?;
    let (intent, delivery) = strategy(&name, request.intent, request.dispatch_strategy)?;
    let change = CreateTopic {
        name,
        partitions: None,
        intent,
        delivery,
        schema_subject: request.schema_subject,
        dead_letter_topic: None,
        implicit: false,
    };
    let change = change.or_intent(&deps.catalog.view(), deps.default_intent);
    create(deps, &caller, change).await?;
    Ok(proto::TopicResponse { success: true })
}

pub(super) async fn partitioned(
    deps: &AdminDeps,
    caller: Caller,
    request: proto::PartitionedTopicRequest,
) -> Result<proto::TopicResponse, Fault> {
    let name = TopicName::parse(&request.base_name)?;
    let (intent, delivery) = strategy(&name, request.intent, request.dispatch_strategy)?;
    let change = CreateTopic {
        name,
        partitions: Some(request.partitions),
        intent,
        delivery,
        schema_subject: request.schema_subject,
        dead_letter_topic: None,
        implicit: false,
    };
    let change = change.or_intent(&deps.catalog.view(), deps.default_intent);
    create(deps, &caller, change).await?;
    Ok(proto::TopicResponse { success: true })
}

/// Resolves the intent and delivery mode of a compatible API request. That API cannot omit the
/// dispatch strategy, so its default value, `NonReliable`, counts as unset when an intent is given.
fn strategy(
    name: &TopicName,
    intent: Option<String>,
    strategy: i32,
) -> Result<(Option<Intent>, Delivery), Fault> {
    let requested = convert::delivery(strategy)?;
    let requested =
        Some(requested).filter(|requested| intent.is_none() || *requested == Delivery::Reliable);
    resolve_delivery(name, intent.as_deref().map(Intent::parse).transpose()?, requested)
}

/// Resolves a topic's delivery mode from its intent and the requested mode. Fails if the two
/// conflict.
fn resolve_delivery(
    name: &TopicName,
    intent: Option<Intent>,
    requested: Option<Delivery>,
) -> Result<(Option<Intent>, Delivery), Fault> {
    let implied = intent.map(|intent| intent.expand(name).delivery);
    if let (Some(intent), Some(implied), Some(requested)) = (intent, implied, requested)
        && implied != requested
    {
        return Err(Fault::invalid(format!(
            "intent `{intent}` means delivery {}, but {} was requested; omit one of them",
            implied.as_str(),
            requested.as_str()
        )));
    }
    Ok((intent, implied.or(requested).unwrap_or(Delivery::NonReliable)))
}

pub(super) async fn with_intent(
    deps: &AdminDeps,
    caller: Caller,
    request: control::CreateTopicRequest,
) -> Result<control::CreateTopicResponse, Fault> {
    let name = TopicName::parse(&request.name)?;
    let requested = request.delivery.as_deref().map(convert::parse_delivery).transpose()?;
    // An explicit delivery mode suppresses the default intent.
    let default = deps.default_intent.or(deps.catalog.view().declared_intent());
    let default = default.filter(|_| requested.is_none());
    let intent = request.intent.as_deref().map(Intent::parse).transpose()?.or(default);
    let (intent, delivery) = resolve_delivery(&name, intent, requested)?;
    let level = request.persistence.as_deref().map(Persistence::parse).transpose()?;
    if let Some(level) = level {
        deps.catalog.view().check_persistence(level, delivery)?;
    }
    let change = CreateTopic {
        name: name.clone(),
        partitions: request.partitions,
        intent,
        delivery,
        schema_subject: request.schema_subject,
        dead_letter_topic: None,
        implicit: false,
    };
    let ordered = request.ordered.then_some(true);
    let set = TopicOverrides { persistence: level, ordered, ..TopicOverrides::default() };
    let configure = ConfigureTopic { topic: name.clone(), set, clear: Vec::new() };
    if request.ordered {
        if delivery == Delivery::NonReliable {
            return Err(Fault::precondition(
                "a topic that stores no messages cannot be ordered; give it an intent such as \
                 audit_log or event_stream",
            ));
        }
        configure.check_order()?;
    }
    let topics = create(deps, &caller, change).await?;
    if !configure.set.is_empty() {
        deps.access.commit_and_wait_as(configure, &caller).await?;
    }
    let replication_warning = topic_replication::warning(&deps.catalog.view(), &name);
    Ok(control::CreateTopicResponse { topics, replication_warning })
}

/// Commits the topic to the catalog and returns the names of all topics created, including
/// partitions and the dead-letter topic.
async fn create(
    deps: &AdminDeps,
    caller: &Caller,
    change: CreateTopic,
) -> Result<Vec<String>, Fault> {
    let change = Change::CreateTopic(change);
    let outcome = deps.access.commit_and_wait_as(change, caller).await?;
    let Outcome::TopicCreated { created, dead_letter } = outcome else { return Ok(Vec::new()) };
    let names: Vec<String> =
        created.iter().chain(&dead_letter).map(|topic| topic.name.to_string()).collect();
    tracing::info!(topics = ?names, "topic created");
    Ok(names)
}
