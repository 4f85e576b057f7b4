//! What only this broker's disk has of topics that failed over is published again when it is back.
//!
//! Those messages come after newer ones, with new offsets and the attribute `x-recovered-from`.
//!
//! Law: the disk keeps a tail until its topic's owner has all of it. A crash in between publishes it twice.

use super::transfer::{first_needed, forget_foreign};
use super::{AGAIN, copies};
use crate::clock::Clock;
use crate::scan;
use crate::topics::Topics;
use danube_catalog::change::ForgetTails;
use danube_catalog::{Catalog, Tail, Topic};
use danube_core::intent::Persistence;
use danube_core::ownership::Drain;
use danube_core::task::attribute::SCHEDULE;
use danube_core::{Fault, NodeId, Offset, TopicId};
use danube_store::ReadLimit;
use danube_wire::peer::Copies;
use danube_wire::record::{self, Record, header};
use futures::StreamExt;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Topics that are recovered at a time, and what is sent at once of each.
const TOPICS_MAX: usize = 32;
const PART: ReadLimit = ReadLimit { records_max: 1_000, bytes_max: 1 << 20 };

fn tails(view: &Catalog, node: NodeId) -> impl Iterator<Item = (TopicId, Tail)> {
    view.broker(node).into_iter().flat_map(|me| &me.tails).map(|(id, tail)| (*id, *tail))
}

/// Has the log refuse writes to topics that failed over, also those that wait for the shared store; and ends those of which
/// that is not known.
pub(crate) fn fence(topics: &Arc<Topics>) {
    let view = topics.meta.view();
    for (_, topic) in tails(&view, topics.meta.node()).filter_map(|(id, _)| view.topic_by_id(id)) {
        topics.store.topic(topic.id, topic.epoch);
    }
    let doubted = view.topics().filter(|(_, topic)| topics.may_have_lost(topic).is_some());
    for id in doubted.map(|(_, topic)| topic.id).filter(|id| topics.if_loaded(*id).is_some()) {
        let topics = Arc::clone(topics);
        tokio::spawn(async move { topics.drain(id, Drain::Unload).await });
    }
}

/// Recovers whatever the catalog says that this broker has; never ends.
pub(super) async fn run(topics: Arc<Topics>) {
    let node = topics.meta.node();
    // Where each goes on after a try that failed. Offsets only grow, so what an earlier tail has left here does no harm.
    let mut reached: BTreeMap<TopicId, Offset> = BTreeMap::new();
    loop {
        topics.until(|view| tails(view, node).next().is_some()).await;
        fence(&topics);
        let view = topics.meta.view();
        reached = tails(&view, node)
            .map(|(id, _)| (id, reached.remove(&id).unwrap_or_default()))
            .collect();
        if let Err(fault) = round(&topics, &mut reached).await {
            tracing::warn!(%fault, "messages that only this disk has cannot be published again yet");
            tokio::time::sleep(AGAIN).await;
        }
    }
}

async fn round(topics: &Topics, reached: &mut BTreeMap<TopicId, Offset>) -> Result<(), Fault> {
    let each: Vec<_> = reached.iter_mut().map(|(id, next)| recover(topics, *id, next)).collect();
    let outcomes: Vec<_> = futures::stream::iter(each).buffer_unordered(TOPICS_MAX).collect().await;
    let done: Vec<TopicId> = outcomes.iter().flatten().copied().collect();
    if !done.is_empty() {
        topics.meta.propose(ForgetTails { topics: done.clone() }, Clock::wall()).await?;
    }
    for id in done {
        forget_foreign(topics, id).await?;
    }
    outcomes.into_iter().try_for_each(|outcome| outcome.map(drop))
}

/// Whether a message that ended as a dead letter on this disk comes back as one. A topic whose writes wait for the store is
/// not recovered.
fn recovers_dead_letters(view: &Catalog, topic: &Topic) -> bool {
    let policies = topic.subscriptions.values().filter_map(|it| it.failure_policy.as_ref());
    let mut letters = policies.filter_map(|it| view.topic(it.dead_letter_topic.as_ref()?));
    letters.all(|it| matches!(it.persistence(), Persistence::Wal | Persistence::WalShipped))
}

/// Publishes what the topic's owner lacks, from `next` on.
async fn recover(topics: &Topics, id: TopicId, next: &mut Offset) -> Result<TopicId, Fault> {
    let (view, node) = (topics.meta.view(), topics.meta.node());
    let (Some((name, topic)), Some(tail)) = (view.topic_by_id(id), view.tail(node, id)) else {
        return Ok(id);
    };
    let log = topics.store.topic(id, topic.epoch);
    // A broker that was only paused or cut off has served it until now.
    topics.assign(id, topic.owner).await;
    let Some(from) = tail.unshipped_from else { return Ok(id) };
    *next = from.max(*next);
    if recovers_dead_letters(&view, topic) {
        // A job that a worker has finished here is not run again.
        *next = first_needed(topics, &log).max(*next);
    }
    loop {
        let read = scan::read(&log, *next, PART).await?;
        let count = read.records.len();
        if count == 0 {
            return Ok(id);
        }
        let marked = read.records.into_iter().map(|(offset, stored)| {
            let unreadable = |error| Fault::internal(format!("`{name}` at {offset}: {error}"));
            let record = Record::parse(stored).map_err(unreadable)?;
            let mut message = record.to_message(name, "", offset, None);
            message.attributes.insert(header::RECOVERED_FROM.into(), format!("{node}:{offset}"));
            // The heir has not had the note of this firing either, and has made up for it.
            let is_firing = record.attribute(SCHEDULE).is_some()
                && record.attribute(header::ORIGINAL_TOPIC).is_none();
            Ok((!is_firing).then(|| record::encode_trusted(record.producer_id(), &message)))
        });
        let records: Vec<_> = marked.filter_map(Result::transpose).collect::<Result<_, Fault>>()?;
        if !records.is_empty() {
            copies::publish(topics, Copies { topic: id.0, records, ..Copies::default() }).await?;
        }
        tracing::warn!(topic = %name, count, first = %read.start, "messages that a failover had left behind are published again");
        *next = read.next;
    }
}
