//! A publish that the replicas have stored while the owner's fsync hangs. That fsync then fails, or
//! the owner loses power.

use super::faults::{Fault, Faults};
use super::operator_errors::JOBS;
use super::power::Power;
use super::replication::files_below;
use super::{Cluster, TIMEOUT, pause_between_polls};
use crate::harness::get;
use crate::queues::{Queues, batch};
use danube_wire::proto::queue::PublishRequest;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

const OWNER: usize = 0;
const FOLLOWERS: [usize; 2] = [1, 2];
/// How long one attempt holds the fsync.
const HOLD_TIME: Duration = Duration::from_secs(3);
const FETCHED: &str = "fetched the last writes of the log from its replicas";

struct Scene {
    cluster: Cluster,
    faults: Faults,
    /// The payloads that the topic must have, by offset.
    payloads: Vec<String>,
}

/// A publish whose fsync hangs.
struct HeldPublish {
    offset: usize,
    response: JoinHandle<Option<u64>>,
}

/// Returns the offset if the message is acknowledged. A repeat is recognised by its payload.
async fn publish(queues: Queues, payload: String) -> Option<u64> {
    let request = batch(JOBS, &[&payload]);
    let request = PublishRequest { producer: payload, sequence: 1, ..request };
    Some(queues.publish(request).await.ok()?.pop()?.id?.offset)
}

impl Scene {
    /// Drains the followers, so that the topic cannot fail over, and publishes one message.
    async fn new(mut cluster: Cluster, faults: Faults) -> Scene {
        cluster.ctl_target = OWNER;
        for at in FOLLOWERS {
            cluster.ok(&format!("brokers unload --broker-id {}", cluster.ids[at]));
        }
        cluster.ok(&format!("topics create {JOBS} --intent task_queue --persistence tier"));
        let mut scene = Scene { cluster, faults, payloads: Vec::new() };
        scene.store_new().await;
        scene
    }

    fn add_payload(&mut self) -> usize {
        let offset = self.payloads.len();
        self.payloads.push(format!("payload-{offset:03}"));
        offset
    }

    /// Repeats a publish until it is acknowledged, and checks its offset.
    async fn store(&self, offset: usize) {
        let queues = Queues::connect(&self.cluster.nodes[OWNER]).await;
        let begun = Instant::now();
        loop {
            if let Some(stored) = publish(queues.clone(), self.payloads[offset].clone()).await {
                return assert_eq!(stored, offset as u64);
            }
            assert!(begun.elapsed() < TIMEOUT, "message {offset} is never acknowledged");
            pause_between_polls();
        }
    }

    async fn store_new(&mut self) {
        let offset = self.add_payload();
        self.store(offset).await;
    }

