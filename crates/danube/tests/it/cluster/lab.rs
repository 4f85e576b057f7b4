//! Brokers are killed, frozen, stopped, drained and cut off at random, their disks stall and their clocks jump, while clients
//! that know one address go on.
//!
//! `DANUBE_TEST_ROUNDS` says how many rounds each of both tests has, `DANUBE_TEST_SEED` repeats their faults.
//!
//! Law: each round ends with a healthy cluster in which every topic is served, and the [history](super::history) is the judge.

use super::faults::{Fault, Faults};
use super::history::{Delivered, History};
use super::{Cluster, PATIENCE};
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

const ROUNDS: u64 = FAULTS / 2;
/// Kinds of rounds; each run of so many has them all.
const FAULTS: u64 = 18;
/// Name, intent and persistence.
const TOPICS: [(&str, &str, &str); 5] = [
    ("/default/lab/jobs", "task_queue", "tier"),
    ("/default/lab/ledger", "audit_log", "tier"),
    ("/default/lab/mails", "task_queue", "wal_shipped"),
    ("/default/lab/events", "event_stream", "wal_shipped"),
    ("/default/lab/local", "task_queue", "wal"),
];
/// Between two publishes to a topic.
const PACE: Duration = Duration::from_millis(25);

type Histories = watch::Sender<BTreeMap<&'static str, History>>;

#[test]
fn no_promise_is_broken_whatever_happens_to_one_broker() {
    run(Faults::start(false));
}

#[test]
fn nor_with_tls_and_tokens() {
    run(Faults::start(true));
}

fn run((mut cluster, faults): (Cluster, Faults)) {
    let (mut random, seed) = Random::seeded();
    println!("faults from DANUBE_TEST_SEED={seed}");
    let rounds =
        std::env::var("DANUBE_TEST_ROUNDS").map_or(ROUNDS, |it| it.parse().expect("a number"));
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
    let mut left = Vec::new();
    for round in 1..=rounds {
        if left.is_empty() {
            // In a short run the two tests split the faults, so that each fault occurs once.
            let parity = u64::from(cluster.is_secured);
            left.extend((0..FAULTS).filter(|fault| rounds >= FAULTS || fault % 2 == parity));
        }
        let victim = cluster.owner(TOPICS[random.below(TOPICS.len() as u64) as usize].0);
        let begun = Instant::now();
        cluster.avoid(victim);
        let goes_on = |cluster: &Cluster, topics: usize| {
            runtime.block_on(progress(cluster, &histories, topics))
        };
        let fault = match left.swap_remove(random.below(left.len() as u64) as usize) {
            fault @ 0..10 => strike(&mut cluster, victim, fault),
            fault => disturb(&cluster, &faults, victim, (fault, random.below(1 << 32)), goes_on),
        };
        cluster.until_healthy();
        goes_on(&cluster, TOPICS.len());
        println!("round {round}: broker {victim} {fault}; {:?}", begun.elapsed());
    }
    stop.cancel();
    for ((topic, ..), producer) in TOPICS.into_iter().zip(producers) {
        let last = runtime.block_on(producer).expect("it does not panic");
        let log = runtime.block_on(read_until(&client, topic, last));
        cluster.until("the workers are done", |it| {
            let described = it.json(&format!("topics describe {topic}"));
            described["subscriptions"]
                .as_array()
                .expect("a list")
                .iter()
                .all(|it| it["backlog"] == 0)
        });
        let history = History { log, ..histories.borrow()[topic].clone() };
        let recovered = history.log.iter().filter(|it| it.is_recovered).count();
        println!("{topic}: {} acknowledged, {recovered} recovered", history.published.len());
        assert_eq!(history.judge(), Ok(()), "{topic}");
    }
}

/// Does something to a broker, and brings it back; what that was.
fn strike(cluster: &mut Cluster, victim: usize, fault: u64) -> &'static str {
    let id = cluster.ids[victim];
    match fault {
        0..=5 => {
            cluster.nodes[victim].kill();
            let told = match fault {
                0 => "is killed, and back at once",
                1 | 2 => {
                    cluster.until_away(victim);
                    "is killed, and back during its failover"
                }
                _ => {
                    cluster.until_away(victim);
                    cluster.until_nothing_moves();
                    "is killed"
                }
            };
            cluster.nodes[victim].restart();
            told
        }
        6 | 7 => {
            cluster.nodes[victim].signal(Signal::STOP);
            cluster.until_away(victim);
            if fault == 6 {
                cluster.until_nothing_moves();
            }
            cluster.nodes[victim].signal(Signal::CONT);
            if fault == 6 { "is frozen" } else { "is frozen, and wakes during its failover" }
        }
        8 => {
            assert!(cluster.nodes[victim].terminate().success());
            cluster.nodes[victim].restart();
            "is restarted"
        }
        _ => {
            // A leader may change meanwhile on a machine that is as busy as this one.
            for verb in ["unload --max-parallel 8", "activate"] {
                let line = format!("brokers {verb} --broker-id {id}");
                cluster.until(&line, |it| it.ctl(&line).code == 0);
            }
            "is drained"
        }
    }
}

