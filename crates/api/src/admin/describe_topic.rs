//! Describes a topic: settings from the catalog and statistics from its partitions' actors.

use crate::admin::deps::AdminDeps;
use danube_broker_registry as schema;
use danube_broker_telemetry::Clock;
use danube_broker_topics::topic::{SubscriptionDescription, TopicDescription};
use danube_catalog as catalog;
use danube_catalog::settings::UnsubscribedOutcome;
use danube_core::delivery::FailingMessage;
use danube_core::{Fault, SubscriptionType, TopicName};
use danube_wire::convert;
use danube_wire::proto::{control, danube_admin as proto};
use std::collections::BTreeSet;
use std::sync::Arc;

pub(super) async fn compatible(
    deps: &AdminDeps,
    request: proto::DescribeTopicRequest,
) -> Result<proto::DescribeTopicResponse, Fault> {
    let name = TopicName::parse(&request.name)?;
    let view = deps.catalog.view();
    let topics: Vec<&catalog::Topic> = deps
        .catalog
        .partitions(&name)?
        .iter()
        .filter_map(|partition| view.topic(partition))
        .collect();
    let subscriptions: BTreeSet<String> = topics
        .iter()
        .flat_map(|topic| topic.subscriptions.keys().map(ToString::to_string))
        .collect();
    let first = topics.first().copied().ok_or_else(|| deleted(&name))?;
    let subject = schema::describe(&view, first);
    let latest = subject.and_then(|subject| subject.latest());
    Ok(proto::DescribeTopicResponse {
        name: name.to_string(),
        subscriptions: subscriptions.into_iter().collect(),
        broker_id: first.owner.to_string(),
        delivery: first.delivery.as_str().to_owned(),
        schema_subject: first.schema_subject.clone(),
        schema_id: subject.map(|subject| subject.id.0),
        schema_version: latest.map(|(version, _)| version),
        schema_type: latest.map(|(_, found)| found.schema_type.to_string()),
        compatibility_mode: subject.map(|subject| subject.compatibility.to_string()),
        intent: first
            .settings
            .as_ref()
            .map(|settings| settings.summary(first.dead_letter_topic(&name).as_ref())),
    })
}

pub(super) async fn native(
    deps: &Arc<AdminDeps>,
    request: control::DescribeTopicRequest,
) -> Result<control::DescribeTopicResponse, Fault> {
    let name = TopicName::parse(&request.name)?;
    let view = deps.catalog.view();
    let names = deps.catalog.partitions(&name)?;
    let first = names.first().and_then(|first| view.topic(first)).ok_or_else(|| deleted(&name))?;
    let subject = schema::describe(&view, first);
    let latest = subject.and_then(|subject| subject.latest());
    let mut response = control::DescribeTopicResponse {
        name: name.to_string(),
        broker_id: first.owner.to_string(),
        delivery: first.delivery.as_str().to_owned(),
        intent: first.settings.as_ref().map(|settings| intent(&name, first, settings)),
        wal_sync_mode: first.wal_sync_mode().as_str().to_owned(),
        schema_subject: first.schema_subject.clone(),
        partitions: Vec::new(),
        subscriptions: Vec::new(),
        schema_id: subject.map(|subject| subject.id.0),
        schema_version: latest.map(|(version, _)| version),
        schema_type: latest.map(|(_, found)| found.schema_type.to_string()),
        compatibility_mode: subject.map(|subject| subject.compatibility.to_string()),
        validation_policy: first
            .schema_subject
            .is_some()
            .then(|| first.schema.validation_policy.to_string()),
        payload_validation: first.schema.enable_payload_validation,
        template: first.template.as_ref().map(ToString::to_string),
        persistence: first.persistence().as_str().to_owned(),
        branch_of: first.branch_of.as_ref().map(|branch| {
            let last = branch.end.0.checked_sub(1);
            let last =
                last.map_or("while it was empty".to_owned(), |last| format!("up to offset {last}"));
            format!("{} {last}", branch.source)
        }),
        unheard: UnsubscribedOutcome::of(&view, &name, first)
            .map(|outcome| outcome.describe(&name)),
    };
    for partition in &names {
        let Some(topic) = view.topic(partition) else { continue };
        let state = deps.topics.describe(partition).await?;
        let log = deps.topics.log_of(partition, topic).ok();
        let gaps = log.iter().flat_map(|log| log.gaps()).filter(|gap| gap.end > state.start);
        response.partitions.push(control::Partition {
            name: partition.to_string(),
            topic_id: topic.id.0,
            start_offset: state.start.0,
            next_offset: state.next.0,
            gaps: gaps.map(|gap| control::Gap { first: gap.start.0, end: gap.end.0 }).collect(),
            broker_id: topic.owner.to_string(),
        });
        let TopicDescription { subscriptions, .. } = state;
        response.subscriptions.extend(
            subscriptions.into_iter().map(|described| subscription(partition, topic, described)),
        );
    }
    Ok(response)
}

