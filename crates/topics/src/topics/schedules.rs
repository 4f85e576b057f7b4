//! Publishes the scheduled messages of the topics that this broker owns.
//!
//! Each topic with schedules has one task that sleeps until the next [`Schedule`] is due; the topic
//! can be unloaded meanwhile. A firing counts as a publish by the schedule's creator: it needs that
//! principal's permissions, and waits for its quota and the topic's rate limit.
//!
//! Invariant: the message and its scheduled time are written in one log record, so no scheduled
//! time fires twice, even after a crash or failover.

use super::Topics;
use crate::results_mark::ResultsMark;
use crate::topic::{Candidate, FeatureMark, TopicHandle, task_keys};
use bytes::Bytes;
use danube_broker_access::SecurityOptions;
use danube_broker_telemetry::Clock;
use danube_catalog::{AUDIT_TOPIC, Catalog, Schedule, Topic};
use danube_core::delivery::ProgressRecord;
use danube_core::delivery::records::{DedupEntry, TaskStep};
use danube_core::ids::partition_of;
use danube_core::task::{KeyHash, attribute};
use danube_core::{Fault, ProducerId, SubscriptionId, TopicId, TopicName, WallMs};
use danube_wire::proto::danube::StreamMessage;
use danube_wire::record::{self, header};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;

/// The producer name under which the broker publishes scheduled messages.
const PRODUCER: &str = "danube-schedules";
/// Longest sleep before the wall clock is read again, in case it was adjusted, in milliseconds.
const CLOCK_CHECK_INTERVAL_MS: u64 = 10_000;
/// Delay before a failed firing is retried, in milliseconds.
const RETRY_DELAY_MS: u64 = 1_000;
/// Pause before a firing that exceeded a rate limit is tried again, in milliseconds.
const THROTTLE_DELAY_MS: u64 = 200;

/// The running scheduler tasks by topic, each with a channel that notifies it of catalog changes.
#[derive(Default)]
pub(crate) struct Schedules(Mutex<HashMap<TopicId, watch::Sender<()>>>);

/// Notifies the scheduler task of a topic that this broker owns that its schedules may have
/// changed. Starts the task if needed.
pub(crate) fn sync_scheduler(topics: &Arc<Topics>, topic: &Topic) {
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
    let mut suspended = BTreeSet::new();
    while let Some(topics) = topics.upgrade().filter(|topics| !topics.stopping.is_cancelled()) {
        let wait_ms = match fire(&topics, id, &mut suspended).await {
            Ok(Some(next)) => next.0.saturating_sub(Clock::wall().0).min(CLOCK_CHECK_INTERVAL_MS),
            Ok(None) => {
                let mut running = topics.schedules.0.lock();
                if !changes.has_changed().unwrap_or_default() {
                    return drop(running.remove(&id));
                }
                0
            }
            Err(fault) => {
                tracing::warn!(%fault, "a schedule failed to fire; retrying");
                RETRY_DELAY_MS
            }
        };
        drop(topics);
        let _ = tokio::time::timeout(Duration::from_millis(wait_ms), changes.changed()).await;
    }
}

/// Returns why the schedule `name` of `topic` may not fire, or `None` if it may.
pub fn suspension(
    security: &SecurityOptions,
    view: &Catalog,
    topic: &TopicName,
    name: &str,
) -> Option<String> {
    security
        .tokens
        .as_ref()
        .and_then(|_| view.schedule_suspension(topic, name, &security.super_admins))
}

