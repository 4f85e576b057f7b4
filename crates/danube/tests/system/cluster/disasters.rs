//! Faults in a cluster under traffic: power loss, corrupt and truncated files, lost and failing
//! disks, and membership changes during a partition. Long runs add bad networks, slow, hung and
//! full disks, frozen threads, clock jumps, corrupt objects, and kills at each step of a move.
//! Nothing acknowledged may be lost, and the clients that were connected before must go on.
//!
//! Each round enables some fault points, and most begin a move or a backup just before they strike.
//!
//! `DANUBE_TEST_ROUNDS` sets the number of rounds. `DANUBE_TEST_SEED` repeats the faults.

mod backlog;
mod checks;
pub(super) mod clients;
mod handlers;
mod kinds;
mod operator;
mod partial_failures;
mod points;
pub(super) mod workload;

use super::Cluster;
use super::faults::{Fault, Faults, REPORTS_SERVING_IO, assert_no_serving_io};
use super::power::Power;
use super::replication::{damage_file, files_below};
use super::traffic::Traffic;
use crate::disk_full::SmallDisk;
use crate::random::Random;
use backlog::{BACKLOG, Backlog};
use clients::{CLIENT_TOPICS, Clients};
use handlers::{CHILDREN, EXPORTED, EXPORTED_PLAIN, PARENTS};
use kinds::{Disaster, REPLICATED, SHARED, SHORT_RUN};
use operator::Operations;
use points::Coverage;
use rustix::process::Signal;
use serde_json::Value;
use std::time::{Duration, Instant};
use workload::Workload;

const TOPICS: [(&str, &str, &str); 3] = [
    ("/default/lab/jobs", "task_queue", "default"),
    ("/default/lab/ledger", "audit_log", "default"),
    ("/default/lab/events", "event_stream", "default"),
];
/// The topics whose owners are struck, and which are moved.
const TARGETS: [&str; 12] = [
    TOPICS[0].0,
    TOPICS[1].0,
    TOPICS[2].0,
    PARENTS,
    CHILDREN,
    EXPORTED,
    EXPORTED_PLAIN,
    BACKLOG,
    CLIENT_TOPICS[0].0,
    CLIENT_TOPICS[1].0,
    CLIENT_TOPICS[2].0,
    CLIENT_TOPICS[3].0,
];
/// The fault points of a move that follow the adoption.
const LATER_MOVE_POINTS: [&str; 4] =
    ["move.after_copy", "move.before_upload", "move.before_commit", "move.after_commit"];
/// A run of this many rounds must reach every fault point.
const COVERING_ROUNDS: usize = 32;
const DISK_MIB: usize = 256;

struct Scene<'a> {
    traffic: Traffic,
    workload: Workload,
    backlog: Backlog,
    clients: Clients,
    cluster: Cluster,
    faults: Faults,
    power: Power,
    disks: [SmallDisk; 3],
    random: &'a mut Random,
}

#[test]
fn no_disaster_loses_an_acknowledged_message() {
    let (mut random, seed) = Random::seeded();
    println!("faults from DANUBE_TEST_SEED={seed}");
    let count = std::env::var("DANUBE_TEST_ROUNDS")
        .map_or(SHORT_RUN.len(), |text| text.parse().expect("a number"));
    let mut coverage = Coverage::default();
    let mut rounds = (1..=count).peekable();
    // A round costs more as the logs grow, so a cluster gets each of its disasters only once.
    for shares_storage in [false, true].into_iter().cycle() {
        if rounds.peek().is_none() {
            break;
        }
        let mut remaining = if shares_storage {
            SHARED.to_vec()
        } else if count <= SHORT_RUN.len() {
            SHORT_RUN[..count].to_vec()
        } else {
            REPLICATED.to_vec()
        };
        let mut scene = Scene::start(shares_storage, &mut random);
        for round in rounds.by_ref().take(remaining.len()) {
            let disaster = remaining.swap_remove(scene.pick(remaining.len()));
            let begun = Instant::now();
            scene.run_round(round, disaster);
            println!("recovered after {:?}", begun.elapsed());
        }
        scene.check(&mut coverage);
    }
    if count >= COVERING_ROUNDS {
        coverage.assert_complete();
    }
}

