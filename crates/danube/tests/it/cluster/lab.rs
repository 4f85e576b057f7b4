//! Randomized fault injection. Brokers are killed, paused, restarted, drained and partitioned,
//! their disks stall and their clocks jump, while clients that know a single address keep working.
//!
//! `DANUBE_TEST_ROUNDS` sets the number of rounds per test. `DANUBE_TEST_SEED` reproduces a run.
//!
//! Each round must end with a healthy cluster that serves every topic. At the end, each topic's
//! [history](super::history) is checked against the delivery guarantees.

use super::faults::{Fault, Faults};
use super::history::{Delivered, History};
use super::{Cluster, TIMEOUT};
use crate::crash::Random;
use crate::load::{parse, payload};
use danube_sdk::{Client, Message};
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

const ROUNDS: u64 = FAULT_KINDS / 2;
/// Number of fault kinds. A run with at least this many rounds injects each of them.
const FAULT_KINDS: u64 = 18;
/// Name, intent and persistence level of each topic. The local-only topic must be last.
const TOPICS: [(&str, &str, &str); 5] = [
    ("/default/lab/jobs", "task_queue", "tier"),
    ("/default/lab/ledger", "audit_log", "tier"),
    ("/default/lab/mails", "task_queue", "wal_shipped"),
    ("/default/lab/events", "event_stream", "wal_shipped"),
    ("/default/lab/local", "task_queue", "wal"),
];
/// Interval between two publishes to a topic.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(25);

type Histories = watch::Sender<BTreeMap<&'static str, History>>;

#[test]
fn delivery_guarantees_hold_under_single_broker_faults() {
    run(Faults::start(false));
}

#[test]
fn delivery_guarantees_hold_with_tls_and_tokens() {
    run(Faults::start(true));
}

fn run((mut cluster, faults): (Cluster, Faults)) {
    let (mut random, seed) = Random::seeded();
    println!("faults from DANUBE_TEST_SEED={seed}");
    let rounds =
        std::env::var("DANUBE_TEST_ROUNDS").map_or(ROUNDS, |text| text.parse().expect("a number"));
    cluster.share_storage();
    let histories = Histories::default();
    for (topic, intent, level) in TOPICS {
        cluster.ok(&format!("topics create {topic} --intent {intent} --persistence {level}"));
        for subscription in ["workers", "audit"] {
            cluster.ok(&format!("topics create-subscription {topic} -s {subscription}"));
        }
        let history = History { may_lag: level == "wal_shipped", ..History::default() };
        histories.send_modify(|all| drop(all.insert(topic, history)));
    }
    let (runtime, stop) = (Runtime::new().expect("threads"), CancellationToken::new());
    let client = cluster.client(0);
    let producers = TOPICS.map(|(topic, ..)| {
        runtime.spawn(produce(client.clone(), topic, histories.clone(), stop.clone()))
    });
    runtime.spawn(work(cluster.client(1), histories.clone()));
    runtime.block_on(progress(&cluster, &histories, TOPICS.len()));
    let mut remaining_faults = Vec::new();
    for round in 1..=rounds {
        if remaining_faults.is_empty() {
            // In a short run the two tests split the faults, so that each fault occurs once.
            let parity = u64::from(cluster.is_secured);
            remaining_faults.extend(
                (0..FAULT_KINDS).filter(|fault| rounds >= FAULT_KINDS || fault % 2 == parity),
            );
        }
        let victim = cluster.owner(TOPICS[random.below(TOPICS.len() as u64) as usize].0);
        let begun = Instant::now();
        cluster.avoid(victim);
        let await_progress = |cluster: &Cluster, topics: usize| {
            runtime.block_on(progress(cluster, &histories, topics))
        };
        let fault = match remaining_faults
            .swap_remove(random.below(remaining_faults.len() as u64) as usize)
        {
            fault @ 0..10 => inject_process_fault(&mut cluster, victim, fault),
            fault => inject_system_fault(
                &cluster,
                &faults,
                victim,
                (fault, random.below(1 << 32)),
                await_progress,
            ),
        };
        cluster.until_healthy();
        await_progress(&cluster, TOPICS.len());
        println!("round {round}: broker {victim} {fault}; {:?}", begun.elapsed());
    }
    stop.cancel();
    for ((topic, ..), producer) in TOPICS.into_iter().zip(producers) {
        let last = runtime.block_on(producer).expect("it does not panic");
        let log = runtime.block_on(read_until(&client, topic, last));
        cluster.until("the workers are done", |cluster| {
            let described = cluster.json(&format!("topics describe {topic}"));
            described["subscriptions"]
                .as_array()
                .expect("a list")
                .iter()
                .all(|subscription| subscription["backlog"] == 0)
        });
        let history = History { log, ..histories.borrow()[topic].clone() };
        let recovered = history.log.iter().filter(|delivery| delivery.is_recovered).count();
        println!("{topic}: {} acknowledged, {recovered} recovered", history.published.len());
        assert_eq!(history.check(), Ok(()), "{topic}");
    }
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
                    cluster.until_declared_dead(victim);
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
            cluster.until_declared_dead(victim);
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
    (fault, seed): (u64, u64),
    await_progress: impl Fn(&Cluster, usize),
) -> &'static str {
    let (others, victim_only) = (&[1, 2].map(|step| (victim + step) % 3), &[victim]);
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
    (0..3).for_each(|at| faults.set(cluster, at, Fault::None));
    // Let any move that the fault delayed finish. If the next round killed the source broker first,
    // the topic would correctly wait for that broker's disk.
    cluster.until_moves_finish();
    description
}

