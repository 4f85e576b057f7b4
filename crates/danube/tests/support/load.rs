//! A load generator that records which publishes and acks the broker confirmed.
//!
//! A [`Load`] has topics of three intents, each with several producers and one acknowledging
//! consumer. It runs until the broker stops and can run again after each restart. [`Load::check`]
//! then compares the log with the recorded confirmations.
//!
//! Publishes are never retried. An acknowledged message must therefore be in the log exactly once,
//! one without a response at most once, and no other message at all. Likewise, a confirmed ack must
//! have taken effect, and an ack without a response may have.

use crate::harness::Addresses;
use crate::wire::{Control, Wire, message, offset_of, within};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::Streaming;

/// Topic names and intents. The first is written to the page cache; the other two are fsynced.
pub const TOPICS: [(&str, &str); 3] = [
    ("/default/load-events", "event_stream"),
    ("/default/load-tasks", "task_queue"),
    ("/default/load-ledger", "audit_log"),
];
/// Number of producers per topic.
const PRODUCERS: usize = 3;
/// The subscription that is read under load.
pub const WORKERS: &str = "workers";
/// The subscription that is read only by the final check, so that it retains the whole log.
pub const AUDIT: &str = "audit";

/// The publishes that one producer attempted, and those that the broker acknowledged.
#[derive(Debug, Clone, Default)]
pub struct ProducerHistory {
    /// Number of attempted publishes, which is also the next sequence number.
    pub attempted: u64,
    /// Sequence numbers of the acknowledged publishes.
    pub acknowledged: BTreeSet<u64>,
}

/// A producer's topic and name.
type ProducerKey = (&'static str, String);

/// A workload for one broker, with the history of its publishes and acks.
#[derive(Debug, Default)]
pub struct Load {
    histories: BTreeMap<ProducerKey, ProducerHistory>,
    acks: BTreeMap<&'static str, AckHistory>,
    /// Running count of acknowledged publishes.
    acknowledged_count: watch::Sender<u64>,
}

/// The acks that the consumer of one topic sent.
#[derive(Debug, Default)]
pub struct AckHistory {
    /// Offsets whose ack the broker confirmed.
    pub confirmed: BTreeSet<u64>,
    /// Offsets whose ack was in flight when the broker stopped.
    pub unconfirmed: BTreeSet<u64>,
}

impl Load {
    /// Creates the topics and their subscriptions.
    pub async fn set_up(at: &Addresses) -> Load {
        let mut control = Control::connect(&at.admin).await;
        let mut wire = Wire::connect(&at.broker).await;
        let mut load = Load::default();
        for (topic, intent) in TOPICS {
            control.create_topic(topic, intent).await;
            for subscription in [AUDIT, WORKERS] {
                wire.subscribe(topic, subscription, "c").await.expect("subscribed");
            }
            load.acks.insert(topic, AckHistory::default());
            for producer in 0..PRODUCERS {
                load.histories.insert((topic, format!("p{producer}")), ProducerHistory::default());
            }
        }
        load
    }

    /// Publishes and consumes until the future `end` has stopped the broker.
    pub async fn run(&mut self, at: &Addresses, end: impl Future<Output = ()>) {
        let mut producers = JoinSet::new();
        let mut consumers = JoinSet::new();
        for (topic, _) in TOPICS {
            let wire = Wire::connect(&at.broker).await;
            for (key, history) in
                self.histories.iter().filter(|((producer_topic, _), _)| *producer_topic == topic)
            {
                let acknowledged_count = self.acknowledged_count.clone();
                producers.spawn(publish(
                    wire.clone(),
                    key.clone(),
                    history.clone(),
                    acknowledged_count,
                ));
            }
            let acks = self.acks.remove(topic).expect("made in set_up");
            consumers.spawn(consume(wire, topic, acks));
        }
        end.await;
        while let Some(done) = within("the producers to stop", producers.join_next()).await {
            let (key, history) = done.expect("no producer panics");
            self.histories.insert(key, history);
        }
        while let Some(done) = within("the consumers to stop", consumers.join_next()).await {
            let (topic, acks) =
                done.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
            self.acks.insert(topic, acks);
        }
    }

    /// Returns a future that resolves once `count` more publishes have been acknowledged.
    pub fn after_acknowledged(&self, count: u64) -> impl Future<Output = ()> + use<> {
        let mut acknowledged_count = self.acknowledged_count.subscribe();
        let goal = *acknowledged_count.borrow() + count;
        async move {
            let reached =
                acknowledged_count.wait_for(|acknowledged_count| *acknowledged_count >= goal);
            within("messages to be acknowledged", reached).await.expect("the load is not dropped");
        }
    }

    /// Returns the number of publishes acknowledged so far.
    pub fn acknowledged(&self) -> usize {
        self.histories.values().map(|history| history.acknowledged.len()).sum()
    }

    /// Reads back every topic and asserts that no confirmed publish or ack was lost.
    pub async fn check(&mut self, at: &Addresses) {
        for (topic, _) in TOPICS {
            let mut wire = Wire::connect(&at.broker).await;
            let log = read_all(&mut wire, at, topic, AUDIT).await;
            self.check_log(topic, &log);
            // Drain the messages that the consumer did not reach under load.
            let rest = read_all(&mut wire, at, topic, WORKERS).await;
            let AckHistory { confirmed, unconfirmed } =
                self.acks.get_mut(topic).expect("made in set_up");
            for (offset, payload) in rest {
                assert!(
                    confirmed.insert(offset),
                    "{topic}: {payload} at {offset} redelivered after its ack"
                );
            }
            let lost = log.iter().map(|(offset, _)| offset);
            let lost: Vec<_> = lost
                .filter(|offset| !confirmed.contains(offset) && !unconfirmed.contains(offset))
                .collect();
            assert!(lost.is_empty(), "{topic}: never delivered: {lost:?}");
        }
    }

    fn check_log(&self, topic: &str, log: &[(u64, String)]) {
        let histories =
            self.histories.iter().filter(|((producer_topic, _), _)| *producer_topic == topic);
        check_log(topic, log, histories.map(|((_, name), history)| (name.as_str(), history)));
    }
}

/// Asserts that `log` has every acknowledged message once, in order, and no unpublished message.
pub fn check_log<'a>(
    topic: &str,
    log: &[(u64, String)],
    histories: impl Iterator<Item = (&'a str, &'a ProducerHistory)>,
) {
    assert!(log.is_sorted_by(|a, b| a.0 < b.0), "{topic}: offsets must increase");
    let mut found: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for (offset, payload) in log {
        let (name, sequence) = parse(payload).unwrap_or_else(|| {
            panic!("{topic}: {payload:?} at {offset} was never published");
        });
        found.entry(name).or_default().push(sequence);
    }
    for (name, history) in histories {
        let found = found.remove(name).unwrap_or_default();
        assert!(
            found.is_sorted_by(|a, b| a < b),
            "{topic} {name}: out of order or duplicated: {found:?}"
        );
        assert!(
            found.last().is_none_or(|last| *last < history.attempted),
            "{topic} {name}: never published"
        );
        let found: BTreeSet<u64> = found.into_iter().collect();
        let lost: Vec<_> = history.acknowledged.difference(&found).collect();
        assert!(lost.is_empty(), "{topic} {name}: acknowledged and lost: {lost:?}");
    }
    assert!(found.is_empty(), "{topic}: unknown producers: {:?}", found.keys());
}