#[test]
fn a_broker_with_a_damaged_log_waits_for_its_replicas() {
    let mut cluster = Cluster::start();
    let topic = TOPICS[0].0;
    cluster.ok(&format!("topics create {topic} --intent task_queue"));
    cluster.ok(&format!("topics publish {topic} -m kept"));
    cluster.until_healthy();
    let owner = cluster.owner(topic);
    cluster.kill_all();
    let data = cluster.nodes[owner].data_dir().to_owned();
    std::fs::write(data.join("wal/started"), "damaged").unwrap();
    std::fs::remove_dir_all(data.join("replicas")).unwrap();
    // Two brokers are a majority of the catalog, but have only one replica of the log.
    std::thread::scope(|scope| {
        for (at, node) in cluster.nodes.iter_mut().enumerate() {
            scope.spawn(move || {
                last_for(if at == (owner + 1) % 3 { 15_000 } else { 0 });
                node.restart();
            });
        }
    });
    cluster.until_healthy();
    assert_eq!(cluster.payloads(topic), ["kept"]);
}

/// Returns the number of serving threads of each broker.
fn serving_threads() -> [usize; 3] {
    let chosen = std::env::var("TOKIO_WORKER_THREADS");
    chosen.map_or([1, 4, 1], |count| [count.parse().expect("a number"); 3])
}

#[expect(clippy::disallowed_methods, reason = "the duration is part of the fault")]
pub(super) fn last_for(ms: u64) {
    std::thread::sleep(Duration::from_millis(ms));
}

