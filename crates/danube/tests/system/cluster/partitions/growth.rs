//! Adding partitions to a topic that is in use.

use super::{Cluster, JOBS, partition, publish, receive};
use crate::harness::command;
use danube_core::ids::partition_of;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Stdio};

#[tokio::test(flavor = "multi_thread")]
async fn running_clients_follow_and_miss_no_message() {
    let cluster = Cluster::start();
    cluster.create_jobs("--partitions 2");
    let client = cluster.client(1);
    let consumer = client.consumer(JOBS, "readers").subscribe().await.expect("subscribes");
    let producer = client.producer(JOBS).open().await.expect("opens");
    let grow = format!("topics configure {JOBS} --partitions 6");
    let grown = cluster.ctl(&grow);
    assert!(grown.stderr.contains("must reconnect"), "{grown:?}");
    publish(&client.producer(&partition(5)).open().await.expect("opens"), 0..3).await;
    assert_eq!(cluster.spread(), [2, 2, 2]);
    cluster.until("the producer follows", |_| producer.partition_count() == 6);
    publish(&producer, 3..15).await;
    assert_eq!(cluster.numbers(&partition(4)).len(), 2);
    receive(&consumer, 0..15).await;
    producer.close().await.expect("closes");
    assert!(cluster.json(&grow)["warning"].is_null(), "the same count changes nothing");

    cluster.ok("topics create /default/plain");
    for (arguments, reason) in [
        ("jobs --partitions 5 --label kept=no", "would lose messages"),
        ("jobs --partitions 0", "would lose messages"),
        ("jobs --partitions 1025", "at most 1024"),
        ("jobs --partitions many", "invalid value"),
        ("jobs --partitions 7 --unset nonsense", "nonsense"),
        ("jobs-part-1 --partitions 7", "is one partition"),
        ("plain --partitions 2", "not created with a partition count"),
        ("missing --partitions 2", "not found"),
    ] {
        cluster.refused(&format!("topics configure /default/{arguments}"), reason);
    }
    assert!(cluster.partition_owners().len() == 6 && !cluster.ok("export").contains("kept"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_follows_partitions_that_a_producer_creates() {
    let cluster = Cluster::start();
    let client = cluster.client(0);
    let open = async |count| client.producer(JOBS).partitions(count).open().await.expect("opens");
    open(1).await;
    let consumer = client.consumer(JOBS, "readers").subscribe().await.expect("subscribes");
    publish(&open(3).await, 0..6).await;
    receive(&consumer, 0..6).await;
    assert_eq!(cluster.spread(), [1, 1, 1]);
}

#[test]
fn a_schedule_continues_on_the_partition_that_its_key_maps_to() {
    let cluster = Cluster::start();
    cluster.create_jobs("--partitions 2");
    let mut keys = (0..100).map(|number| format!("key{number}"));
    let key = keys
        .find(|key| partition_of(key, 2) == 0 && partition_of(key, 3) == 1)
        .expect("one of them");
    cluster.ok(&format!("tasks schedule {JOBS} tick --every 1s -m 0 --key {key}"));
    cluster.until("it fires", |cluster| !cluster.numbers(&partition(0)).is_empty());
    cluster.ok(&format!("topics configure {JOBS} --partitions 3"));
    cluster.until("it fires again", |cluster| !cluster.numbers(&partition(1)).is_empty());
}

/// A `danube produce` or `danube consume` process, which is killed when this is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Running {
    fn start(cluster: &Cluster, line: &str) -> Running {
        let mut command = command();
        command.args(line.split_whitespace());
        command.args(["--topic", JOBS, "--service-addr", &cluster.nodes[0].addresses().broker]);
        Running(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("starts"))
    }

    fn until_it_prints(&mut self, text: &str) {
        let mut lines = BufReader::new(self.0.stdout.as_mut().expect("piped")).lines();
        assert!(lines.any(|line| line.expect("text").contains(text)), "`{text}` was not printed");
    }
}

#[test]
fn the_produce_and_consume_commands_follow() {
    let cluster = Cluster::start();
    cluster.create_jobs("--partitions 2");
    cluster.ok(&format!("topics create-subscription {JOBS} -s upstream"));
    let mut consumers = ["-m workers", "-m upstream --wire compatible", "--from earliest"]
        .map(|flags| Running::start(&cluster, &format!("consume --timeout 90 {flags}")));
    let producers = ["native", "compatible"]
        .map(|wire| (wire, Running::start(&cluster, &format!("produce -n {wire} --wire {wire}"))));
    let until_both_publish_to = |index| {
        for (wire, producer) in &producers {
            cluster.until("the producer uses the partition", |cluster| {
                writeln!(producer.0.stdin.as_ref().expect("piped"), "{wire}").expect("written");
                cluster.payloads(&partition(index)).iter().any(|payload| payload == wire)
            });
        }
    };
    until_both_publish_to(1);
    consumers.iter_mut().for_each(|consumer| consumer.until_it_prints("native"));
    cluster.ok(&format!("topics configure {JOBS} --partitions 3"));
    cluster.ok(&format!("topics publish {} -m added", partition(2)));
    consumers.iter_mut().for_each(|consumer| consumer.until_it_prints("added"));
    until_both_publish_to(2);
}
