//! The disk space of a replicated cluster: full disks refuse publishes and nothing else, and
//! replicas shrink with their log.

use super::replication::files_below;
use super::{Cluster, TIMEOUT};
use crate::disk_full::SmallDisk;
use crate::harness::Node;
use crate::wire::{Wire, message, within};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::{Duration, Instant};
use tonic::Code;

/// How long a filled disk may go unreported before it is filled again.
const REFILL_AFTER: Duration = Duration::from_secs(15);
const DISK_MIB: usize = 64;
const MESSAGE_BYTES: usize = 100_000;

fn payload(number: u64) -> Vec<u8> {
    number.to_le_bytes().repeat(MESSAGE_BYTES / 8)
}

/// A task queue, and the messages in it that have been acknowledged to their producer.
struct Queue {
    topic: String,
    next: u64,
    acknowledged: BTreeSet<u64>,
}

impl Queue {
    fn create(cluster: &Cluster, name: &str) -> Queue {
        let topic = format!("/default/{name}");
        cluster.ok(&format!("topics create {topic} --intent task_queue"));
        cluster.ok(&format!("topics create-subscription {topic} -s workers"));
        Queue { topic, next: 0, acknowledged: BTreeSet::new() }
    }

    /// Creates one queue on each broker, in the order of the brokers.
    fn create_three(cluster: &Cluster) -> [Queue; 3] {
        let mut queues = ["a", "b", "c"].map(|name| Queue::create(cluster, name));
        queues.sort_by_cached_key(|queue| cluster.owner(&queue.topic));
        assert_eq!(queues.each_ref().map(|queue| cluster.owner(&queue.topic)), [0, 1, 2]);
        queues
    }

    fn take_numbers(&mut self, count: u64) -> Range<u64> {
        self.next += count;
        self.next - count..self.next
    }

    /// Publishes `count` messages, and waits for space where that is needed.
    async fn publish(&mut self, cluster: &Cluster, count: u64) {
        let producer = cluster.client(cluster.ctl_target).producer(&self.topic).timeout(TIMEOUT);
        let producer = producer.open().await.expect("opens");
        for number in self.take_numbers(count) {
            producer.send(payload(number), None).await.expect("published");
            self.acknowledged.insert(number);
        }
    }

