//! Follows all partitions of a stored topic in one stream.
//!
//! A partition without new messages has a waiting read, which only signals that it has some. Pages
//! are read one at a time when the client is ready for them, so the stream needs no more memory
//! than that of one partition, and an event costs as many reads however many there are.

use super::positions::Positions;
use super::{CONCURRENT_CALLS_MAX, GROWTH_CHECK_INTERVAL, Start, beyond_end, end_of};
use crate::api::call::Call;
use crate::api::event_stream::{Cursor, Events, Follower, KEEPALIVE};
use crate::api::json::messages::Message;
use crate::api::response::json_line;
use crate::backend::Backend;
use axum::response::Response;
use danube_broker_access::budget::{CallBudget, Unread};
use danube_broker_access::guard::CallContext;
use danube_broker_access::shares::{Permit, Resource};
use danube_broker_api::queues::{Operation, Page, Read, Stored};
use danube_catalog::change::PARTITIONS_MAX;
use danube_core::{Fault, Offset, Position, TopicId, TopicName};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, timeout_at};

/// The most messages that a partition contributes before the next one has its turn.
const TURN_MESSAGES_MAX: u32 = 100;
/// The size at which a page takes no further event.
const PAGE_LEN_MAX: usize = 2 << 20;
/// The size at which a page takes no further partition.
const PAGE_LEN_ENOUGH: usize = 256 << 10;
/// How long one waiting read lasts.
const WAIT_MS: u64 = 30_000;

/// A stream that is authorized and positioned.
pub(super) struct Opened {
    cursor: PartitionsCursor,
    greeting: String,
    has_backlog: bool,
}

struct PartitionsCursor {
    /// The only state that depends on whether the client has got a page.
    positions: Positions,
    readers: Arc<Mutex<Readers>>,
}

/// The partitions of a stream. Each is in one of `ready`, `idle` and `waiting`.
struct Readers {
    topic: TopicName,
    partitions: BTreeMap<usize, Partition>,
    /// The partitions that probably have messages, in the order of their turns.
    ready: VecDeque<usize>,
    /// The partitions whose waiting read has yet to begin.
    idle: Vec<usize>,
    waiting: JoinSet<Woken>,
    growth_check_at: Instant,
    /// One share of the limit on event streams for each partition.
    watchers: Permit,
}

struct Partition {
    name: TopicName,
    id: TopicId,
}

/// The end of a partition's wait for a message.
struct Woken {
    index: usize,
    result: Result<(), Fault>,
}

pub(super) async fn open(call: &Call, topic: TopicName, begin: Start) -> Result<Opened, Fault> {
    let resumed = resumed_positions(&topic, begin);
    let resumed =
        call.backend.well_formed(Operation::Read, &call.name, &call.credentials, resumed).await?;
    let mut ends = read_ends(call, &topic).await?;
    if resumed.as_ref().is_some_and(|resumed| unknown_partition(resumed, &ends).is_some()) {
        // The id may come from a broker that has already learned of an added partition.
        call.backend.catalog.catch_up().await;
        ends = read_ends(call, &topic).await?;
    }
    let is_from_latest = resumed.is_none();
    let mut positions = resumed.unwrap_or_default();
    if let Some(index) = unknown_partition(&positions, &ends) {
        return Err(Fault::precondition(format!(
            "`Last-Event-ID` has an offset in partition {index}, which topic `{topic}` does not \
             have; if the topic was recreated, start from `earliest`"
        )));
    }
    let access = &call.backend.access;
    let budget = CallBudget::of(access, &call.credentials)?;
    let mut readers = Readers {
        topic,
        partitions: BTreeMap::new(),
        ready: VecDeque::new(),
        idle: Vec::new(),
        waiting: JoinSet::new(),
        growth_check_at: Instant::now() + GROWTH_CHECK_INTERVAL,
        watchers: access.shares().try_take(
            Resource::Watchers,
            budget.holder(),
            ends.len() as u64,
        )?,
    };
    for (index, PartitionEnd { partition, at_open, latest }) in ends {
        let next = if is_from_latest { at_open } else { positions.get(index) };
        if next > latest {
            return Err(beyond_end(partition.name.as_str(), next, at_open));
        }
        positions.set(index, next);
        readers.partitions.insert(index, partition);
        if next < at_open {
            readers.ready.push_back(index);
        } else {
            readers.idle.push(index);
        }
    }
    let has_backlog = !readers.ready.is_empty();
    let greeting = if is_from_latest { position_event(&positions) } else { KEEPALIVE.to_owned() };
    let cursor = PartitionsCursor { positions, readers: Arc::new(Mutex::new(readers)) };
    Ok(Opened { cursor, greeting, has_backlog })
}

