//! Expiry of idle topics whose partitions are on several brokers.

use super::{Cluster, JOBS, publish};
use crate::results::worker;
use std::time::Duration;

impl Cluster {
    /// Makes the topics that match `pattern` task queues that expire after `idle`. The time also
    /// applies to those that exist, so a test can prepare a topic under a long one.
    fn set_idle_time(&self, pattern: &str, idle: &str) {
        let manifest = self.home.path().join("templates.yml");
        let template =
            format!("pattern: {pattern}, intent: task_queue, expires_after_idle: {idle}");
        std::fs::write(&manifest, format!("templates: [{{{template}}}]")).expect("written");
        self.ok(&format!("apply -f {}", manifest.display()));
    }

    /// Creates a partitioned topic on first use, and waits until it has expired.
    async fn let_a_topic_expire(&self) {
        self.set_idle_time("/default/idle/*", "1h");
        let client = self.client(0);
        drop(client.producer("/default/idle/unused").partitions(3).open().await.expect("opens"));
        drop(client);
        assert!(self.ok("topics list").contains("unused"));
        self.set_idle_time("/default/idle/*", "1s");
        self.until("the unused topic has expired", |cluster| {
            !cluster.ok("topics list").contains("unused")
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_stay_spread_while_one_has_a_task_or_a_result_and_then_expire() {
    let mut cluster = Cluster::start();
    cluster.set_idle_time("/default/*", "1h");
    let client = cluster.client(0);
    let producer = client.producer(JOBS).partitions(6).open().await.expect("opens");
    publish(&producer, 1..2).await;
    let task = producer.send("echo", None).await.expect("stored");
    drop(producer);
    cluster.set_idle_time("/default/*", "1s");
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