    /// Publishes until a full disk has refused that for two seconds. Returns the refusal.
    async fn publish_until_full(&mut self, cluster: &Cluster) -> String {
        let mut wire = Wire::connect(&cluster.nodes[cluster.ctl_target].addresses().broker).await;
        let id = wire.create_producer(&self.topic, "p").await.expect("created");
        let mut accepted_at = Instant::now();
        let mut refusals = 0;
        loop {
            assert!(accepted_at.elapsed() < TIMEOUT, "{} is never refused for space", self.topic);
            let number = self.take_numbers(1).start;
            let Err(status) = wire.send(message(&self.topic, id, "p", payload(number))).await
            else {
                self.acknowledged.insert(number);
                accepted_at = Instant::now();
                refusals = 0;
                continue;
            };
            assert_eq!(status.code(), Code::ResourceExhausted, "{status:?}");
            refusals += u32::from(status.message().contains("is full"));
            if refusals == 20 {
                return status.message().to_owned();
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Consumes every acknowledged message, and checks that the queue has no other.
    async fn drain(&mut self, cluster: &Cluster) {
        assert!(!self.acknowledged.is_empty());
        let consumer = cluster.client(cluster.ctl_target).consumer(&self.topic, "workers");
        let consumer = consumer.subscribe().await.expect("subscribes");
        let mut consumed = BTreeSet::new();
        while consumed.len() < self.acknowledged.len() {
            let message = within("a message", consumer.next()).await.expect("received");
            let number = u64::from_le_bytes(*message.payload().first_chunk().expect("a number"));
            assert!(message.payload()[..] == payload(number), "message {number}");
            within("an ack", consumer.ack(&message)).await.expect("acks work on full disks");
            consumed.insert(number);
        }
        consumer.close().await;
        assert_eq!(consumed, std::mem::take(&mut self.acknowledged), "{}", self.topic);
        let described = cluster.json(&format!("topics describe {}", self.topic));
        assert_eq!(described["subscriptions"][0]["backlog"], 0, "{described}");
    }

    /// Rejects the first message, and consumes it from a new dead-letter queue.
    async fn dead_letter_one(&mut self, cluster: &Cluster) {
        let mut target = Queue::create(cluster, "dead");
        cluster.ok(&format!(
            "topics set-failure-policy {} -s workers --max-redelivery-count 0 --poison-policy \
             dead_letter --dead-letter-topic {}",
            self.topic, target.topic
        ));
        let consumer = cluster.client(cluster.ctl_target).consumer(&self.topic, "workers");
        let consumer = consumer.prefetch(1).in_flight_max(1).subscribe().await.expect("subscribes");
        let first = within("a message", consumer.next()).await.expect("received");
        consumer.extend(&first, Duration::from_secs(60)).await.expect("leases work on full disks");
        consumer.nack(&first, Duration::ZERO, "bad").await.expect("rejected");
        target.acknowledged.extend(self.acknowledged.pop_first());
        target.drain(cluster).await;
        // The consumer holds the next message, which must be delivered again.
        cluster.ok(&format!(
            "topics set-failure-policy {} -s workers --max-redelivery-count 9",
            self.topic
        ));
        consumer.close().await;
    }
}

impl Cluster {
    /// Waits until broker `at` reports that `disk`, which has been filled, is full.
    fn until_full(&self, at: usize, disk: &SmallDisk) {
        self.until_all_full(&[(at, disk)]);
    }

    /// Waits until one status reports each of these brokers' filled disks as full. A broker can
    /// free enough by itself to get back below the watermark, so its disk is then filled again.
    fn until_all_full(&self, disks: &[(usize, &SmallDisk)]) {
        let filled_at = Cell::new(Instant::now());
        self.until("the brokers report full disks", |cluster| {
            let status = cluster.ctl("cluster status").stdout;
            let is_full =
                |at: usize| status.contains(&format!("Broker {} has a full disk", self.ids[at]));
            let not_full: Vec<_> = disks.iter().filter(|(at, _)| !is_full(*at)).collect();
            if filled_at.get().elapsed() > REFILL_AFTER {
                not_full.iter().for_each(|(_, disk)| disk.fill_at_once());
                filled_at.set(Instant::now());
            }
            not_full.is_empty()
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_that_fills_three_disks_refuses_publishes_and_nothing_else() {
    let disks = [(); 3].map(|()| SmallDisk::empty(DISK_MIB));
    let mut cluster = Cluster::start_with_launcher(false, &|at, flags| {
        // The default journal file is as large as these disks.
        let config = flags.iter().position(|flag| *flag == "--config-file").expect("it is last");
        Node::start_in(&disks[at].data_dir(), &[], &flags[..config])
    });
    let [mut a, mut b, mut c] = Queue::create_three(&cluster);
    let refusals = tokio::join!(
        a.publish_until_full(&cluster),
        b.publish_until_full(&cluster),
        c.publish_until_full(&cluster)
    );
    assert!(refusals.0.contains("disk of broker") && refusals.0.contains("purge"), "{refusals:?}");
    // A broker frees space when it links a segment, which can be after the last refusal.
    let begun = Instant::now();
    while !cluster.ctl("cluster status").stdout.contains("has a full disk") {
        assert!(begun.elapsed() < TIMEOUT, "no broker reports a full disk");
        a.publish_until_full(&cluster).await;
    }
    let stored = [&a, &b, &c].map(|queue| queue.acknowledged.len() * MESSAGE_BYTES);
    assert!(stored.iter().sum::<usize>() > (DISK_MIB << 20) / 3, "{stored:?}");

    cluster.kill_all();
    cluster.restart_all();
    a.dead_letter_one(&cluster).await;
    tokio::join!(a.drain(&cluster), b.drain(&cluster), c.drain(&cluster));

    // This fits only if the space of the backlog is free again.
    cluster.until_healthy();
    a.publish(&cluster, 120).await;
    a.drain(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn disks_that_another_program_fills_still_purge_delete_and_fail_over() {
    let disks = [(); 3].map(|()| SmallDisk::empty(2 * DISK_MIB));
    // With tokens, each command needs an entry in the audit log.
    let mut cluster = Cluster::start_with_launcher(true, &|at, flags| {
        Node::start_in(&disks[at].data_dir(), &[], flags)
    });
    let [mut kept, mut purged, mut deleted] = Queue::create_three(&cluster);
    tokio::join!(
        kept.publish(&cluster, 25),
        purged.publish(&cluster, 100),
        deleted.publish(&cluster, 100)
    );
    cluster.until_healthy();
    disks.iter().for_each(SmallDisk::fill_at_once);
    cluster.ok("topics create /default/later --intent task_queue --partitions 4");
    cluster.until_all_full(&Vec::from_iter(disks.iter().enumerate()));
    cluster.refused(&format!("topics publish {} -m refused", kept.topic), "is full");

    cluster.nodes[0].kill();
    cluster.avoid(0);
    cluster.until("the topic has failed over", |cluster| cluster.owner(&kept.topic) != 0);
    kept.drain(&cluster).await;
    cluster.nodes[0].restart();

    cluster.ok(&format!("topics purge {} --yes", purged.topic));
    cluster.ok(&format!("topics delete {} --yes", deleted.topic));
    purged.acknowledged.clear();
    cluster.until_healthy();
    purged.publish(&cluster, 10).await;
    purged.drain(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_owner_that_cannot_upload_to_full_disks_keeps_its_queue() {
    /// Longer than an evacuation takes to begin.
    const BEYOND_THE_LIMIT: Duration = Duration::from_secs(13);
    let disks = [(); 3].map(|()| SmallDisk::empty(48));
    let mut cluster = Cluster::start_with_launcher(false, &|at, flags| {
        Node::start_in(&disks[at].data_dir(), &[], flags)
    });
    let mut queue = Queue::create(&cluster, "jobs");
    queue.publish(&cluster, 40).await;
    cluster.until_healthy();
    disks.iter().for_each(SmallDisk::fill_at_once);
    cluster.kill_all();
    disks.iter().for_each(SmallDisk::fill_at_once);
    cluster.restart_all();
    cluster.until_all_full(&Vec::from_iter(disks.iter().enumerate()));
    tokio::time::sleep(BEYOND_THE_LIMIT).await;
    for node in &cluster.nodes {
        assert!(!node.stderr().contains("because of its uploads"));
    }
    queue.drain(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_full_follower_stops_no_log_and_two_stop_only_publishes() {
    let disks = [4 * DISK_MIB, DISK_MIB, 2 * DISK_MIB].map(SmallDisk::empty);
    let log_disk = SmallDisk::empty(DISK_MIB);
    let log_dir = log_disk.data_dir();
    let cluster = Cluster::start_with_launcher(false, &|at, flags| {
        let own = if at == 0 { vec!["--wal-dir", log_dir.to_str().unwrap()] } else { Vec::new() };
        Node::start_in(&disks[at].data_dir(), &[], &[flags, &own].concat())
    });
    let [mut queue, mut of_follower, _] = Queue::create_three(&cluster);
    of_follower.publish(&cluster, 15).await;
    disks[1].fill_at_once();
    // More than the full follower has in reserve.
    queue.publish(&cluster, 150).await;
    cluster.until_full(1, &disks[1]);
    of_follower.drain(&cluster).await;

    disks[2].fill_at_once();
    let refusal = queue.publish_until_full(&cluster).await;
    let names = |at: usize| refusal.contains(&format!("broker {}", cluster.ids[at]));
    assert_eq!([0, 1, 2].map(names), [false, true, true], "{refusal}");
    log_disk.fill_at_once();
    cluster.until_full(0, &log_disk);
    queue.drain(&cluster).await;

    disks.iter().chain([&log_disk]).for_each(SmallDisk::free);
    cluster.until_healthy();
    queue.publish(&cluster, 1).await;
    queue.drain(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_replicas_of_an_idle_log_shrink_once_its_backlog_is_consumed() {
    let mut cluster = Cluster::start();
    let config = cluster.home.path().join("danube.yml");
    std::fs::write(config, "storage: {journal_file_bytes: 8388608}").unwrap();
    cluster.kill_all();
    cluster.restart_all();
    let mut queue = Queue::create(&cluster, "jobs");
    let owner = cluster.owner(&queue.topic);
    let replicas = [0, 1, 2].map(|at| cluster.replica_dir(at, owner));
    let sizes = || {
        replicas.iter().map(|dir| {
            files_below(dir)
                .iter()
                .flat_map(|path| path.metadata())
                .map(|file| file.len())
                .sum::<u64>()
        })
    };
    // Three sealed segments, and most of a journal file in WAL chunks.
    queue.publish(&cluster, 320).await;
    cluster.until("the replicas have the backlog", |_| sizes().all(|bytes| bytes > 30 << 20));
    queue.drain(&cluster).await;
    cluster.until("the replicas have shrunk", |_| sizes().all(|bytes| bytes < 4 << 20));

    // What is left of the log is still complete.
    queue.publish(&cluster, 3).await;
    cluster.lose_disk(owner);
    queue.drain(&cluster).await;
}
