//! Producers and a worker that keep running while faults are injected, and the check of their
//! [histories](super::history) afterwards.

use super::history::{Delivered, History};
use super::{Cluster, TIMEOUT};
use crate::load::{parse, payload};
use danube_sdk::{Client, Message};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

/// The interval between two publishes to a topic in a long run.
const FULL_PACE: Duration = Duration::from_millis(25);

/// Returns whether a long run is to use little CPU, so that several can share a machine.
fn is_light() -> bool {
    std::env::var_os("DANUBE_TEST_LIGHT").is_some()
}

/// Returns the interval between two publishes to a topic, and the length of the payload's prefix.
///
/// A short run shares the machine with other tests, so it sends fewer and larger messages. They
/// fill the journal files as fast as those of a long run.
fn pace() -> (Duration, usize) {
    if is_light() {
        return (Duration::from_millis(500), 500);
    }
    match std::env::var_os("DANUBE_TEST_ROUNDS") {
        Some(_) => (FULL_PACE, 1),
        None => (Duration::from_millis(100), 1_500),
    }
}

type Histories = watch::Sender<BTreeMap<&'static str, History>>;

/// The name below `/default/lab`, the intent and the persistence level of each topic. With
/// `default`, the topic names no level, and must neither lose nor reorder a message.
type Topics = &'static [(&'static str, &'static str, &'static str)];

pub(super) struct Traffic {
    topics: Topics,
    histories: Histories,
    client: Client,
    producers: Vec<JoinHandle<u64>>,
    stop: CancellationToken,
    runtime: Runtime,
}

impl Traffic {
    /// Creates the topics, and returns once each has had a message acked.
    pub(super) fn start(cluster: &Cluster, topics: Topics) -> Traffic {
        let histories = Histories::default();
        for (topic, intent, level) in topics.iter().copied() {
            let flag =
                if level == "default" { String::new() } else { format!("--persistence {level}") };
            cluster.ok(&format!("topics create {topic} --intent {intent} {flag}"));
            // A Shared subscription of an audit log gets one message at a time, which is too slow.
            let kind =
                if intent == "audit_log" && pace().0 == FULL_PACE { "--type failover" } else { "" };
            for subscription in ["workers", "audit"] {
                cluster.ok(&format!("topics create-subscription {topic} -s {subscription} {kind}"));
            }
            let history = History { may_lag: level == "wal_shipped", ..History::default() };
            histories.send_modify(|all| drop(all.insert(topic, history)));
        }
        let runtime = Runtime::new().expect("threads");
        let stop = CancellationToken::new();
        let client = cluster.client(0);
        let producers = topics.iter().map(|(topic, ..)| {
            runtime.spawn(produce(client.clone(), topic, histories.clone(), stop.clone()))
        });
        let producers = producers.collect();
        runtime.spawn(work(cluster.client(1), histories.clone()));
        runtime.block_on(progress(cluster, &histories, topics));
        Traffic { topics, histories, client, producers, stop, runtime }
    }

    /// Waits until each of the first `count` topics has an acked message newer than this call.
    pub(super) fn await_progress(&self, cluster: &Cluster, count: usize) {
        self.runtime.block_on(progress(cluster, &self.histories, &self.topics[..count]));
    }

    /// Checks the offsets that the clients have seen so far.
    pub(super) fn check_offsets(&self) {
        let histories = self.histories.borrow().clone();
        for (topic, history) in histories {
            assert_eq!(history.check_offsets(), Ok(()), "{topic}");
        }
    }

    /// Stops the producers, and checks each topic's history against the delivery guarantees.
    pub(super) fn check(self, cluster: &Cluster) {
        let Traffic { topics, histories, client, producers, stop, runtime } = self;
        stop.cancel();
        for ((topic, ..), producer) in topics.iter().zip(producers) {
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
}

async fn progress(cluster: &Cluster, histories: &Histories, topics: Topics) {
    for (topic, ..) in topics {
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
    let (interval, prefix_len) = pace();
    let mut ticker = tokio::time::interval(interval);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut number = 0;
    loop {
        ticker.tick().await;
        let is_last = stop.is_cancelled();
        let id = producer
            .send(payload(&"p".repeat(prefix_len), number), None)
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
    let (interval, _) = pace();
    let consumer =
        client.consumer("/default/lab/*", "workers").subscribe().await.expect("subscribes");
    loop {
        let batch =
            consumer.next_batch(500, interval).await.expect("the client retries through faults");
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