impl Opened {
    pub(super) fn into_response(self, call: Call) -> Result<Response, Fault> {
        let follower = Follower::new(call, self.cursor, self.has_backlog)?;
        Ok(follower.into_response(Some(Unread::uncounted(self.greeting.into())), ()))
    }
}

/// Returns the positions at which the stream begins, or `None` for the end of each partition.
fn resumed_positions(topic: &TopicName, begin: Start) -> Result<Option<Positions>, Fault> {
    match begin {
        Start::From(Position::Latest) => Ok(None),
        Start::From(Position::Earliest) => Ok(Some(Positions::default())),
        Start::AfterPositions(positions) => Ok(Some(positions)),
        Start::From(_) => Err(Fault::invalid(format!(
            "topic `{topic}` has partitions, each with its own offsets; start from `earliest` or \
             `latest`, or name a partition"
        ))),
        Start::AfterOffset(_) => Err(Fault::invalid(format!(
            "`Last-Event-ID` is an offset in one partition, but topic `{topic}` is partitioned; \
             send the id of an event of this topic"
        ))),
    }
}

fn position_event(positions: &Positions) -> String {
    let data = json_line(&serde_json::json!({ "next_offsets": positions.offsets() }));
    format!("id: {}\nevent: position\ndata: {data}\n", positions.to_id())
}

struct PartitionEnd {
    partition: Partition,
    /// The end of the log when it was read.
    at_open: Offset,
    /// The same, but after the messages that were published during the read.
    latest: Offset,
}

fn unknown_partition(positions: &Positions, ends: &BTreeMap<usize, PartitionEnd>) -> Option<usize> {
    (0..positions.offsets().len())
        .find(|index| positions.get(*index).0 > 0 && !ends.contains_key(index))
}

fn index_of(name: &TopicName) -> Result<usize, Fault> {
    let index = name.partition().map(|(_, index)| index).filter(|index| *index < PARTITIONS_MAX);
    index.map(|index| index as usize).ok_or_else(|| {
        Fault::precondition(format!(
            "`{name}` is not one of a topic's first {PARTITIONS_MAX} partitions; follow it by name"
        ))
    })
}

/// Reads at the end of each partition, which also authorizes the call.
async fn read_ends(call: &Call, topic: &TopicName) -> Result<BTreeMap<usize, PartitionEnd>, Fault> {
    let read_end = |name: TopicName| async move {
        let request =
            Read { topic: name.clone(), from: Position::Latest, max: Some(1), wait_ms: 0 };
        let page = call.backend.queues.read_for_stream(&call.credentials, request).await?;
        let index = index_of(&name)?;
        let partition = Partition { name, id: page.topic_id };
        Ok::<_, Fault>((
            index,
            PartitionEnd { partition, at_open: end_of(&page), latest: page.next },
        ))
    };
    let names = call.backend.catalog.view().partitions(topic);
    if names.is_empty() {
        return Err(deleted(topic));
    }
    stream::iter(names).map(read_end).buffer_unordered(CONCURRENT_CALLS_MAX).try_collect().await
}

fn deleted(topic: &TopicName) -> Fault {
    Fault::not_found(format!("topic `{topic}` was deleted"))
}

impl Cursor for PartitionsCursor {
    const OUTLASTS_OUTAGES: bool = false;

    async fn read(&self, call: &Call, wait_ms: u64) -> Result<Events<PartitionsCursor>, Fault> {
        let deadline = Instant::now() + Duration::from_millis(wait_ms);
        let mut readers = self.readers.lock().await;
        readers.until_ready(call, &self.positions, deadline).await?;
        let mut positions = self.positions.clone();
        let mut text = readers.read_ready(call, &mut positions).await?;
        if text.is_empty() {
            KEEPALIVE.clone_into(&mut text);
        }
        let next = PartitionsCursor { positions, readers: Arc::clone(&self.readers) };
        Ok(Events { text, next: Some(next) })
    }
}