    fn has_replica(&self, at: usize, payload: &str) -> bool {
        files_below(&self.cluster.replica_dir(at, OWNER)).iter().any(|path| {
            String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).contains(payload)
        })
    }

    /// Publishes while the owner's fsync hangs, and returns once both followers have the message.
    /// Tries another message if the upload waits for that fsync, as it does behind another upload.
    async fn hold_publish(&mut self) -> HeldPublish {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let offset = self.add_payload();
            let payload = &self.payloads[offset];
            let queues = Queues::connect(&self.cluster.nodes[OWNER]).await;
            self.faults.set(&self.cluster, OWNER, Fault::LogStalls);
            let response = tokio::spawn(publish(queues, payload.clone()));
            let begun = Instant::now();
            while begun.elapsed() < HOLD_TIME {
                pause_between_polls();
                if FOLLOWERS.iter().all(|at| self.has_replica(*at, payload)) {
                    return HeldPublish { offset, response };
                }
            }
            assert!(Instant::now() < deadline, "no message is replicated during its fsync");
            self.faults.clear();
            response.await.expect("the publish does not panic");
            self.store(offset).await;
        }
    }

    /// Kills all brokers during a held publish, and takes the owner's unsynced data. Returns the
    /// offset of that publish.
    async fn lose_power(&mut self, power: &Power) -> usize {
        let held = self.hold_publish().await;
        self.cluster.kill_all();
        assert_eq!(
            held.response.await.expect("the publish does not panic"),
            None,
            "acknowledged before its fsync"
        );
        self.faults.clear();
        power.lose(&self.cluster, OWNER);
        held.offset
    }

    /// Checks that the message at `offset` has kept its place, and that its repeat is not stored.
    async fn check_kept(&mut self, offset: usize) {
        self.store_new().await;
        self.store(offset).await;
        assert_eq!(self.cluster.payloads(JOBS), self.payloads);
        for name in ["wal/outdated", "wal/set-aside"] {
            assert!(!self.cluster.nodes[OWNER].data_dir().join(name).exists(), "{name}");
        }
    }

    fn until_logged(&self, text: &str, count: usize) {
        self.cluster
            .until(text, |cluster| cluster.nodes[OWNER].stderr().matches(text).count() >= count);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_power_loss_a_start_waits_for_its_replicas_and_fetches_their_tail() {
    let (cluster, faults, power) = Power::start(&[]);
    let mut scene = Scene::new(cluster, faults).await;
    let offset = scene.lose_power(&power).await;
    scene.cluster.restart_all();
    scene.until_logged(FETCHED, 1);
    scene.check_kept(offset).await;

    let offset = scene.lose_power(&power).await;
    // Two brokers are then a majority of the catalog, but have only one replica of the log.
    std::fs::remove_dir_all(scene.cluster.replica_dir(OWNER, OWNER)).unwrap();
    let stderr = scene.cluster.nodes[OWNER].stderr_reader();
    let waits = || stderr().matches("waiting for a majority of the log's replicas").count();
    let earlier_waits = waits();
    let ready = format!("{}/readyz", scene.cluster.nodes[OWNER].addresses().http);
    let [owner, early, late] = &mut scene.cluster.nodes[..] else { panic!("three brokers") };
    std::thread::scope(|scope| {
        let starting = scope.spawn(|| owner.restart());
        scope.spawn(|| early.restart());
        while waits() == earlier_waits && !starting.is_finished() {
            pause_between_polls();
        }
        let has_waited = !starting.is_finished();
        let status = get(&ready);
        late.restart();
        assert!(has_waited, "it started without its replicas");
        assert!(status.contains("waiting for a majority of its log's replicas"), "{status}");
    });
    scene.until_logged(FETCHED, 2);
    scene.check_kept(offset).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_recovery_after_a_power_loss_does_not_wait_for_the_lost_replicas() {
    let (cluster, faults, power) = Power::start(&[]);
    let mut scene = Scene::new(cluster, faults).await;
    let offset = scene.lose_power(&power).await;
    let cluster = &mut scene.cluster;
    let recovery = cluster.home.path().join("recovery.yml");
    std::fs::write(&recovery, format!("seed_nodes: ['{}']", cluster.raft[OWNER])).unwrap();
    cluster.nodes[OWNER].add_flags(&["--recovery-config", recovery.to_str().unwrap()]);
    cluster.nodes[OWNER].restart();
    // The owner's own replica may or may not have the message.
    scene.store(offset).await;
    scene.check_kept(offset).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_fsync_loses_and_doubles_nothing_that_the_replicas_have() {
    let (cluster, faults) = Faults::start(false);
    let mut scene = Scene::new(cluster, faults).await;
    let held = scene.hold_publish().await;
    scene.faults.set(&scene.cluster, OWNER, Fault::LogFailsOnce);
    scene.until_logged("rewrote unsynced frames", 1);
    held.response.await.expect("the publish does not panic");
    scene.check_kept(held.offset).await;

    let held = scene.hold_publish().await;
    scene.faults.set(&scene.cluster, OWNER, Fault::LogFails);
    assert_eq!(
        held.response.await.expect("the publish does not panic"),
        None,
        "acknowledged without an fsync"
    );
    scene.faults.clear();
    scene.check_kept(held.offset).await;

    let cluster = &mut scene.cluster;
    cluster.ok(&format!("brokers activate --broker-id {}", cluster.ids[FOLLOWERS[0]]));
    cluster.lose_disk(OWNER);
    cluster.until("the topic has failed over", |cluster| cluster.owner(JOBS) != OWNER);
    assert_eq!(cluster.payloads(JOBS), scene.payloads);
}