/// Fires the topic's due schedules. Returns when the next one is due, or `None` if this broker has
/// none left to fire. `suspended` holds the schedules whose suspension has already been logged.
async fn fire(
    topics: &Topics,
    id: TopicId,
    suspended: &mut BTreeSet<String>,
) -> Result<Option<WallMs>, Fault> {
    let view = topics.deps.catalog.view();
    let owned = view.topic_by_id(id).filter(|(name, topic)| {
        topic.owner == topics.deps.catalog.node() && !name.as_str().starts_with(AUDIT_TOPIC)
    });
    let Some((name, topic)) = owned else { return Ok(None) };
    // Every partition has all schedules, and fires those whose routing key maps to it.
    let partitions = view.partitions(&name.base());
    let is_for_this_partition = |schedule: &Schedule| {
        partitions.get(schedule.key.as_ref().map_or(0, |key| partition_of(key, partitions.len())))
            == Some(name)
    };
    let schedules =
        topic.overrides.schedules.iter().filter(|(_, schedule)| is_for_this_partition(schedule));
    let schedules: BTreeMap<_, _> = schedules
        .map(|(name, schedule)| {
            (KeyHash::of(&format!("{name} {}", schedule.timing_text())), (name, schedule))
        })
        .collect();
    let now = Clock::wall();
    let fired = task_keys(&topics.deps.store.topic(id, topic.epoch));
    let removed = fired.keys().filter(|key| {
        !FeatureMark::ALL.map(FeatureMark::key).contains(key)
            && **key != ResultsMark::KEY
            && !schedules.contains_key(key)
    });
    let mut progress: Vec<_> = removed.map(|key| last_fired_record(*key, None)).collect();
    let mut due = Vec::new();
    let logged = std::mem::take(suspended);
    for (key, &(schedule_name, schedule)) in &schedules {
        let Some(last) = fired.get(key) else {
            // A new schedule starts now and does not catch up on earlier times.
            progress.push(last_fired_record(*key, Some(now)));
            continue;
        };
        if let Some(why) = suspension(topics.access.security(), &view, name, schedule_name) {
            if !logged.contains(schedule_name) {
                tracing::warn!(
                    topic = %name,
                    schedule = schedule_name,
                    "schedule is suspended: {why}; set it again to resume it"
                );
            }
            suspended.insert(schedule_name.clone());
        } else if let Some(nominal) = schedule.due(last.until, now) {
            due.push(Firing {
                last: last.until,
                nominal,
                key: *key,
                name: schedule_name,
                schedule,
            });
        }
    }
    let mut next = schedules.values().filter_map(|(_, schedule)| schedule.after(now)).min();
    if progress.is_empty() && due.is_empty() {
        return Ok(next);
    }
    let handle = topics.get(name).await?;
    if (handle.identity().id, handle.identity().epoch) != (id, topic.epoch) {
        // Ownership changed in the meantime, so read the last firing times again.
        return Ok(Some(now));
    }
    // Under a rate limit the schedule that has waited longest goes first, so none starves.
    due.sort_by_key(|firing| firing.last);
    let mut records = Vec::new();
    for Firing { nominal, key, name, schedule, .. } in due {
        let creator = topic.overrides.schedule_creators.get(name);
        let creator = creator.filter(|_| topics.access.security().tokens.is_some());
        let quota = || {
            creator.is_none_or(|creator| {
                topics
                    .access
                    .quotas()
                    .publish(&creator.principal, topics.deps.clock.now(), 1)
                    .is_ok()
            })
        };
        if handle.admit_scheduled(quota) {
            progress.push(last_fired_record(key, Some(nominal)));
            records.extend(validate_and_encode(&handle, &message(name, schedule, nominal)));
        } else {
            let retry_at = WallMs(now.0 + THROTTLE_DELAY_MS);
            next = Some(next.map_or(retry_at, |next| next.min(retry_at)));
        }
    }
    if !progress.is_empty() {
        handle.append_with_progress(records, progress).await?;
    }
    Ok(next)
}

/// A schedule that is due.
struct Firing<'a> {
    /// The scheduled time of the previous firing.
    last: WallMs,
    nominal: WallMs,
    key: KeyHash,
    name: &'a str,
    schedule: &'a Schedule,
}

fn last_fired_record(key: KeyHash, fired: Option<WallMs>) -> ProgressRecord {
    let entry = fired.map(|until| DedupEntry { until, ..DedupEntry::default() });
    ProgressRecord { subscription: SubscriptionId::TASKS, step: TaskStep::Dedup(key, entry).into() }
}

fn message(name: &str, schedule: &Schedule, nominal: WallMs) -> StreamMessage {
    let mut attributes = schedule.attributes.clone();
    attributes.retain(|name, _| !header::is_reserved(name));
    if attributes.contains_key(attribute::DEDUP_KEY) {
        // The queue's window would drop the firings that follow a finished one.
        attributes.entry(attribute::DEDUP_WINDOW.to_owned()).or_insert_with(|| "0".to_owned());
    }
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

/// Encodes a scheduled message, or logs an error and returns `None` if the topic rejects it. The
/// rejection is permanent, so it is not retried.
fn validate_and_encode(handle: &TopicHandle, message: &StreamMessage) -> Option<Bytes> {
    if let Err(fault) = handle.message_rules().admit(Candidate::Decoded(message)) {
        let schedule = message.attributes.get(attribute::SCHEDULE);
        tracing::error!(%fault, schedule, "skipped a scheduled firing");
        handle.metrics().refused(fault.kind, 1);
        return None;
    }
    Some(record::encode_trusted(ProducerId::derive(handle.identity().id, PRODUCER), message))
}
