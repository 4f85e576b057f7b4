//! Reads the partitions of one table in turn, and moves their subscriptions.
//!
//! Invariant: a partition has at most one read in flight, and its failure stops no other.

use super::context::Context;
use super::continuity::{self, Continuity};
use super::position::Position;
use crate::error::{Error, Result};
use crate::table::{Key, Mark};
use danube_wire::proto::queue::{ExportResponse, Partition};
use futures::StreamExt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

/// Maximum number of concurrent broker calls for one table. A response has about 2 MiB at most.
pub const CALLS_IN_FLIGHT_MAX: usize = 8;
const READ_MAX: u32 = 1_000;
/// The average time between two reads of a table's idle partitions is at least this.
const IDLE_READ_SPACING: Duration = Duration::from_millis(5);
const HOLD_TIMEOUT: Duration = Duration::from_secs(5);
/// A broker cannot be restored from a backup within this time, so a read that follows the previous
/// one this closely need not check whether the log was rewound.
const UNCHECKED_TIME: Duration = Duration::from_millis(500);

/// The result of reading a partition: the response, and whether the log is still consistent with
/// what was read earlier. `None` if the partition was deleted.
pub type Read = Result<Option<(ExportResponse, Continuity)>>;

struct Source {
    partition: Partition,
    position: Position,
    /// Whether the last read has left more to read.
    is_behind: bool,
    /// When the last read was started.
    read_at: Instant,
    /// The subscription's position, if the last read succeeded.
    cursor: Option<u64>,
    /// The offset requested when the subscription was last moved, and the position at which the
    /// broker actually put it.
    held: Option<(u64, u64)>,
    /// Whether the table's own subscription has yet to replace the subscription `lakehouse`.
    takes_over: bool,
}

pub struct Reader {
    context: Arc<Context>,
    sources: BTreeMap<Key, Source>,
    due: BTreeSet<(Instant, Key)>,
    reads: JoinSet<(Key, Read)>,
}

impl Reader {
    pub fn new(context: Arc<Context>) -> Reader {
        Reader { context, sources: BTreeMap::new(), due: BTreeSet::new(), reads: JoinSet::new() }
    }

    pub fn keys(&self) -> impl Iterator<Item = Key> {
        self.sources.keys().copied()
    }

    pub fn next_offset(&self, key: Key) -> Option<u64> {
        Some(self.sources.get(&key)?.position.next)
    }

    /// Returns whether no partition will be read again.
    pub fn is_done(&self) -> bool {
        self.due.is_empty() && self.reads.is_empty()
    }

    /// Starts reading a partition, unless it is being read.
    pub fn add(&mut self, partition: Partition, position: Position) {
        self.sources.entry(Key::of(&partition)).or_insert_with_key(|key| {
            self.due.insert((Instant::now(), *key));
            let read_at = Instant::now();
            let takes_over = self.context.shared.config.broker.subscription.is_none();
            Source {
                partition,
                position,
                is_behind: false,
                read_at,
                cursor: None,
                held: None,
                takes_over,
            }
        });
    }

    /// Waits for the next read to complete. That partition is not read again until the caller
    /// passes its key to `accept` or `retry`; `remove` drops it.
    pub async fn next(&mut self) -> (Key, Read) {
        loop {
            let due = self.start_reads();
            tokio::select! {
                Some(read) = self.reads.join_next() => return read.expect("a read does not panic"),
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
                else => std::future::pending().await,
            }
        }
    }

    /// Advances the partition's read position past `response`, and schedules its next read. Returns
    /// the partition's name.
    pub fn accept(&mut self, key: Key, response: &mut ExportResponse) -> String {
        let idle_pause = IDLE_READ_SPACING * self.sources.len() as u32;
        let source = self.sources.get_mut(&key).expect("the partition was read");
        let topic = source.partition.topic.clone();
        let from = source.position.next;
        let until = self.context.observe(key, response);
        self.context.report_removed(key, &topic, source.position.advance(response, until));
        source.cursor = Some(response.cursor);
        source.is_behind = from < source.position.next && source.position.next < response.end;
        if source.position.next < until {
            let pause = match (source.is_behind, response.messages.is_empty()) {
                (true, _) => Duration::ZERO,
                (false, false) => self.context.poll_interval(),
                (false, true) => self.context.poll_interval().max(idle_pause),
            };
            self.due.insert((Instant::now() + pause, key));
        }
        self.start_reads();
        topic
    }

