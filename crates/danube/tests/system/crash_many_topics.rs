//! Kills the broker with SIGKILL under a mixed load on 200 topics of every durability level:
//! fsynced, written to the page cache, and not persisted.
//!
//! The topics share one journal, so a kill during a group commit affects many of them at once.

use crate::harness::{Addresses, Node};
use crate::load::{
    AUDIT, AckHistory, ProducerHistory, WORKERS, check_log, consume, payload, read_all,
};
use crate::random::Random;
use crate::wire::{Control, Wire, message, within};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::task::{JoinSet, block_in_place};

/// For each intent: its name, the number of topics, and whether they are persisted.
const KINDS: [(&str, usize, bool); 4] = [
    ("event_stream", 80, true),
    ("task_queue", 60, true),
    ("audit_log", 40, true),
    ("realtime", 20, false),
];
/// Every nth persisted topic has a consumer that acknowledges messages.
const CONSUMED_EVERY: usize = 5;
/// Number of publishing connections. Each serves a separate subset of the topics.
const PUBLISHERS: usize = 8;
/// Number of kills.
const ROUNDS: u32 = 6;
/// Number of further kills, each after twice the time, while most topics have no message.
const EXTRA_ROUNDS_MAX: u32 = 5;
/// Maximum time under load before a kill, except in those further rounds.
const UPTIME_MAX_US: u64 = 700_000;
/// Number of topics that are read back concurrently.
const READERS: usize = 16;
const PRODUCER_NAME: &str = "p";