impl Scene<'_> {
    fn start(shares_storage: bool, random: &mut Random) -> Scene<'_> {
        println!(
            "a new cluster with {}",
            if shares_storage { "shared storage" } else { "replicas" }
        );
        let disks = [DISK_MIB; 3].map(SmallDisk::empty);
        let variables = |at: usize| {
            let threads = serving_threads()[at];
            vec![format!("TOKIO_WORKER_THREADS={threads}"), REPORTS_SERVING_IO.to_owned()]
        };
        let (mut cluster, faults, power) = Power::start_with(&disks, &variables);
        // Small files, so that segments and snapshots appear within a few rounds.
        let config = cluster.home.path().join("danube.yml");
        std::fs::write(config, "storage: {journal_file_bytes: 65536}").expect("written");
        if shares_storage {
            cluster.kill_all();
            cluster.restart_all();
            cluster.until_healthy();
            cluster.share_storage();
        }
        Scene {
            traffic: Traffic::start(&cluster, &TOPICS),
            workload: Workload::start(&cluster),
            backlog: Backlog::start(&cluster),
            clients: Clients::start(&cluster),
            cluster,
            faults,
            power,
            disks,
            random,
        }
    }

    /// Checks everything that was acknowledged, also in a restored backup.
    fn check(self, coverage: &mut Coverage) {
        drop(self.clients);
        points::enable_some(&self.cluster, self.random);
        self.workload.submit_delayed_parents("last");
        self.workload.check_restored(|| {
            operator::back_up(&self.cluster);
            self.cluster.set_fault_points(&[]);
            operator::restore(&self.cluster)
        });
        self.traffic.check(&self.cluster);
        self.workload.check(&self.cluster);
        self.backlog.check(&self.cluster);
        assert_no_serving_io(&self.cluster, serving_threads());
        coverage.add(&self.cluster);
    }

    /// Waits until the clients in all three languages have gone on.
    fn await_progress(&mut self) {
        self.clients.await_progress();
        self.traffic.await_progress(&self.cluster, TOPICS.len());
    }

    fn pick(&mut self, count: usize) -> usize {
        self.random.below(count as u64) as usize
    }

    fn run_round(&mut self, round: usize, disaster: Disaster) {
        let topic = TARGETS[self.pick(TARGETS.len())];
        let victim = self.cluster.owner(topic);
        println!("round {round}: {disaster:?} at broker {victim}");
        self.cluster.avoid(victim);
        points::enable_some(&self.cluster, self.random);
        if self.pick(4) == 0 {
            // The disaster makes most of the other backups fail.
            self.workload.submit_delayed_parents(&round.to_string());
            operator::back_up(&self.cluster);
        }
        self.workload.begin_tasks(round);
        self.workload.use_idle_queue(round, Duration::from_millis(self.random.below(20_000)));
        let mut operations = Operations::default();
        // No move can finish while the disks are full, and that disaster waits for all of them.
        if !matches!(disaster, Disaster::DisksFilled) && self.pick(4) > 0 {
            // The parents' queue has the most companions.
            let moved = [topic, PARENTS, BACKLOG, TARGETS[self.pick(TARGETS.len())]][self.pick(4)];
            operations.begin_move(&self.cluster, moved);
        }
        if self.pick(4) == 0 {
            operations.begin_backup(&self.cluster);
        }
        last_for(self.random.below(1_500));
        self.strike(disaster, victim);

        self.await_progress();
        self.cluster.set_fault_points(&[]);
        self.workload.await_progress(&self.cluster, round);
        operations.finish(&self.cluster);
        self.cluster.until_moves_finish();
        self.cluster.until_healthy();
    }

    fn strike(&mut self, disaster: Disaster, victim: usize) {
        let other = (victim + 1 + self.pick(2)) % 3;
        let third = 3 - victim - other;
        match disaster {
            Disaster::AllLosePower => {
                self.cluster.kill_all();
                (0..3).for_each(|at| self.power.lose(&self.cluster, at));
                self.cluster.restart_all();
            }
            Disaster::DataFilesDamaged { truncates } => {
                self.damage(victim, &[".log", "blobs/"], truncates)
            }
            Disaster::SnapshotsDamaged { truncates } => {
                self.damage(victim, &["checkpoint", "snapshot", "state", "started"], truncates)
            }
            Disaster::PowerLossWithPauses => {
                // One follower misses the last writes. The other loses its power while the owner is
                // paused, so only what it has synced can reach the next leader.
                self.cluster.nodes[third].signal(Signal::STOP);
                last_for(200 + self.random.below(1_000));
                self.cluster.nodes[victim].signal(Signal::STOP);
                self.cluster.nodes[other].kill();
                self.power.lose(&self.cluster, other);
                self.cluster.nodes[third].signal(Signal::CONT);
                self.cluster.nodes[other].restart();
                self.cluster.until_declared_dead(victim);
                self.cluster.until_moves_finish();
                self.cluster.nodes[victim].signal(Signal::CONT);
            }
            Disaster::DisksFilled => self.fill_disks(victim),
            Disaster::DiskLost => {
                self.cluster.lose_disk(victim);
                self.traffic.await_progress(&self.cluster, TOPICS.len());
                self.cluster.nodes[victim].restart();
                self.cluster.remove_predecessor(victim);
            }
            Disaster::ReplacedDuringPartition => {
                self.cluster.lose_disk(victim);
                let (one, two) = if self.pick(2) == 0 { (victim, other) } else { (other, third) };
                self.faults.set(&self.cluster, one, Fault::PartitionedFrom(&[two]));
                self.faults.set(&self.cluster, two, Fault::PartitionedFrom(&[one]));
                let duration_ms = self.random.below(6_000);
                std::thread::scope(|scope| {
                    scope.spawn(|| self.cluster.nodes[victim].restart());
                    last_for(duration_ms);
                    self.faults.clear();
                });
                self.cluster.remove_predecessor(victim);
            }
            Disaster::LinkCut { is_one_way } => {
                self.faults.set(&self.cluster, victim, Fault::PartitionedFrom(&[other]));
                if !is_one_way {
                    self.faults.set(&self.cluster, other, Fault::PartitionedFrom(&[victim]));
                }
                self.serve_through_fault();
            }
            Disaster::CannotCall => {
                self.faults.set(&self.cluster, victim, Fault::PartitionedFrom(&[other, third]));
                self.serve_through_fault();
            }
            Disaster::CannotBeCalled => {
                for at in [other, third] {
                    self.faults.set(&self.cluster, at, Fault::PartitionedFrom(&[victim]));
                }
                self.serve_through_fault();
            }
            Disaster::ConnectionsDropped => {
                (0..3).for_each(|at| self.faults.set(&self.cluster, at, Fault::ConnectionsDropped));
                self.serve_through_fault();
            }
            Disaster::KilledOnSlowLinks => self.kill_under(Fault::Slow(125_000), victim),
            Disaster::KilledOnSlowDisks => self.kill_under(Fault::SlowSyncs(200), victim),
            Disaster::KilledBeforeAdoption => self.kill_in_move(BACKLOG, "move.before_adoption"),
            Disaster::KilledAfterAdoption => self.kill_in_move(BACKLOG, "move.after_adoption"),
            Disaster::KilledLaterInMove => {
                let topic = [BACKLOG, PARENTS][self.pick(2)];
                let point = LATER_MOVE_POINTS[self.pick(LATER_MOVE_POINTS.len())];
                self.kill_in_move(topic, point);
            }
            Disaster::DiskFails => self.fail_disk(victim),
            Disaster::DiskHangs => self.hang_disk(victim),
            Disaster::AllDisksFailOrHang => self.fail_or_hang_all_disks(),
            Disaster::OneDiskFilled => self.fill_one_disk(victim),
            Disaster::ServingThreadFrozen => self.disable(victim, Fault::ServingBlocks),
            Disaster::ClocksJump { is_ahead } => self.jump_clocks(victim, is_ahead),
            Disaster::ObjectCorrupt => self.corrupt_object(),
        }
    }

    /// Cuts a broker's power while a move waits at `point`. Its topics may fail over.
    fn kill_in_move(&mut self, topic: &str, point: &str) {
        self.backlog.grow(&self.cluster);
        let held = self.cluster.hold_move(topic, point);
        let victim = [held.at, self.cluster.owner(topic), self.pick(3)][self.pick(3)];
        println!("  broker {victim} loses power while broker {} is at {point}", held.at);
        self.cluster.nodes[victim].kill();
        self.cluster.avoid(victim);
        self.power.lose(&self.cluster, victim);
        points::enable_some(&self.cluster, self.random);
        if self.pick(2) == 0 {
            self.cluster.until_declared_dead(victim);
            self.cluster.until_moves_finish();
        }
        self.cluster.nodes[victim].restart();
        held.release(&self.cluster);
    }

    /// Lets the brokers react to a fault, and ends it only once every queue has served.
    fn serve_through_fault(&mut self) {
        last_for(self.random.below(7_000));
        self.await_progress();
        self.faults.clear();
        self.cluster.until_moves_finish();
    }

    /// Has the victim's topics fail over while every broker has `fault`.
    fn kill_under(&mut self, fault: Fault<'_>, victim: usize) {
        (0..3).for_each(|at| self.faults.set(&self.cluster, at, fault));
        self.traffic.await_progress(&self.cluster, TOPICS.len());
        self.cluster.nodes[victim].kill();
        self.traffic.await_progress(&self.cluster, TOPICS.len());
        self.faults.clear();
        self.cluster.nodes[victim].restart();
    }

    /// Damages about half of the matching files of the victim's own log and of its replicas.
    /// Killing all brokers keeps the victim's topics from failing over first.
    fn damage(&mut self, victim: usize, names: &[&str], truncates: bool) {
        let kills_all = self.pick(2) == 0;
        if kills_all {
            self.cluster.kill_all()
        } else {
            _ = self.cluster.nodes[victim].kill()
        }
        let data = self.cluster.nodes[victim].data_dir().to_owned();
        for path in [files_below(&data.join("wal")), files_below(&data.join("replicas"))].concat() {
            let name = path.strip_prefix(&data).expect("it is below").to_string_lossy();
            if names.iter().any(|part| name.contains(part)) && self.pick(2) == 0 {
                damage_file(&path, self.random.below(1 << 32) as usize, truncates);
            }
        }
        if kills_all { self.cluster.restart_all() } else { self.cluster.nodes[victim].restart() }
    }

    /// Has another program fill every disk, perhaps kills brokers, and frees the space only once
    /// the workers have finished what was published.
    fn fill_disks(&mut self, victim: usize) {
        self.disks.iter().for_each(SmallDisk::fill_at_once);
        last_for(self.random.below(2_000));
        match self.pick(3) {
            0 => {}
            1 => {
                self.cluster.kill_all();
                self.cluster.restart_all();
            }
            _ => {
                self.cluster.nodes[victim].kill();
                self.cluster.until_declared_dead(victim);
                self.cluster.until_moves_finish();
                self.cluster.nodes[victim].restart();
            }
        }
        self.cluster.until_status_says("has a full disk");
        for (topic, ..) in TOPICS {
            self.cluster.until("the workers are done", |cluster| {
                let described = cluster.ctl(&format!("topics describe {topic} --output json"));
                let described: Value = serde_json::from_str(&described.stdout).unwrap_or_default();
                let subscriptions = described["subscriptions"].as_array();
                // The other subscription is read only at the end of the test.
                let is_done = |found: &Value| found["name"] == "workers" && found["backlog"] == 0;
                subscriptions.is_some_and(|all| all.iter().any(is_done))
            });
        }
        self.disks.iter().for_each(SmallDisk::free);
    }
}