/// Has something be wrong around a broker that lives, and mends it; what that was.
fn disturb(
    cluster: &Cluster,
    faults: &Faults,
    victim: usize,
    (fault, seed): (u64, u64),
    goes_on: impl Fn(&Cluster, usize),
) -> &'static str {
    let (others, alone) = (&[1, 2].map(|step| (victim + step) % 3), &[victim]);
    let seed = 1 + seed.cast_signed();
    let (own, theirs, told) = match fault {
        10 => (Fault::CutFrom(others), Fault::CutFrom(alone), "is cut off"),
        11 => (Fault::CutFrom(others), Fault::None, "reaches nobody"),
        12 => (Fault::None, Fault::CutFrom(alone), "is reached by nobody"),
        13 => (Fault::Lossy(others, seed), Fault::Lossy(alone, seed), "has a bad network"),
        14 => (Fault::Clock(3_600), Fault::None, "is an hour ahead"),
        // With more it rightly refuses the tokens of this test, which are from its future.
        15 if cluster.is_secured => (Fault::Clock(-4), Fault::None, "is 4 s behind"),
        15 => (Fault::Clock(-3_600), Fault::None, "is an hour behind"),
        16 => (Fault::LogStalls, Fault::None, "has a log that stalls"),
        _ => (Fault::DiskStalls, Fault::None, "has a disk that stalls"),
    };
    println!("broker {victim} {told}");
    (0..3).for_each(|at| faults.set(cluster, at, if at == victim { own } else { theirs }));
    match fault {
        #[expect(
            clippy::disallowed_methods,
            reason = "what comes of it depends on who leads, so it outlasts every timeout"
        )]
        11 | 12 => std::thread::sleep(Duration::from_secs(7)),
        13..=15 => {
            // It may be refused.
            cluster.ctl(&format!("topics unload {}", TOPICS[seed as usize % TOPICS.len()].0));
            goes_on(cluster, TOPICS.len());
        }
        _ => {
            cluster.until_away(victim);
            // But for the one on its disk alone.
            goes_on(cluster, TOPICS.len() - 1);
        }
    }
    (0..3).for_each(|at| faults.set(cluster, at, Fault::None));
    // A move that the fault has held up must end. If its owner were killed first, it would rightly wait for that disk.
    cluster.until_nothing_moves();
    told
}

/// Waits until a worker has finished a message of each of the first `topics` that was published after this call.
async fn progress(cluster: &Cluster, histories: &Histories, topics: usize) {
    for (topic, ..) in TOPICS.into_iter().take(topics) {
        let last = histories.borrow()[topic].published.keys().next_back().copied();
        let mut told = histories.subscribe();
        let goes_on = told.wait_for(|all| {
            let finished = all[topic].worked.iter().rev().find(|(_, is_acked)| *is_acked);
            finished.is_some_and(|(it, _)| Some(it.number) > last)
        });
        if timeout(PATIENCE, goes_on).await.is_err() {
            let described = cluster.ok(&format!("topics describe {topic}"));
            panic!("{topic} does not go on after {last:?}:\n{described}");
        }
    }
}

/// Publishes until it is to stop; the last number, which is acknowledged.
async fn produce(
    client: Client,
    topic: &'static str,
    histories: Histories,
    stop: CancellationToken,
) -> u64 {
    let producer = client.producer(topic).timeout(PATIENCE).open().await.expect("opens");
    let mut pace = tokio::time::interval(PACE);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut number = 0;
    loop {
        pace.tick().await;
        let is_last = stop.is_cancelled();
        let id =
            producer.send(payload("p", number), None).await.expect("a failure is only latency");
        histories.send_modify(|all| {
            all.get_mut(topic).expect("one of ours").published.insert(number, id.offset());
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

/// One consumer for all topics, wherever they are.
async fn work(client: Client, histories: Histories) {
    let consumer =
        client.consumer("/default/lab/*", "workers").subscribe().await.expect("subscribes");
    loop {
        let batch = consumer.next_batch(500, PACE).await.expect("a failure is only latency");
        let mut acks = Vec::new();
        histories.send_modify(|all| {
            for message in &batch {
                let worked = &mut all.get_mut(message.topic()).expect("one of ours").worked;
                acks.push((message.topic(), worked.len(), consumer.ack(message)));
                worked.push((delivered(message), false));
            }
        });
        // Those that wait for a stalled disk are not to hold up the other topics.
        let until = tokio::time::Instant::now() + Duration::from_secs(2);
        for (topic, at, ack) in acks {
            let is_acked = matches!(timeout_at(until, ack).await, Ok(Ok(_)));
            histories.send_modify(|all| {
                all.get_mut(topic).expect("one of ours").worked[at].1 = is_acked
            });
        }
    }
}

/// The whole log, which ends with `last`.
async fn read_until(client: &Client, topic: &str, last: u64) -> Vec<Delivered> {
    let consumer = client.consumer(topic, "audit").subscribe().await.expect("subscribes");
    let mut log = BTreeMap::new();
    while log.last_key_value().is_none_or(|(_, it): (_, &Delivered)| it.number != last) {
        let message = timeout(PATIENCE, consumer.next()).await.expect("in time").expect("it comes");
        log.insert(message.offset(), delivered(&message));
        drop(consumer.ack(&message));
    }
    consumer.close().await;
    log.into_values().collect()
}
