//! The SQS actions that create and change queues.
//!
//! Invariant: an action with several catalog changes tries them all before it commits the first, so
//! a refusal changes nothing. Only an outage or a concurrent change can stop it halfway.

use super::address::{is_fifo, topic_of_name};
use super::adoption;
use super::call::{Call, LOOKUP};
use super::error::{ErrorCode, SqsError, invalid, missing};
use super::labels::{LabelChange, is_tag};
use super::params::{Params, TextMap};
use super::queue::SUBSCRIPTION;
use super::queue_attributes::{
    AttributeChange, DEDUP_SCOPE, LAST_MODIFIED, default_policy, fifo_mismatch,
};
use crate::backend::Backend;
use danube_broker_access::guard::CallContext;
use danube_broker_telemetry::Clock;
use danube_catalog::TopicOverrides;
use danube_catalog::access::{Access, of_method};
use danube_catalog::change::{
    Change, ConfigureTopic, CreateSubscription, CreateTopic, SetFailurePolicy,
};
use danube_core::{Delivery, FailurePolicy, Fault, FaultKind, Intent, SubscriptionType, TopicName};
use danube_wire::convert::to_admin_failure_policy;
use danube_wire::proto::control::{
    ConfigureTopicRequest, CreateSubscriptionRequest, CreateTopicRequest,
};
use danube_wire::proto::danube_admin::SetSubscriptionFailurePolicyRequest;
use serde_json::{Value, json};

const CREATE: &Access = &of_method("Control", "create_topic");
pub(super) const CONFIGURE: &Access = &of_method("Control", "configure_topic");

/// Handles `CreateQueue`. If the queue exists, the caller needs only the `Lookup` permission,
/// because many applications call `CreateQueue` at each start.
pub(super) async fn create(call: &Call<'_>, mut params: Params) -> Result<Value, SqsError> {
    let topic = topic_of_name(call.namespace, &params.required("QueueName")?)?;
    let given = params.text_map("Attributes")?;
    let tags = LabelChange::of_tags(params.text_map("tags")?)?;
    if let Some(queue) = call.find_latest(LOOKUP, &topic).await? {
        let change = AttributeChange::parse(&topic, queue.policy().clone(), &given)?;
        if let Some(name) = change.difference(&queue) {
            return Err(ErrorCode::QueueNameExists.because(format!(
                "queue `{}` exists with another `{name}`; change it with SetQueueAttributes",
                topic.topic()
            )));
        }
    } else if is_fifo(&topic) && !given.contains_key("FifoQueue") {
        return Err(fifo_mismatch());
    } else {
        create_missing(
            call,
            &topic,
            AttributeChange::parse(&topic, default_policy(), &given)?,
            tags,
        )
        .await?;
    }
    Ok(json!({ "QueueUrl": call.url(&topic) }))
}