fn deleted(name: &TopicName) -> Fault {
    Fault::not_found(format!("topic `{name}` was deleted"))
}

fn intent(
    name: &TopicName,
    topic: &catalog::Topic,
    settings: &danube_core::StreamSettings,
) -> control::IntentSettings {
    let dead_letters = topic.dead_letter_topic(name);
    control::IntentSettings {
        intent: settings.intent.as_str().to_owned(),
        summary: settings.summary(dead_letters.as_ref()),
        delivery: settings.delivery.as_str().to_owned(),
        wal_sync_mode: settings.wal_sync_mode.as_str().to_owned(),
        max_retries: settings.max_retries,
        backoff_ms: settings.backoff_ms,
        poison_policy: settings.poison_policy.as_str().to_owned(),
        dlq_suffix: settings.dlq_suffix.clone(),
        dead_letter_topic: dead_letters.map(|topic| topic.to_string()),
        persistence: settings.persistence.as_str().to_owned(),
    }
}

fn subscription(
    partition: &TopicName,
    topic: &catalog::Topic,
    described: SubscriptionDescription,
) -> control::Subscription {
    control::Subscription {
        topic: partition.to_string(),
        r#type: match described.kind {
            SubscriptionType::Exclusive => "exclusive",
            SubscriptionType::Shared => "shared",
            SubscriptionType::Failover => "failover",
            SubscriptionType::KeyShared => "key_shared",
        }
        .to_owned(),
        cursor: described.cursor.0,
        backlog: described.backlog,
        in_flight: described.in_flight,
        waiting: described.waiting_redelivery,
        blocked: described.blocked,
        consumers: described
            .consumers
            .into_iter()
            .map(|consumer| control::Consumer {
                name: consumer.name.to_string(),
                consumer_id: consumer.id.0,
                connected: consumer.connected,
                in_flight: consumer.in_flight,
                key_filters: consumer.key_filters,
                pattern: consumer.pattern.map(|pattern| pattern.to_string()),
            })
            .collect(),
        failure_policy: topic
            .failure_policy(&described.name)
            .map(convert::to_control_failure_policy),
        why: described.why,
        why_code: described.why_code.to_owned(),
        failing: described.failing.into_iter().map(failing).collect(),
        unmatched: described.unmatched,
        dropped: described.dropped,
        max_unacked_messages: described.window_max,
        name: described.name.to_string(),
    }
}

fn failing(described: FailingMessage) -> control::FailingMessage {
    let now = Clock::wall().0;
    control::FailingMessage {
        offset: described.offset.0,
        key: described.key.map(|key| key.to_string()),
        attempts: described.attempts,
        reason: described.reason,
        blocked: described.blocked,
        blocked_since: described.for_ms.map(|for_ms| now.saturating_sub(for_ms)),
        due_at: described.in_ms.map(|in_ms| now.saturating_add(in_ms)),
    }
}
