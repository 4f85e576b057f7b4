//! Randomized fault injection. Brokers are killed, paused, restarted, drained and partitioned,
//! their disks stall and their clocks jump, while clients that know a single address keep working.
//!
//! `DANUBE_TEST_ROUNDS` sets the number of rounds per test. `DANUBE_TEST_SEED` reproduces a run.
//!
//! Each round must end with a healthy cluster that serves every topic. At the end, each topic's
//! [history](super::history) is checked against the delivery guarantees.

use super::Cluster;
use super::faults::{Fault, Faults};
use super::traffic::Traffic;
use crate::random::Random;
use rustix::process::Signal;
use std::time::{Duration, Instant};

const ROUNDS: u64 = 5;
/// The faults of a short run, without and with TLS. It leaves one-way links to `links`, restarts
/// and drains to `upgrade`, and a freeze that outlasts the failover to `disasters`.
const SHORT_RUN_FAULTS: [[u64; ROUNDS as usize]; 2] = [[0, 2, 10, 14, 16], [3, 7, 13, 15, 17]];
/// Number of fault kinds. A run with at least this many rounds injects each of them.
const FAULT_KINDS: u64 = 18;
/// Name, intent and persistence level of each topic. The local-only topic must be last.
const TOPICS: [(&str, &str, &str); 5] = [
    ("/default/lab/jobs", "task_queue", "default"),
    ("/default/lab/ledger", "audit_log", "default"),
    ("/default/lab/mails", "task_queue", "wal_shipped"),
    ("/default/lab/events", "event_stream", "wal_shipped"),
    ("/default/lab/local", "task_queue", "wal"),
];

#[test]
fn delivery_guarantees_hold_under_single_broker_faults() {
    run(Faults::start(false), true);
}

#[test]
fn delivery_guarantees_hold_with_tls_and_tokens() {
    run(Faults::start(true), true);
}

#[test]
fn delivery_guarantees_hold_with_replication() {
    run(Faults::start(false), false);
}

#[test]
fn delivery_guarantees_hold_with_replication_over_tls() {
    run(Faults::start(true), false);
}

fn run((mut cluster, faults): (Cluster, Faults), has_shared_storage: bool) {
    let (mut random, seed) = Random::seeded();
    println!("faults from DANUBE_TEST_SEED={seed}");
    let rounds =
        std::env::var("DANUBE_TEST_ROUNDS").map_or(ROUNDS, |text| text.parse().expect("a number"));
    if has_shared_storage {
        cluster.share_storage();
    }
    let traffic = Traffic::start(&cluster, &TOPICS);
    let mut remaining_faults = Vec::new();
    for round in 1..=rounds {
        if remaining_faults.is_empty() {
            if rounds <= ROUNDS {
                remaining_faults.extend(SHORT_RUN_FAULTS[usize::from(cluster.is_secured)]);
            } else {
                remaining_faults.extend(0..FAULT_KINDS);
            }
        }
        let victim = cluster.owner(TOPICS[random.below(TOPICS.len() as u64) as usize].0);
        let begun = Instant::now();
        cluster.avoid(victim);
        let await_progress =
            |cluster: &Cluster, topics: usize| traffic.await_progress(cluster, topics);
        let fault = match remaining_faults
            .swap_remove(random.below(remaining_faults.len() as u64) as usize)
        {
            fault @ 0..10 => inject_process_fault(&mut cluster, victim, fault),
            fault => inject_system_fault(
                &cluster,
                &faults,
                victim,
                fault,
                random.below(1 << 32),
                await_progress,
            ),
        };
        cluster.until_healthy();
        await_progress(&cluster, TOPICS.len());
        println!("round {round}: broker {victim} {fault}; {:?}", begun.elapsed());
        traffic.check_offsets();
    }
    traffic.check(&cluster);
}

