//! Tests of topics that leave a broker and arrive at one. A standalone broker keeps their logs.

use super::*;
use crate::topic::PullOrigin;
use crate::topics::tests::standalone;
use crate::{IfMissing, reconcile};
use danube_broker_access::shares::Holder;
use danube_catalog::Companion;
use danube_catalog::change::{AssignTopic, AssignTopics};
use danube_core::delivery::PullDemand;
use danube_core::{FaultKind, NodeId, ProducerId, SubscriptionId, SubscriptionName};
use danube_wire::proto::danube::StreamMessage;

async fn subscribed_topic(topics: &Topics, name: &str, messages: usize) -> TopicId {
    let name = TopicName::parse(name).unwrap();
    let topic = topics.get_or_create(&name, Delivery::Reliable).await.unwrap();
    let workers = SubscriptionName::parse("workers").unwrap();
    topics.prepare_pull(&name, &workers, IfMissing::CreateAtEarliest).await.unwrap();
    for _ in 0..messages {
        let message = danube_wire::record::encode(ProducerId(1), &StreamMessage::default());
        topic.publish_anonymously(&Holder::Operator, &[message]).await.unwrap();
    }
    topic.identity().id
}

async fn reassign(topics: &Topics, topic: TopicId, to: NodeId) {
    let catalog = &topics.deps.catalog;
    let epoch = catalog.view().topic_by_id(topic).unwrap().1.epoch;
    catalog.commit_and_wait(AssignTopic { topic, epoch, to, is_free: true }).await.unwrap();
}

#[tokio::test]
async fn an_arriving_topic_is_loaded_only_if_it_has_work() {
    let dir = tempfile::tempdir().unwrap();
    let topics = standalone(dir.path()).await;
    reconcile::start(&topics, None);
    let idle = subscribed_topic(&topics, "/default/idle", 0).await;
    let busy = subscribed_topic(&topics, "/default/busy", 1).await;
    for id in [idle, busy] {
        reassign(&topics, id, NodeId(2)).await;
    }
    assert_eq!(topics.loaded_count(), 0);
    topics.deps.store.delete_topic(idle);

    for id in [idle, busy] {
        reassign(&topics, id, topics.deps.catalog.node()).await;
    }
    while topics.if_loaded(busy).is_none() {
        tokio::task::yield_now().await;
    }
    assert!(topics.if_loaded(idle).is_none());
    let view = topics.deps.catalog.view();
    let (name, topic) = view.topic_by_id(idle).unwrap();
    assert!(topics.log_of(name, topic).unwrap().has_subscription(SubscriptionId(1)));
}

#[tokio::test]
async fn an_outdated_view_removes_no_subscription_from_a_log() {
    let dir = tempfile::tempdir().unwrap();
    let topics = standalone(dir.path()).await;
    let name = TopicName::parse("/default/t").unwrap();
    topics.get_or_create(&name, Delivery::Reliable).await.unwrap();
    let outdated = topics.deps.catalog.view();
    let topic = outdated.topic(&name).unwrap();
    subscribed_topic(&topics, name.as_str(), 1).await;
    assert!(!topics.register_log(topic), "its actor owns the list");

    topics.stop_all().await;
    assert!(topics.register_log(topic));
    assert!(topics.log_of(&name, topic).unwrap().has_subscription(SubscriptionId(1)));
}

#[tokio::test]
async fn a_moving_queue_gets_a_companion_and_a_stopped_one_does_not_wait_for_one() {
    let dir = tempfile::tempdir().unwrap();
    let topics = standalone(dir.path()).await;
    let queue = subscribed_topic(&topics, "/default/jobs", 1).await;
    let catalog = &topics.deps.catalog;
    let epoch = catalog.view().topic_by_id(queue).unwrap().1.epoch;
    let assign = AssignTopic { topic: queue, epoch, to: NodeId(2), is_free: false };
    // This raises the catalog of a standalone broker to the level at which groups move as one.
    catalog.commit(AssignTopics { moves: Vec::new() }).await.unwrap();
    catalog.commit(assign).await.unwrap();
    topics.serve_companion(queue, Companion::History).await.unwrap();

    let _suspended = topics.suspend(queue);
    let served = futures::FutureExt::now_or_never(topics.serve_companion(queue, Companion::Steps));
    assert_eq!(served.expect("it does not wait").unwrap_err().kind, FaultKind::Retry);
    assert!(catalog.view().companion(queue, Companion::Steps).is_none());
}

#[tokio::test]
async fn a_description_names_the_companion_that_keeps_tasks_from_finishing() {
    let dir = tempfile::tempdir().unwrap();
    let topics = standalone(dir.path()).await;
    reconcile::start(&topics, None);
    let name = TopicName::parse("/default/jobs").unwrap();
    let queue = subscribed_topic(&topics, name.as_str(), 1).await;
    topics.serve_companion(queue, Companion::History).await.unwrap();
    let workers = SubscriptionName::parse("workers").unwrap();
    let origin = PullOrigin { holder: Holder::Operator, token: None, worker: None, puller: None };
    let demand = PullDemand { messages: 1, bytes: 1, lease_ms: 600_000, ..PullDemand::default() };
    topics.pull(&origin, &name, &workers, demand, true).await.unwrap();

    let history = Companion::History.topic(queue);
    reassign(&topics, topics.id_of(&history).unwrap(), NodeId(2)).await;
    let described = topics.describe(&name).await.unwrap().subscriptions.remove(0);
    assert_eq!(described.why_code, "companion_elsewhere");
    assert!(described.why.contains(&format!("(`{history}`) is on broker 2")), "{}", described.why);
}