    pub fn topic(&self, key: Key) -> &str {
        &self.sources[&key].partition.topic
    }

    /// Records that a partition's log was rewound, and returns what the operator must do.
    pub fn refuse(&self, key: Key) -> Error {
        let position = self.sources[&key].position;
        self.context.stays_rewound(key, position, true);
        continuity::refusal(self.topic(key), key, position)
    }

    pub fn retry(&mut self, key: Key) {
        let source = self.sources.get_mut(&key).expect("the partition was read");
        source.is_behind = false;
        source.cursor = None;
        // Resume right after the last message read, because a log restored from a backup may have
        // messages where there was a gap in the offsets.
        source.position.next = source.position.last.map_or(source.position.next, Mark::next);
        self.due.insert((Instant::now() + self.context.poll_interval(), key));
    }

    pub fn remove(&mut self, key: Key) {
        self.sources.remove(&key);
        self.context.forget(key);
    }

    /// Moves each subscription to the committed offset. What fails is done by a later call.
    pub async fn hold(&mut self) {
        let context = &*self.context;
        let moves: Vec<_> = self.sources.values_mut().map(|source| source.hold(context)).collect();
        let mut moves = futures::stream::iter(moves).buffer_unordered(CALLS_IN_FLIGHT_MAX);
        while let Ok(Some(moved)) = timeout(HOLD_TIMEOUT, moves.next()).await {
            moved.unwrap_or_else(|error| context.report(&error));
        }
    }

    /// Starts the reads that are due, up to the concurrency limit. Returns the time at which the
    /// next is due, or `None` if the limit is reached or no read is scheduled.
    fn start_reads(&mut self) -> Option<Instant> {
        while self.reads.len() < CALLS_IN_FLIGHT_MAX {
            let (due, key) = *self.due.first()?;
            if due > Instant::now() {
                return Some(due);
            }
            self.due.pop_first();
            let source = self.sources.get_mut(&key).expect("a due partition is known");
            self.reads.spawn(source.read(Arc::clone(&self.context)));
        }
        None
    }
}

impl Source {
    fn read(&mut self, context: Arc<Context>) -> impl Future<Output = (Key, Read)> + use<> {
        let partition = self.partition.clone();
        let key = Key::of(&self.partition);
        let Source { position, is_behind, cursor, read_at, .. } = *self;
        self.read_at = Instant::now();
        let read = async move {
            let broker = &context.shared.broker;
            let subscription = &context.table().subscription;
            let response = broker.read(&partition, subscription, position.next, READ_MAX).await?;
            let Some(response) = response else { return Ok(None) };
            let is_short = response.end < position.next;
            // If the log ends before the read position and there is no hash of the last message,
            // record a rewind now: a reuse of the offsets could not be detected later.
            if context.stays_rewound(key, position, is_short && position.last.is_none()) {
                return Ok(Some((response, Continuity::Rewound)));
            }
            // During a pause, the broker may have been restored without a call failing.
            let has_paused = !is_behind || read_at.elapsed() > UNCHECKED_TIME;
            let resumes =
                cursor != Some(response.cursor) || has_paused && response.next > position.next;
            let continuity = match position.last.filter(|_| resumes) {
                _ if is_short => Continuity::Short,
                Some(last) => {
                    continuity::check(last, |from| broker.read(&partition, subscription, from, 1))
                        .await?
                }
                None => Continuity::Intact,
            };
            Ok(Some((response, continuity)))
        };
        async move { (key, read.await) }
    }

    async fn hold(&mut self, context: &Context) -> Result<()> {
        let subscription = &context.table().subscription;
        let floor = context.shared.ledger.lock().floor(&self.partition, subscription);
        if let Some((floor, cursor)) = floor.zip(self.cursor)
            && (self.takes_over || (floor != cursor && self.held != Some((floor, cursor))))
        {
            let broker = &context.shared.broker;
            let held = broker.hold(&self.partition, subscription, floor, self.takes_over).await?;
            self.takes_over &= !held.as_ref().is_some_and(|held| held.has_taken_over);
            self.cursor = held.map(|held| held.cursor);
            self.held = self.cursor.map(|cursor| (floor, cursor));
        }
        Ok(())
    }
}
