//! Expiry of idle topics whose partitions are on several brokers.

use super::{Cluster, JOBS, publish};
use crate::results::worker;
use std::time::Duration;

const TEMPLATE: &str =
    "templates: [{pattern: /default/*, intent: task_queue, expires_after_idle: 1s}]";

impl Cluster {
    /// Creates a partitioned topic on first use, and waits until it has expired.
    async fn let_a_topic_expire(&self) {
        let client = self.client(0);
        drop(client.producer("/default/unused").partitions(3).open().await.expect("opens"));
        drop(client);
        assert!(self.ok("topics list").contains("unused"));
        self.until("the unused topic has expired", |cluster| {
            !cluster.ok("topics list").contains("unused")
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_stay_spread_while_one_has_a_task_or_a_result_and_then_expire() {
    let mut cluster = Cluster::start();
    let manifest = cluster.home.path().join("templates.yml");
    std::fs::write(&manifest, TEMPLATE).expect("written");
    cluster.ok(&format!("apply -f {}", manifest.display()));
    let client = cluster.client(0);
    let producer = client.producer(JOBS).partitions(6).open().await.expect("opens");
    publish(&producer, 1..2).await;
    let task = producer.send("echo", None).await.expect("stored");
    drop(producer);
    cluster.let_a_topic_expire().await;
    assert_eq!(cluster.spread(), [2, 2, 2]);

    let worker = worker(&client).await;
    cluster.until("the tasks are done", |cluster| cluster.jobs_backlog() == 0);
    drop(worker);
    // A topic would stay loaded for five minutes after its last consumer has left.
    cluster.kill_all();
    cluster.restart_all();
    cluster.until_healthy();
    let owners = cluster.partition_owners();
    cluster.let_a_topic_expire().await;
    assert_eq!(cluster.partition_owners(), owners);
    assert!(client.result(&task, Duration::from_secs(60)).await.expect("it is kept").is_some());

    cluster.ok(&format!("topics configure {JOBS} --queue keep_finished=1s"));
    cluster.until("the queue has expired", |cluster| !cluster.ok("topics list").contains("jobs"));
}