/// Waits until each of the first `topics` topics has an acked message newer than this call.
async fn progress(cluster: &Cluster, histories: &Histories, topics: usize) {
    for (topic, ..) in TOPICS.into_iter().take(topics) {
        let last = histories.borrow()[topic].published.keys().next_back().copied();
        let mut updates = histories.subscribe();
        let progressed = updates.wait_for(|all| {
            let finished = all[topic].deliveries.iter().rev().find(|(_, is_acked)| *is_acked);
            finished.is_some_and(|(delivery, _)| Some(delivery.number) > last)
        });
        if timeout(TIMEOUT, progressed).await.is_err() {
            let described = cluster.ok(&format!("topics describe {topic}"));
            panic!("{topic} made no progress after message {last:?}:\n{described}");
        }
    }
}

/// Publishes numbered messages until `stop` is cancelled. Returns the last acknowledged number.
async fn produce(
    client: Client,
    topic: &'static str,
    histories: Histories,
    stop: CancellationToken,
) -> u64 {
    let producer = client.producer(topic).timeout(TIMEOUT).open().await.expect("opens");
    let mut ticker = tokio::time::interval(PUBLISH_INTERVAL);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut number = 0;
    loop {
        ticker.tick().await;
        let is_last = stop.is_cancelled();
        let id = producer
            .send(payload("p", number), None)
            .await
            .expect("the client retries through faults");
        histories.send_modify(|all| {
            all.get_mut(topic).expect("a test topic").published.insert(number, id.offset());
        });
        if is_last {
            return number;
        }
        number += 1;
    }
}

fn delivered(message: &Message) -> Delivered {
    let text = String::from_utf8_lossy(&message.payload()).into_owned();
    let (_, number) = parse(&text).expect("it was published");
    let is_recovered = message.attribute("x-recovered-from").is_some();
    Delivered { offset: message.offset(), number, is_recovered }
}

/// Consumes and acks all topics with one pattern consumer, and records each delivery.
async fn work(client: Client, histories: Histories) {
    let consumer =
        client.consumer("/default/lab/*", "workers").subscribe().await.expect("subscribes");
    loop {
        let batch = consumer
            .next_batch(500, PUBLISH_INTERVAL)
            .await
            .expect("the client retries through faults");
        let mut acks = Vec::new();
        histories.send_modify(|all| {
            for message in &batch {
                let deliveries =
                    &mut all.get_mut(message.topic()).expect("a test topic").deliveries;
                acks.push((message.topic(), deliveries.len(), consumer.ack(message)));
                deliveries.push((delivered(message), false));
            }
        });
        // Use a deadline so that acks waiting for a stalled disk do not block the other topics.
        let deadline = tokio::time::Instant::now() + Duration::from_secs(2);
        for (topic, at, ack) in acks {
            let is_acked = matches!(timeout_at(deadline, ack).await, Ok(Ok(_)));
            histories.send_modify(|all| {
                all.get_mut(topic).expect("a test topic").deliveries[at].1 = is_acked
            });
        }
    }
}

/// Reads the topic's log up to and including the message numbered `last`.
async fn read_until(client: &Client, topic: &str, last: u64) -> Vec<Delivered> {
    let consumer = client.consumer(topic, "audit").subscribe().await.expect("subscribes");
    let mut log = BTreeMap::new();
    while log.last_key_value().is_none_or(|(_, delivery): (_, &Delivered)| delivery.number != last)
    {
        let message = timeout(TIMEOUT, consumer.next()).await.expect("in time").expect("received");
        log.insert(message.offset(), delivered(&message));
        drop(consumer.ack(&message));
    }
    consumer.close().await;
    log.into_values().collect()
}
