//! Brokers are killed, frozen, stopped and drained at random while clients that know one address go on.
//!
//! `DANUBE_TEST_ROUNDS` says how many rounds each of both tests has, `DANUBE_TEST_SEED` repeats their faults.
//!
//! Law: each round ends with a healthy cluster in which every topic is served, and the [history](super::history) is the judge.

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
use tokio::time::{MissedTickBehavior, timeout};
use tokio_util::sync::CancellationToken;

const ROUNDS: u64 = 20;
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
    run(Cluster::start_as(false));
}

#[test]
fn nor_with_tls_and_tokens() {
    run(Cluster::start_as(true));
}

fn run(mut cluster: Cluster) {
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
    runtime.block_on(progress(&cluster, &histories));
    for round in 1..=rounds {
        let victim = cluster.owner(TOPICS[random.below(TOPICS.len() as u64) as usize].0);
        let begun = Instant::now();
        cluster.avoid(victim);
        let fault = strike(&mut cluster, victim, random.below(10));
        cluster.until_healthy();
        runtime.block_on(progress(&cluster, &histories));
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

/// Waits until a worker has finished a message of each topic that was published after this call.
async fn progress(cluster: &Cluster, histories: &Histories) {
    for (topic, ..) in TOPICS {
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
        for (topic, at, ack) in acks {
            let is_acked = ack.await.is_ok();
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