impl Readers {
    /// Waits until a partition is ready, or the deadline has passed.
    async fn until_ready(
        &mut self,
        call: &Call,
        positions: &Positions,
        deadline: Instant,
    ) -> Result<(), Fault> {
        loop {
            self.add_new_partitions(&call.backend)?;
            for index in std::mem::take(&mut self.idle) {
                let backend = Arc::clone(&call.backend);
                let credentials =
                    CallContext { reserved_response_len: 0, ..call.credentials.clone() };
                let name = self.partitions[&index].name.clone();
                let waiting = wait_for_message(backend, credentials, name, positions.get(index));
                self.waiting.spawn(async move { Woken { index, result: waiting.await } });
            }
            while let Some(woken) = self.waiting.try_join_next() {
                self.wake(woken)?;
            }
            if !self.ready.is_empty() || Instant::now() >= deadline {
                return Ok(());
            }
            let until = deadline.min(self.growth_check_at);
            if let Ok(Some(woken)) = timeout_at(until, self.waiting.join_next()).await {
                self.wake(woken)?;
            }
        }
    }

    fn wake(&mut self, woken: Result<Woken, JoinError>) -> Result<(), Fault> {
        let Woken { index, result } = woken
            .map_err(|error| Fault::internal(format!("a waiting read has failed: {error}")))?;
        self.ready.push_back(index);
        result
    }

    fn add_new_partitions(&mut self, backend: &Backend) -> Result<(), Fault> {
        if Instant::now() < self.growth_check_at {
            return Ok(());
        }
        self.growth_check_at = Instant::now() + GROWTH_CHECK_INTERVAL;
        let view = backend.catalog.view();
        for name in view.partitions(&self.topic) {
            let index = index_of(&name)?;
            if !self.partitions.contains_key(&index)
                && let Some(id) = view.topic(&name).map(|topic| topic.id)
            {
                self.watchers.try_grow(1)?;
                self.partitions.insert(index, Partition { name, id });
                self.idle.push(index);
            }
        }
        Ok(())
    }

    /// Gives each ready partition at most one turn, and returns their events.
    async fn read_ready(
        &mut self,
        call: &Call,
        positions: &mut Positions,
    ) -> Result<String, Fault> {
        let mut text = String::new();
        for _ in 0..self.ready.len() {
            // The partition stays ready if its read fails.
            let Some(&index) = self.ready.front().filter(|_| text.len() < PAGE_LEN_ENOUGH) else {
                break;
            };
            let partition = &self.partitions[&index];
            let request = Read {
                topic: partition.name.clone(),
                from: Position::Offset(positions.get(index)),
                max: Some(TURN_MESSAGES_MAX),
                wait_ms: 0,
            };
            let Page { messages, topic_id, .. } =
                call.backend.queues.read_for_stream(&call.credentials, request).await?;
            if topic_id != partition.id {
                return Err(deleted(&self.topic));
            }
            let has_more = messages.len() == TURN_MESSAGES_MAX as usize;
            for Stored { offset, message } in messages {
                if text.len() >= PAGE_LEN_MAX {
                    break;
                }
                positions.set(index, offset.next());
                let data = json_line(&Message::new(partition.name.as_str(), offset.0, message));
                text.extend(["id: ", &positions.to_id(), "\ndata: ", &data, "\n"]);
            }
            self.ready.pop_front();
            if has_more {
                self.ready.push_back(index);
            } else {
                self.idle.push(index);
            }
        }
        Ok(text)
    }
}

/// Waits for a message at or after `next`, but at most [`WAIT_MS`]. The read that follows finds out
/// which it was, and whether the topic has been replaced.
async fn wait_for_message(
    backend: Arc<Backend>,
    credentials: CallContext,
    topic: TopicName,
    next: Offset,
) -> Result<(), Fault> {
    let request = Read { topic, from: Position::Offset(next), max: Some(1), wait_ms: WAIT_MS };
    backend.queues.read_for_stream(&credentials, request).await?;
    Ok(())
}
