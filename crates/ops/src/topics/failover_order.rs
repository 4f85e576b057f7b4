//! Warns that a failover can break the order which a command has just asked for.

use crate::admin_client::AdminClient;
use crate::channel::call;
use danube_core::intent::Persistence;
use danube_core::{NodeId, TopicName};
use danube_wire::proto::control::{
    DescribeTopicReplicationRequest, DescribeTopicResponse, TopicReplication,
};

/// Returns the warning for `topic`, if it needs one. The command has succeeded by now, so a failure
/// to describe the topic is not an error.
pub(super) async fn warning(topic: &TopicName, admin: &AdminClient) -> Option<String> {
    let described = super::describe_topic(topic, admin).await.ok()?;
    let request = DescribeTopicReplicationRequest { name: topic.to_string() };
    let mut control = admin.control().await.ok()?;
    let replication = call(control.describe_topic_replication(request)).await.ok()?;
    may_reorder(&described, &replication).then(|| {
        format!(
            "a failover can break the order: the topic acknowledges messages that only its \
             owner's disk has (wal_shipped), and those are published again behind later ones. To \
             prevent that: danube ctl topics configure {} --persistence replicated",
            topic.base()
        )
    })
}

/// Returns whether another broker can take over the topic without its last acknowledged messages.
fn may_reorder(topic: &DescribeTopicResponse, replication: &TopicReplication) -> bool {
    let has_replicas = !replication.logs.is_empty();
    let is_in_cluster = topic.broker_id != NodeId::STANDALONE.to_string();
    // A topic without replicas has a warning, unless it is in remote storage.
    let can_fail_over = has_replicas || (is_in_cluster && replication.warning.is_none());
    can_fail_over && topic.persistence == Persistence::WalShipped.as_str()
}