/// A topic with the publishes and acks that the broker confirmed for it.
struct Topic {
    name: &'static str,
    persisted: bool,
    history: ProducerHistory,
    acks: Option<AckHistory>,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_hundred_topics_keep_their_guarantees_across_kills() {
    let (mut random, seed) = Random::seeded();
    println!("kill times from DANUBE_TEST_SEED={seed}");
    // Use small journal files, so that some kills hit a file rollover.
    let config = tempfile::NamedTempFile::new().expect("a temporary file can be made");
    std::fs::write(config.path(), "storage:\n  journal_file_bytes: 262144\n").expect("written");
    let config = config.path().to_str().expect("a UTF-8 path");
    let mut node = block_in_place(|| Node::start_with(&["--config-file", config]));
    let addresses = node.addresses().clone();
    let mut topics = set_up(&addresses).await;
    for round in 1..=ROUNDS + EXTRA_ROUNDS_MAX {
        let uptime = match round.saturating_sub(ROUNDS) {
            0 if round % 3 == 0 => UPTIME_MAX_US,
            0 => random.below(UPTIME_MAX_US),
            _ if most_have_messages(&topics) => break,
            extra => UPTIME_MAX_US << extra,
        };
        let killing = async {
            tokio::time::sleep(Duration::from_micros(uptime)).await;
            block_in_place(|| node.kill());
        };
        topics = run_load(&addresses, topics, killing).await;
        block_in_place(|| node.restart());
        let acknowledged: usize = topics.iter().map(|topic| topic.history.acknowledged.len()).sum();
        println!("round {round}: killed after {uptime} us, {acknowledged} acknowledged");
    }
    assert!(most_have_messages(&topics), "most topics were never written to");
    check(&addresses, topics).await;
}

fn most_have_messages(topics: &[Topic]) -> bool {
    let busy = topics.iter().filter(|topic| !topic.history.acknowledged.is_empty()).count();
    busy > topics.len() / 2
}

async fn set_up(at: &Addresses) -> Vec<Topic> {
    let mut control = Control::connect(&at.admin).await;
    let mut wire = Wire::connect(&at.broker).await;
    let mut topics = Vec::new();
    for (intent, count, persisted) in KINDS {
        for index in 0..count {
            let name: &'static str = format!("/default/many-{intent}-{index}").leak();
            control.create_topic(name, intent).await;
            let consumed = persisted && index % CONSUMED_EVERY == 0;
            if persisted {
                wire.subscribe(name, AUDIT, "c").await.expect("subscribed");
            }
            if consumed {
                wire.subscribe(name, WORKERS, "c").await.expect("subscribed");
            }
            let acks = consumed.then(AckHistory::default);
            topics.push(Topic { name, persisted, history: ProducerHistory::default(), acks });
        }
    }
    topics
}

/// Publishes and consumes until the future `end` has stopped the broker.
async fn run_load(at: &Addresses, topics: Vec<Topic>, end: impl Future<Output = ()>) -> Vec<Topic> {
    let mut publishers = JoinSet::new();
    let mut consumers = JoinSet::new();
    let mut shares: Vec<Vec<Topic>> = (0..PUBLISHERS).map(|_| Vec::new()).collect();
    for (index, mut topic) in topics.into_iter().enumerate() {
        if let Some(acks) = topic.acks.take() {
            // Each consumer has its own connection.
            let wire = Wire::connect(&at.broker).await;
            consumers.spawn(consume(wire, topic.name, acks));
        }
        shares[index % PUBLISHERS].push(topic);
    }
    for share in shares {
        publishers.spawn(publish(Wire::connect(&at.broker).await, share));
    }
    end.await;
    let mut topics = Vec::new();
    while let Some(done) = within("the publishers to stop", publishers.join_next()).await {
        topics.extend(done.expect("no publisher panics"));
    }
    while let Some(done) = within("the consumers to stop", consumers.join_next()).await {
        let (name, acks) =
            done.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
        let topic = topics.iter_mut().find(|topic: &&mut Topic| topic.name == name);
        topic.expect("its publisher returned the topic").acks = Some(acks);
    }
    topics
}

/// Publishes in rounds, one concurrent message per topic, until a publish fails.
async fn publish(wire: Wire, mut topics: Vec<Topic>) -> Vec<Topic> {
    let mut ids = BTreeMap::new();
    loop {
        let mut in_flight = JoinSet::new();
        let share = std::mem::take(&mut topics);
        for mut topic in share {
            let mut wire = wire.clone();
            let id = ids.get(topic.name).copied();
            in_flight.spawn(async move {
                let id = match id {
                    Some(id) => id,
                    None => match create(&mut wire, &topic).await {
                        Some(id) => id,
                        None => return (topic, None),
                    },
                };
                let sequence = topic.history.attempted;
                topic.history.attempted += 1;
                let message =
                    message(topic.name, id, PRODUCER_NAME, payload(PRODUCER_NAME, sequence));
                if wire.send(message).await.is_err() {
                    return (topic, None);
                }
                topic.history.acknowledged.insert(sequence);
                (topic, Some(id))
            });
        }
        let mut failed = false;
        while let Some(done) = in_flight.join_next().await {
            let (topic, id) = done.expect("no publish panics");
            match id {
                Some(id) => drop(ids.insert(topic.name, id)),
                None => failed = true,
            }
            topics.push(topic);
        }
        if failed {
            return topics;
        }
    }
}

/// Creates a producer whose dispatch strategy matches the topic's, and returns its id.
async fn create(wire: &mut Wire, topic: &Topic) -> Option<u64> {
    if topic.persisted {
        return wire.create_producer(topic.name, PRODUCER_NAME).await.ok();
    }
    wire.create_non_reliable_producer(topic.name, PRODUCER_NAME).await.ok()
}

/// Reads back every persisted topic and compares it with what the broker confirmed.
async fn check(at: &Addresses, topics: Vec<Topic>) {
    let mut left: Vec<Topic> = topics.into_iter().filter(|topic| topic.persisted).collect();
    let mut reading = JoinSet::new();
    loop {
        while reading.len() < READERS
            && let Some(topic) = left.pop()
        {
            reading.spawn(check_topic(at.clone(), topic));
        }
        let Some(done) = within("a topic to be read", reading.join_next()).await else { return };
        done.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
    }
}

async fn check_topic(at: Addresses, topic: Topic) {
    let mut wire = Wire::connect(&at.broker).await;
    let log = read_all(&mut wire, &at, topic.name, AUDIT).await;
    check_log(topic.name, &log, std::iter::once((PRODUCER_NAME, &topic.history)));
    let Some(mut acks) = topic.acks else { return };
    for (offset, payload) in read_all(&mut wire, &at, topic.name, WORKERS).await {
        let first = acks.confirmed.insert(offset);
        assert!(first, "{}: {payload} at {offset} was redelivered after its ack", topic.name);
    }
    let delivered =
        |offset: &u64| acks.confirmed.contains(offset) || acks.unconfirmed.contains(offset);
    let lost: Vec<u64> =
        log.iter().map(|(offset, _)| *offset).filter(|at| !delivered(at)).collect();
    assert!(lost.is_empty(), "{}: never delivered: {lost:?}", topic.name);
}