/// Creates a queue's topic, settings and subscription. The subscription comes last, so that the
/// queue becomes visible only with all its settings. A repeated request completes an interrupted
/// one.
async fn create_missing(
    call: &Call<'_>,
    topic: &TopicName,
    change: AttributeChange,
    mut labels: LabelChange,
) -> Result<(), SqsError> {
    let control = &call.backend.admin;
    let view = call.backend.catalog.view();
    let adopted = view.partitions(topic).first().and_then(|first| view.topic(first));
    let current = adopted.map_or_else(TopicOverrides::default, |topic| (*topic.overrides).clone());
    for (name, value) in &change.stored {
        labels.set_attribute(&current.labels, name, value);
    }
    let was_deleted = adoption::was_deleted(&current.labels);
    if adopted.is_some() {
        adoption::mark_adopted(&mut labels, &current.labels);
    }
    labels.fit(&current.labels)?;
    if is_fifo(topic) {
        let kept = if was_deleted { &TextMap::new() } else { &current.labels };
        adoption::check_dedup_scope(&view, topic, &change.stored, kept)?;
    }
    check_redrive_target(call, &change.policy).await?;
    let mut settings = TextMap::from([("lease_max".to_owned(), "12h".to_owned())]);
    let mut kind = SubscriptionType::Shared;
    if is_fifo(topic) {
        settings.insert("dedup_window".to_owned(), "5m".to_owned());
        kind = SubscriptionType::KeyShared;
    }
    // These settings would reach an adopted topic's other subscriptions. Only brokers below catalog
    // level 23 need them there.
    let keeps_settings = adopted.is_some() && view.has_safe_defaults();
    settings.retain(|name, _| !keeps_settings && !current.queue.contains_key(name));
    if was_deleted {
        settings.extend(adoption::without_retention(&view, topic));
    }
    settings.extend(adoption::retention_setting(&view, topic, &change.stored));
    let mut changes = Vec::from_iter(adopted.is_none().then(|| topic_change(topic)));
    changes.push(policy_change(topic, &change.policy));
    changes.push(settings_change(topic, &labels, &settings));
    changes.push(subscription_change(topic, kind));
    created(call.check_changes(CREATE, topic, &view, changes).await)?;
    if adopted.is_none() {
        let request = CreateTopicRequest {
            name: topic.to_string(),
            intent: Some("task_queue".to_owned()),
            ..Default::default()
        };
        created(
            control.create_topic(&call.credentials, request).await.map_err(Fault::from).map(drop),
        )?;
    }
    set_policy(call, topic, &change.policy).await?;
    // The broker may have just created the topic, for a dead letter.
    call.backend.catalog.catch_up().await;
    let view = call.backend.catalog.view();
    if let Some(mode) = adoption::sync_mode(&view, topic) {
        let request = ConfigureTopicRequest {
            topic: topic.to_string(),
            wal_sync_mode: Some(mode),
            ..Default::default()
        };
        control.configure_topic(&call.credentials, request).await.map_err(Fault::from)?;
    }
    configure(call.backend, &call.credentials, topic, labels, settings).await?;
    let request = CreateSubscriptionRequest {
        topic: topic.to_string(),
        subscription: SUBSCRIPTION.to_string(),
        r#type: Some(kind.as_str().to_owned()),
        position: adoption::start_position(&view, topic),
        ..Default::default()
    };
    created(
        control
            .create_subscription(&call.credentials, request)
            .await
            .map_err(Fault::from)
            .map(drop),
    )
}

/// Converts the result of creating a topic or subscription. `AlreadyExists` is a success, since a
/// concurrent request may have won. `NotFound`, such as for a missing namespace, becomes an invalid
/// parameter instead of a missing queue.
fn created(result: Result<(), Fault>) -> Result<(), SqsError> {
    match result {
        Err(fault) if fault.kind == FaultKind::AlreadyExists => Ok(()),
        Err(fault) if fault.kind == FaultKind::NotFound => Err(invalid(fault.message)),
        result => Ok(result?),
    }
}

pub(super) async fn set_attributes(call: &Call<'_>, mut params: Params) -> Result<Value, SqsError> {
    let queue = call.latest_queue(CONFIGURE, &mut params).await?;
    let given = params.text_map("Attributes")?;
    let change = AttributeChange::parse(&queue.topic, queue.policy().clone(), &given)?;
    let mut labels = LabelChange::default();
    for (name, value) in &change.stored {
        labels.set_attribute(queue.labels(), name, value);
    }
    labels.set_attribute(queue.labels(), LAST_MODIFIED, &(Clock::wall().0 / 1_000).to_string());
    labels.fit(queue.labels())?;
    if is_fifo(&queue.topic) && DEDUP_SCOPE.text(queue.labels()) != "queue" {
        adoption::check_dedup_scope(&queue.view, &queue.topic, &change.stored, queue.labels())?;
    }
    if given.contains_key("RedrivePolicy") {
        check_redrive_target(call, &change.policy).await?;
    }
    let settings = adoption::retention_setting(&queue.view, &queue.topic, &change.stored);
    if change.policy != *queue.policy() {
        let changes = vec![
            policy_change(&queue.topic, &change.policy),
            settings_change(&queue.topic, &labels, &settings),
        ];
        call.check_changes(CONFIGURE, &queue.topic, &queue.view, changes).await?;
        set_policy(call, &queue.topic, &change.policy).await?;
    }
    configure(call.backend, &call.credentials, &queue.topic, labels, settings).await?;
    // Wait until this broker's catalog replica has the new attributes, so that they apply to the
    // client's next send through this broker.
    call.backend.catalog.catch_up().await;
    Ok(json!({}))
}