/// Builds a payload from the producer name, the sequence number and padding of varying length.
pub fn payload(name: &str, sequence: u64) -> Vec<u8> {
    let filler = usize::try_from(sequence * 37 % 900).expect("small");
    format!("{name}/{sequence}/{}", "x".repeat(filler)).into_bytes()
}

/// Returns the producer name and sequence number of a [`payload`], or `None` for any other text.
pub fn parse(text: &str) -> Option<(&str, u64)> {
    let (name, rest) = text.split_once('/')?;
    let (sequence, _) = rest.split_once('/')?;
    let sequence = sequence.parse().ok()?;
    (payload(name, sequence) == text.as_bytes()).then_some((name, sequence))
}

/// Publishes one message after another until one is not acknowledged.
async fn publish(
    mut wire: Wire,
    key: ProducerKey,
    mut history: ProducerHistory,
    acknowledged_count: watch::Sender<u64>,
) -> (ProducerKey, ProducerHistory) {
    let (topic, name) = &key;
    if let Ok(id) = wire.create_producer(topic, name).await {
        loop {
            let sequence = history.attempted;
            history.attempted += 1;
            let message = message(topic, id, name, payload(name, sequence));
            if wire.send(message).await.is_err() {
                break;
            }
            history.acknowledged.insert(sequence);
            acknowledged_count.send_modify(|count| *count += 1);
        }
    }
    (key, history)
}

/// Acknowledges every delivered message until the stream ends or an ack fails.
pub async fn consume(
    mut wire: Wire,
    topic: &'static str,
    mut acks: AckHistory,
) -> (&'static str, AckHistory) {
    let Ok(id) = wire.subscribe(topic, WORKERS, "c").await else { return (topic, acks) };
    let Ok(mut stream) = wire.receive(id).await else { return (topic, acks) };
    while let Ok(Some(message)) = within("a message or the end", stream.message()).await {
        let offset = offset_of(&message);
        assert!(!acks.confirmed.contains(&offset), "{topic}: {offset} redelivered after its ack");
        if wire.ack(&message, WORKERS).await.is_err() {
            acks.unconfirmed.insert(offset);
            break;
        }
        acks.confirmed.insert(offset);
    }
    (topic, acks)
}

/// Receives and acknowledges a subscription's whole backlog, and returns offsets and payloads.
pub async fn read_all(
    wire: &mut Wire,
    at: &Addresses,
    topic: &str,
    subscription: &str,
) -> Vec<(u64, String)> {
    let mut control = Control::connect(&at.admin).await;
    let id = wire.subscribe(topic, subscription, "c").await.expect("subscribed");
    let mut stream: Streaming<_> = wire.receive(id).await.expect("opened");
    let mut all = Vec::new();
    let reading = async {
        loop {
            // The timeout only triggers a backlog check, so a slow broker is read in full.
            match tokio::time::timeout(Duration::from_millis(100), stream.message()).await {
                Ok(item) => {
                    let message = item.expect("no stream error").expect("the stream is open");
                    wire.ack(&message, subscription).await.expect("acknowledged");
                    let text = String::from_utf8_lossy(&message.payload).into_owned();
                    all.push((offset_of(&message), text));
                }
                Err(_) if control.backlog(topic, subscription).await == 0 => break,
                Err(_) => {}
            }
        }
    };
    within("the whole log", reading).await;
    all
}
