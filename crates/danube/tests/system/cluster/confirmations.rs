//! What a broker confirms survives a failover, whatever the sync mode and also for a repeated
//! request.

use super::Cluster;
use super::faults::{Fault, Faults};
use crate::harness::Node;
use crate::puller::{Puller, extend};
use crate::queues::{Queues, batch};
use danube_wire::proto::queue::settlement::Action;
use danube_wire::proto::queue::{Ack, Leased, PublishRequest};
use futures::future::join_all;
use std::collections::BTreeSet;
use std::time::Duration;

/// The settlement that an SQS `DeleteMessage` is.
const DELETE: Action =
    Action::Ack(Ack { result: None, may_be_late: true, may_be_superseded: false });
/// How long a client waits before it repeats a request.
const CLIENT_TIMEOUT: Duration = Duration::from_millis(700);

impl Cluster {
    /// Creates topics on broker 0. Each element has the arguments of one `topics create`.
    pub(super) fn create_on_first_broker(&mut self, topics: &[String]) {
        self.ctl_target = 0;
        for id in &self.ids[1..] {
            self.ok(&format!("brokers unload --broker-id {id}"));
        }
        for arguments in topics {
            self.ok(&format!("topics create {arguments}"));
        }
        for id in &self.ids[1..] {
            self.ok(&format!("brokers activate --broker-id {id}"));
        }
    }
}

fn text_of(leased: &Leased) -> String {
    let message = leased.message.as_ref().expect("a lease has a message");
    String::from_utf8(message.payload.to_vec()).expect("text")
}

/// Returns the payloads that a queue still delivers, in order.
pub(super) async fn consume_all(node: &Node, topic: &str) -> Vec<String> {
    Queues::connect(node).await.store(batch(topic, &["end"])).await;
    let puller = Puller::connect(node).await;
    let mut consumed = Vec::new();
    loop {
        let leased = puller.take(topic, 1).await;
        puller.settle(&leased, DELETE).await.expect("deleted");
        match text_of(&leased[0]).as_str() {
            "end" => return consumed,
            text => consumed.push(text.to_owned()),
        }
    }
}

/// Sends a request twice, and returns whether either attempt succeeded in time.
async fn is_confirmed<T, E>(request: impl AsyncFn() -> Result<T, E>) -> bool {
    for _ in 0..2 {
        if let Ok(Ok(_)) = tokio::time::timeout(CLIENT_TIMEOUT, request()).await {
            return true;
        }
    }
    false
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_takes_back_no_publish_or_repeated_ack_in_any_sync_mode() {
    let (mut cluster, faults) = Faults::start(false);
    let modes = ["async", "os_cache_flush", "fsync_batch"];
    let topics = modes.map(|mode| format!("/default/{mode}"));
    cluster.create_on_first_broker(&topics.clone().map(|name| name + " --intent task_queue"));
    let queues = Queues::connect(&cluster.nodes[0]).await;
    let puller = Puller::connect(&cluster.nodes[0]).await;
    let mut leases = Vec::new();
    for (topic, mode) in topics.iter().zip(modes) {
        cluster.ok(&format!("topics configure {topic} --wal-sync-mode {mode}"));
        queues.store(batch(topic, &["deleted", "kept"])).await;
        leases.push(puller.take(topic, 1).await);
    }

    faults.set(&cluster, 0, Fault::PartitionedFrom(&[1, 2]));
    let confirmed = join_all(topics.iter().zip(&leases).map(async |(topic, leased)| {
        let publish =
            PublishRequest { producer: "p".into(), sequence: 1, ..batch(topic, &["new"]) };
        tokio::join!(
            is_confirmed(async || queues.publish(publish.clone()).await),
            is_confirmed(async || puller.settle(leased, DELETE).await),
        )
    }))
    .await;
    cluster.lose_disk(0);

    let puller = Puller::connect(&cluster.nodes[1]).await;
    let mut taken_back = Vec::new();
    for ((topic, leased), (is_published, is_deleted)) in topics.iter().zip(&leases).zip(confirmed) {
        cluster.until("the topic has failed over", |cluster| cluster.owner(topic) != 0);
        // This ends the lease as its timeout would, if the message is still there.
        puller.settle(leased, extend(0)).await.expect("released");
        let consumed = BTreeSet::from_iter(consume_all(&cluster.nodes[1], topic).await);
        assert!(consumed.contains("kept"), "{topic}: {consumed:?}");
        if is_published && !consumed.contains("new") {
            taken_back.push(format!("the publish to {topic}"));
        }
        if is_deleted && consumed.contains("deleted") {
            taken_back.push(format!("the ack in {topic}"));
        }
    }
    assert!(taken_back.is_empty(), "confirmed and taken back: {taken_back:?}");
}
