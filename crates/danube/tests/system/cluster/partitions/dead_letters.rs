//! A failed message gets exactly one dead letter when the dead-letter topic is on another broker.

use super::{Cluster, DLQ, JOBS, partition, publish};
use crate::cluster::TIMEOUT;
use crate::wire::within;
use danube_sdk::Consumer;
use rustix::process::Signal;
use std::time::Duration;

async fn fail_next(consumer: &Consumer) {
    let message = within("a message", consumer.next()).await.expect("received");
    consumer.nack(&message, Duration::ZERO, "fails").await.expect("nacked");
}

async fn fail_all(consumer: Consumer) {
    while let Ok(message) = consumer.next().await {
        drop(consumer.nack(&message, Duration::ZERO, "fails"));
    }
}

impl Cluster {
    fn until_all_are_dead_lettered(&self) {
        self.until("the queue is empty", |cluster| cluster.jobs_backlog() == 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_whose_response_is_lost_is_not_repeated_but_a_seek_gives_a_new_one() {
    let mut cluster = Cluster::start();
    cluster.share_storage();
    cluster.create_jobs("--partitions 3 --persistence tier");
    assert_eq!(cluster.json(&format!("topics describe {DLQ}"))["persistence"], "tier");
    let source = cluster.owner(&partition(1));
    let target = cluster.owner(DLQ);
    let client = cluster.client(source);
    let consumer = client.consumer(&partition(1), "workers").subscribe().await.expect("subscribes");
    publish(&client.producer(&partition(1)).open().await.expect("opens"), 0..1).await;
    fail_next(&consumer).await;
    cluster.until_all_are_dead_lettered();
    cluster.ok(&format!("topics seek {JOBS} -s workers --to earliest"));

    // The copy waits in the target's socket until the source can no longer read the response.
    cluster.nodes[target].signal(Signal::STOP);
    fail_next(&consumer).await;
    cluster.nodes[source].signal(Signal::STOP);
    cluster.nodes[target].signal(Signal::CONT);
    cluster.avoid(source);
    tokio::spawn(fail_all(consumer));
    cluster.until("the second copy is stored", |cluster| cluster.numbers(DLQ).len() >= 2);
    cluster.nodes[source].kill();
    cluster.until_declared_dead(source);
    cluster.until_all_are_dead_lettered();
    assert_eq!(cluster.numbers(DLQ), [0, 0]);

    cluster.ok(&format!("topics replay-dlq {DLQ}"));
    cluster.until_all_are_dead_lettered();
    assert_eq!(cluster.numbers(DLQ), [0; 4], "a replayed message that fails gets its own copy");
}

#[tokio::test(flavor = "multi_thread")]
async fn one_copy_each_through_crashes_moves_and_failovers_with_synchronous_uploads() {
    dead_letter_through_faults("tier").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_copy_each_through_crashes_moves_and_failovers_with_background_uploads() {
    dead_letter_through_faults("wal_shipped").await;
}

async fn dead_letter_through_faults(persistence: &str) {
    const PER_ROUND: u32 = 15;
    let mut cluster = Cluster::start();
    cluster.share_storage();
    cluster.create_jobs(&format!("--partitions 3 --persistence {persistence}"));
    let client = cluster.client(0);
    let producer = client.producer(JOBS).timeout(TIMEOUT).open().await.expect("opens");
    let mut published = 0;
    for fault in ["crash", "failover", "move"] {
        for side in [partition(1), DLQ.to_owned()] {
            while cluster.owner(&partition(1)) == cluster.owner(DLQ) {
                cluster.ok(&format!("topics unload {}", partition(1)));
            }
            publish(&producer, published..published + PER_ROUND).await;
            published += PER_ROUND;
            let victim = cluster.owner(&side);
            cluster.until_uploaded(victim);
            cluster.avoid(victim);
            let consumer = client.consumer(JOBS, "workers").subscribe().await.expect("subscribes");
            for _ in 0..PER_ROUND / 2 {
                fail_next(&consumer).await;
            }
            let failing = tokio::spawn(fail_all(consumer));
            if fault == "move" {
                cluster.ok(&format!("topics unload {side}"));
            } else {
                cluster.nodes[victim].kill();
                if fault == "failover" {
                    cluster.until_declared_dead(victim);
                    cluster.until_all_are_dead_lettered();
                }
                cluster.nodes[victim].restart();
            }
            cluster.until_healthy();
            cluster.until_all_are_dead_lettered();
            failing.abort();
            assert_eq!(cluster.numbers(DLQ), Vec::from_iter(0..published), "{fault} of {side}");
        }
    }
}
