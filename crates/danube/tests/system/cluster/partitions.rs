//! A topic whose partitions are spread over the brokers: placement, moves and failover.

mod base_name;
mod dead_letters;
mod expiry;
mod growth;
mod opening;

use super::Cluster;
use super::operator_errors::ctl;
use crate::harness::Node;
use crate::wire::within;
use crate::workers::JOBS;
use danube_sdk::{Consumer, Producer};
use serde_json::Value;
use std::collections::BTreeSet;
use std::ops::Range;

const DLQ: &str = "/default/jobs-dlq";

fn partition(index: usize) -> String {
    format!("{JOBS}-part-{index}")
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().expect("a list").iter()
}

impl Cluster {
    /// Creates the task queue `JOBS` with the subscription `workers`, which never retries.
    fn create_jobs(&self, flags: &str) {
        self.ok(&format!("topics create {JOBS} --intent task_queue {flags}"));
        self.ok(&format!("topics create-subscription {JOBS} -s workers"));
        self.ok(&format!("topics set-failure-policy {JOBS} -s workers --max-redelivery-count 0"));
    }

    /// Returns the owner of each partition of `JOBS`.
    fn partition_owners(&self) -> Vec<usize> {
        let described = self.json(&format!("topics describe {JOBS}"));
        let owner = |entry: &Value| {
            self.ids.iter().position(|id| entry["broker_id"].as_str() == Some(&id.to_string()))
        };
        items(&described["partitions"]).map(|entry| owner(entry).expect("a broker")).collect()
    }

    /// Returns how many partitions of `JOBS` each broker owns, in ascending order.
    fn spread(&self) -> Vec<usize> {
        let owners = self.partition_owners();
        let mut counts: Vec<_> =
            (0..3).map(|at| owners.iter().filter(|owner| **owner == at).count()).collect();
        counts.sort_unstable();
        counts
    }

    fn jobs_backlog(&self) -> u64 {
        let described = self.json(&format!("topics describe {JOBS}"));
        items(&described["subscriptions"]).filter_map(|entry| entry["backlog"].as_u64()).sum()
    }

    /// Returns the numbers that a topic retains, in ascending order.
    fn numbers(&self, topic: &str) -> Vec<u32> {
        let payloads = self.payloads(topic).into_iter();
        let mut numbers: Vec<u32> = payloads.map(|text| text.parse().expect("a number")).collect();
        numbers.sort_unstable();
        numbers
    }
}

async fn publish(producer: &Producer, numbers: Range<u32>) {
    for number in numbers {
        producer.send(number.to_string(), None).await.expect("published");
    }
}

/// Receives and acknowledges messages until all `numbers` have arrived.
async fn receive(consumer: &Consumer, numbers: Range<u32>) {
    let mut missing: BTreeSet<_> = numbers.map(|number| number.to_string().into_bytes()).collect();
    while !missing.is_empty() {
        let message = within("a message", consumer.next()).await.expect("received");
        missing.remove(&message.payload()[..]);
        drop(consumer.ack(&message));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn six_partitions_land_two_each_and_move_and_fail_over_singly() {
    let mut cluster = Cluster::start();
    cluster.share_storage();
    cluster.ok("topics create /default/other --intent task_queue");
    cluster.create_jobs("--partitions 6 --persistence tier");
    assert_eq!(cluster.spread(), [2, 2, 2]);
    let client = cluster.client(0);
    let producer = client.producer(JOBS).timeout(super::TIMEOUT).open().await.expect("opens");
    publish(&producer, 0..6).await;
    let moved_since = |cluster: &Cluster, before: &[usize]| -> Vec<usize> {
        let now = cluster.partition_owners();
        (0..6).filter(|index| now[*index] != before[*index]).collect()
    };

    let before = cluster.partition_owners();
    cluster.ok(&format!("topics unload {JOBS}"));
    assert_eq!((moved_since(&cluster, &before).len(), cluster.spread()), (6, vec![2, 2, 2]));

    let before = cluster.partition_owners();
    cluster.ok(&format!("topics unload {}", partition(4)));
    assert_eq!(moved_since(&cluster, &before), [4]);

    let before = cluster.partition_owners();
    let victim = before[1];
    cluster.nodes[victim].kill();
    cluster.avoid(victim);
    cluster.ok(&format!("topics create-subscription {JOBS} -s during-failover"));
    publish(&producer, 6..12).await;
    let lost: Vec<_> = (0..6).filter(|index| before[*index] == victim).collect();
    assert_eq!((moved_since(&cluster, &before), cluster.spread()), (lost, vec![0, 3, 3]));

    cluster.nodes[victim].restart();
    cluster.until_healthy();
    assert_eq!(cluster.numbers(JOBS), Vec::from_iter(0..12));
    receive(&client.consumer(JOBS, "workers").subscribe().await.expect("subscribes"), 0..12).await;
}

#[test]
fn a_call_names_the_partition_that_is_down_and_changes_no_other() {
    let mut cluster = Cluster::start();
    cluster.create_jobs("--partitions 3 --persistence wal");
    cluster.ok(&format!("topics publish {} -m 0", partition(0)));
    let victim = cluster.partition_owners()[2];
    cluster.nodes[victim].kill();
    cluster.avoid(victim);
    cluster.until_declared_dead(victim);
    cluster.refused(&format!("topics purge {JOBS}"), "jobs-part-2` is not served");
    cluster.ok(&format!("topics publish {} -m 1", partition(1)));
    assert_eq!(cluster.json(&format!("topics force-move {JOBS} --accept-loss"))["topics"], 1);
    assert_eq!(cluster.numbers(JOBS), [0, 1]);
}

#[test]
fn a_copy_of_the_cluster_has_the_partitions_of_all_brokers() {
    let mut cluster = Cluster::start();
    cluster.share_storage();
    cluster.create_jobs("--partitions 3 --persistence tier");
    for index in 0..3 {
        cluster.ok(&format!("topics publish {} -m job{index}", partition(index)));
    }
    (0..3).for_each(|at| cluster.until_uploaded(at));
    let url = cluster.storage_url();
    let copy = Node::start_with(&["--restore-from", &url, "--restore-owner", "stays"]);
    let peeked = ctl(&copy, &format!("topics peek {JOBS} --from earliest"));
    assert!((0..3).all(|index| peeked.stdout.contains(&format!("job{index}"))), "{peeked:?}");
}
