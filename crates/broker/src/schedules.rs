//! Fires the schedules of the topics that this broker serves.
//!
//! Each topic that has some has one task, which sleeps until the next is due; the topic need not be loaded meanwhile. What this
//! leaves to others: when that is ([`Schedule`]).
//!
//! Law: a firing and the note of its nominal time are one record of the topic's log. Whoever has the message has the note, after
//! a crash or a failover too, so no time fires twice.

use crate::clock::Clock;
use crate::schema::Tagged;
use crate::topic::{Mark, TopicHandle, task_keys};
use crate::topics::Topics;
use bytes::Bytes;
use danube_catalog::{AUDIT_TOPIC, Schedule, Topic};
use danube_core::delivery::ProgressRecord;
use danube_core::delivery::records::{Keyed, TaskStep};
use danube_core::ids::partition_of;
use danube_core::task::{KeyHash, attribute};
use danube_core::{Fault, ProducerId, SubscriptionId, TopicId, WallMs};
use danube_wire::proto::danube::StreamMessage;
use danube_wire::record::{self, header};
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;

/// The name under which the broker publishes them.
const PRODUCER: &str = "danube-schedules";
/// Longest wait without a look at the time of day, in milliseconds: it may have been set.
const LOOK_MS: u64 = 10_000;
/// Pause after a failure, in milliseconds.
const AGAIN_MS: u64 = 1_000;

/// The topics that have a task, and how that hears of a change.
#[derive(Default)]
pub(crate) struct Schedules(Mutex<HashMap<TopicId, watch::Sender<()>>>);

/// A topic is this broker's, and may have other schedules than before.
pub(crate) fn follow(topics: &Arc<Topics>, topic: &Topic) {
    let mut running = topics.schedules.0.lock();
    if let Some(changed) = running.get(&topic.id) {
        changed.send_replace(());
    } else if !topic.overrides.schedules.is_empty() {
        let (changed, changes) = watch::channel(());
        running.insert(topic.id, changed);
        tokio::spawn(run(Arc::downgrade(topics), topic.id, changes));
    }
}

async fn run(topics: Weak<Topics>, id: TopicId, mut changes: watch::Receiver<()>) {
    while let Some(topics) = topics.upgrade().filter(|it| !it.stopping.is_cancelled()) {
        let wait_ms = match fire(&topics, id).await {
            Ok(Some(next)) => next.0.saturating_sub(Clock::wall().0).min(LOOK_MS),
            Ok(None) => {
                let mut running = topics.schedules.0.lock();
                if !changes.has_changed().unwrap_or_default() {
                    return drop(running.remove(&id));
                }
                0
            }
            Err(fault) => {
                tracing::warn!(%fault, "a schedule cannot fire; it is tried again");
                AGAIN_MS
            }
        };
        drop(topics);
        let _ = tokio::time::timeout(Duration::from_millis(wait_ms), changes.changed()).await;
    }
}

/// Fires what is due; answers when the next is, if anything is left to do here.
async fn fire(topics: &Topics, id: TopicId) -> Result<Option<WallMs>, Fault> {
    let view = topics.meta.view();
    let ours = view.topic_by_id(id).filter(|(name, it)| {
        it.owner == topics.meta.node() && !name.as_str().starts_with(AUDIT_TOPIC)
    });
    let Some((name, topic)) = ours else { return Ok(None) };
    // Each partition knows all schedules, and fires those whose keys it has.
    let partitions = view.partitions(&name.base());
    let is_here = |it: &Schedule| {
        partitions.get(it.key.as_ref().map_or(0, |key| partition_of(key, partitions.len())))
            == Some(name)
    };
    let own = topic.overrides.schedules.iter().filter(|(_, it)| is_here(it));
    let own: BTreeMap<_, _> =
        own.map(|(name, it)| (KeyHash::of(&format!("{name} {}", it.when())), (name, it))).collect();
    let (now, fired) = (Clock::wall(), task_keys(&topics.store.topic(id, topic.epoch)));
    let removed = fired
        .keys()
        .filter(|key| !Mark::ALL.map(Mark::key).contains(key) && !own.contains_key(key));
    let mut notes: Vec<_> = removed.map(|key| note(*key, None)).collect();
    let mut due = Vec::new();
    for (key, (name, schedule)) in &own {
        match fired.get(key).map(|last| schedule.due(last.until, now)) {
            // A new one has missed nothing.
            None => notes.push(note(*key, Some(now))),
            Some(None) => {}
            Some(Some(nominal)) => {
                notes.push(note(*key, Some(nominal)));
                due.push(message(name, schedule, nominal));
            }
        }
    }
    if !notes.is_empty() {
        let handle = topics.get(name).await?;
        if (handle.identity().id, handle.identity().epoch) != (id, topic.epoch) {
            // Another broker has had it meanwhile, so the notes are to be read again.
            return Ok(Some(now));
        }
        let records = due.iter().filter_map(|message| admitted(topics, &handle, message)).collect();
        handle.append_noted(records, notes).await?;
    }
    Ok(own.values().filter_map(|(_, schedule)| schedule.after(now)).min())
}

fn note(key: KeyHash, fired: Option<WallMs>) -> ProgressRecord {
    let keyed = fired.map(|until| Keyed { until, ..Keyed::default() });
    ProgressRecord { subscription: SubscriptionId::TASKS, step: TaskStep::Keyed(key, keyed).into() }
}

fn message(name: &str, schedule: &Schedule, nominal: WallMs) -> StreamMessage {
    let mut attributes = schedule.attributes.clone();
    attributes.retain(|name, _| !header::is_reserved(name));
    attributes.insert(attribute::SCHEDULE.to_owned(), name.to_owned());
    attributes.insert(attribute::SCHEDULED_FOR.to_owned(), nominal.to_string());
    StreamMessage {
        payload: schedule.message.clone().into(),
        publish_time: Clock::wall().0,
        producer_name: PRODUCER.to_owned(),
        attributes,
        routing_key: schedule.key.clone(),
        ..StreamMessage::default()
    }
}

/// The record of a firing, if its topic takes it. Trying again would not change that.
fn admitted(topics: &Topics, handle: &TopicHandle, message: &StreamMessage) -> Option<Bytes> {
    let tagged = Tagged { schema_id: None, schema_version: None, payload: &message.payload };
    let attributes = message.attributes.iter().map(|(name, value)| (&**name, &**value));
    if let Err(fault) =
        handle.gate().check(topics, tagged).and_then(|()| handle.admit_task(attributes))
    {
        tracing::error!(%fault, schedule = message.attributes.get(attribute::SCHEDULE), "a firing is left out");
        handle.metrics().refused(fault.kind, 1);
        return None;
    }
    Some(record::encode_trusted(ProducerId::derive(handle.identity().id, PRODUCER), message))
}