pub(super) async fn tag(call: &Call<'_>, mut params: Params) -> Result<Value, SqsError> {
    let queue = call.latest_queue(CONFIGURE, &mut params).await?;
    let mut labels = LabelChange::of_tags(params.text_map("Tags")?)?;
    if labels.set.is_empty() {
        return Err(missing("Tags"));
    }
    labels.fit(queue.labels())?;
    configure(call.backend, &call.credentials, &queue.topic, labels, TextMap::new()).await?;
    Ok(json!({}))
}

pub(super) async fn untag(call: &Call<'_>, mut params: Params) -> Result<Value, SqsError> {
    let queue = call.latest_queue(CONFIGURE, &mut params).await?;
    let mut remove = params.names("TagKeys")?;
    remove.retain(|key| is_tag(key) && queue.labels().contains_key(key));
    configure(
        call.backend,
        &call.credentials,
        &queue.topic,
        LabelChange { set: TextMap::new(), remove },
        TextMap::new(),
    )
    .await?;
    Ok(json!({}))
}

async fn check_redrive_target(call: &Call<'_>, policy: &FailurePolicy) -> Result<(), SqsError> {
    let Some(target) = &policy.dead_letter_topic else { return Ok(()) };
    match call.find_latest(LOOKUP, target).await? {
        Some(_) => Ok(()),
        None => Err(invalid(format!(
            "attribute `RedrivePolicy`: queue `{}` does not exist; create it first",
            target.topic()
        ))),
    }
}

async fn set_policy(
    call: &Call<'_>,
    topic: &TopicName,
    policy: &FailurePolicy,
) -> Result<(), Fault> {
    let request = SetSubscriptionFailurePolicyRequest {
        topic: topic.to_string(),
        subscription: SUBSCRIPTION.to_string(),
        failure_policy: Some(to_admin_failure_policy(policy)?),
    };
    call.backend
        .admin
        .set_subscription_failure_policy(&call.credentials, request)
        .await
        .map_err(Fault::from)
        .map(drop)
}

pub(super) async fn configure(
    backend: &Backend,
    credentials: &CallContext,
    topic: &TopicName,
    labels: LabelChange,
    queue_settings: TextMap,
) -> Result<(), Fault> {
    let (set, clear) = overrides(&labels, &queue_settings);
    let request = ConfigureTopicRequest {
        topic: topic.to_string(),
        clear,
        labels: set.labels.into_iter().collect(),
        queue: set.queue.into_iter().collect(),
        ..Default::default()
    };
    backend.admin.configure_topic(credentials, request).await.map_err(Fault::from).map(drop)
}

fn topic_change(topic: &TopicName) -> Change {
    Change::CreateTopic(CreateTopic {
        name: topic.clone(),
        partitions: None,
        intent: Some(Intent::TaskQueue),
        delivery: Delivery::Reliable,
        schema_subject: None,
        dead_letter_topic: None,
        implicit: false,
    })
}

fn policy_change(topic: &TopicName, policy: &FailurePolicy) -> Change {
    Change::SetFailurePolicy(SetFailurePolicy {
        topic: topic.clone(),
        subscription: SUBSCRIPTION.clone(),
        policy: policy.clone(),
        by_hand: true,
    })
}

/// Returns the overrides to set, and the names of those to clear. An empty queue setting is
/// cleared.
fn overrides(labels: &LabelChange, queue_settings: &TextMap) -> (TopicOverrides, Vec<String>) {
    let mut set = TopicOverrides { labels: labels.set.clone(), ..TopicOverrides::default() };
    let mut clear = labels.cleared_settings();
    for (name, value) in queue_settings {
        if value.is_empty() {
            clear.push(format!("queue.{name}"));
        } else {
            set.queue.insert(name.clone(), value.clone());
        }
    }
    (set, clear)
}

fn settings_change(topic: &TopicName, labels: &LabelChange, queue_settings: &TextMap) -> Change {
    let (set, clear) = overrides(labels, queue_settings);
    Change::ConfigureTopic(ConfigureTopic { topic: topic.clone(), set, clear })
}

fn subscription_change(topic: &TopicName, kind: SubscriptionType) -> Change {
    Change::CreateSubscription(CreateSubscription {
        topic: topic.clone(),
        subscription: SUBSCRIPTION.clone(),
        kind,
        starts: Default::default(),
    })
}