/// Kills, pauses, restarts or drains a broker and brings it back. Returns the fault's description.
fn inject_process_fault(cluster: &mut Cluster, victim: usize, fault: u64) -> &'static str {
    let id = cluster.ids[victim];
    match fault {
        0..=5 => {
            cluster.nodes[victim].kill();
            let description = match fault {
                0 => "is killed and restarted at once",
                1 | 2 => {
                    cluster.until_failover_begins(victim);
                    "is killed and restarted during its failover"
                }
                _ => {
                    cluster.until_declared_dead(victim);
                    cluster.until_moves_finish();
                    "is killed"
                }
            };
            cluster.nodes[victim].restart();
            description
        }
        6 | 7 => {
            cluster.nodes[victim].signal(Signal::STOP);
            cluster.until_failover_begins(victim);
            if fault == 6 {
                cluster.until_moves_finish();
            }
            cluster.nodes[victim].signal(Signal::CONT);
            if fault == 6 { "is frozen" } else { "is frozen and resumed during its failover" }
        }
        8 => {
            assert!(cluster.nodes[victim].terminate().success());
            cluster.nodes[victim].restart();
            "is restarted"
        }
        _ => {
            // Retry, because the leader may change during the command on a heavily loaded machine.
            for verb in ["unload --max-parallel 8", "activate"] {
                let line = format!("brokers {verb} --broker-id {id}");
                cluster.until(&line, |cluster| cluster.ctl(&line).code == 0);
            }
            "is drained"
        }
    }
}

/// Injects a network, clock or disk fault into a running broker and then clears it. Returns the
/// fault's description.
fn inject_system_fault(
    cluster: &Cluster,
    faults: &Faults,
    victim: usize,
    fault: u64,
    seed: u64,
    await_progress: impl Fn(&Cluster, usize),
) -> &'static str {
    let others = &[1, 2].map(|step| (victim + step) % 3);
    let victim_only = &[victim];
    let seed = 1 + seed.cast_signed();
    let (victim_fault, peer_fault, description) = match fault {
        10 => {
            (Fault::PartitionedFrom(others), Fault::PartitionedFrom(victim_only), "is partitioned")
        }
        11 => (Fault::PartitionedFrom(others), Fault::None, "cannot send to its peers"),
        12 => (Fault::None, Fault::PartitionedFrom(victim_only), "cannot receive from its peers"),
        13 => (Fault::Lossy(others, seed), Fault::Lossy(victim_only, seed), "has a lossy network"),
        14 => (Fault::Clock(3_600), Fault::None, "is an hour ahead"),
        // With a larger skew the broker would correctly reject the test's tokens as not yet valid.
        15 if cluster.is_secured => (Fault::Clock(-4), Fault::None, "is 4 s behind"),
        15 => (Fault::Clock(-3_600), Fault::None, "is an hour behind"),
        16 => (Fault::LogStalls, Fault::None, "has a log that stalls"),
        _ => (Fault::DiskStalls, Fault::None, "has a disk that stalls"),
    };
    println!("broker {victim} {description}");
    (0..3).for_each(|at| {
        faults.set(cluster, at, if at == victim { victim_fault } else { peer_fault })
    });
    match fault {
        #[expect(
            clippy::disallowed_methods,
            reason = "the effect depends on which broker leads, so wait longer than every timeout"
        )]
        11 | 12 => std::thread::sleep(Duration::from_secs(7)),
        13..=15 => {
            // The move may be rejected, which is acceptable.
            cluster.ctl(&format!("topics unload {}", TOPICS[seed as usize % TOPICS.len()].0));
            await_progress(cluster, TOPICS.len());
        }
        _ => {
            cluster.until_declared_dead(victim);
            // The local-only topic cannot fail over, so skip it.
            await_progress(cluster, TOPICS.len() - 1);
        }
    }
    faults.clear();
    // Let any move that the fault delayed finish. If the next round killed the source broker first,
    // the topic would correctly wait for that broker's disk.
    cluster.until_moves_finish();
    description
}
