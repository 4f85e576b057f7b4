//! Describes a topic: settings from the catalog and statistics from its partitions' actors.

use crate::deps::AdminDeps;
use danube_broker_registry as schema;
use danube_catalog as catalog;
use danube_catalog::settings::UnsubscribedOutcome;
use danube_core::{Fault, TopicId, TopicName};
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
        pause: view.pause(&name).map(crate::pause::to_proto),
        is_ordered: first.overrides.ordered == Some(true),
        has_names: first.has_names,
        keeps_patterns_out: first.keeps_patterns_out(),
        chain_ends: Default::default(),
        unheard: UnsubscribedOutcome::of(&view, &name, first)
            .map(|outcome| outcome.describe(&name)),
    };
    for (_, described) in deps.partitions.describe(&name).await? {
        response.partitions.extend(described.partitions);
        response.subscriptions.extend(described.subscriptions);
    }
    for partition in &response.partitions {
        if let Some((_, topic)) = view.topic_by_id(TopicId(partition.topic_id))
            && partition.start_offset < topic.chains_end.0
        {
            response.chain_ends.insert(partition.name.clone(), topic.chains_end.0);
        }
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
