//! The stored form of the step logs and the output of tasks. See `docs/formats/task-log.md`.

pub mod abandoned;
pub mod inheritance;

use crate::proto::danube::StreamMessage;
use crate::proto::stream;
use crate::proto::task::{StepEntry, TaskEvent};
use crate::record::idempotency::hash_fields;
use crate::record::{self, Record};
use bytes::Bytes;
use danube_core::delivery::task_log::{
    DeferralTerms, EndSet, EntryRole, Link, LogHead, LogHeads, RecordLinks, SpawnId,
};
use danube_core::task::KeyHash;
use danube_core::{Offset, ProducerId, WallMs};
use inheritance::Inherited;
use prost::Message;

/// The values of [`StepEntry::kind`].
pub mod kind {
    pub const STEP: &str = "step";
    pub const SPAWN: &str = "spawn";
    pub const SIGNAL: &str = "signal";
    pub const SPAWNED: &str = "spawned";
    pub const OUTCOME: &str = "outcome";
}

/// The values of [`StepEntry::tag`] that have a meaning when a task is retried or its timeline is
/// shown. See `docs/design/steps.md`.
pub mod tag {
    use super::{StepEntry, kind};

    pub const STEP: &str = "step";
    pub const TRY: &str = "try";
    pub const SLEEP: &str = "sleep";
    pub const TIMER: &str = "timer";
    pub const BEGIN: &str = "begin";
    pub const WAIT: &str = "wait";
    pub const JOIN: &str = "join";
    pub const SUBMIT: &str = "submit";
    pub const DEFER: &str = "defer";
    pub const PATCH: &str = "patch";
    pub const FAILED: &str = "failed";
    pub const KEY: &str = "key";
    pub const VOID: &str = "void";
    pub const ACCEPT: &str = "accept";
    pub const AGAIN: &str = "again";
    pub const RACE: &str = "race";
    pub const UNWAIT: &str = "unwait";
    pub const CONTINUE: &str = "continue";
    pub const ORIGIN: &str = "origin";
    pub const WITHDRAW: &str = "withdraw";

    /// Returns the effective tag of a step log entry. Tags are free text, so an entry counts as an
    /// ordinary step if its tag is meant for workflows or the broker but a plain worker wrote it.
    pub fn of(entry: &StepEntry) -> &str {
        let has_meaning = match entry.tag.as_str() {
            KEY | VOID => is_from_retry(entry),
            AGAIN => entry.is_workflow,
            FAILED | BEGIN | RACE => entry.is_workflow,
            PATCH => entry.is_workflow || entry.is_inserted,
            _ => true,
        };
        if has_meaning { &entry.tag } else { STEP }
    }

    /// Returns whether the broker has written the entry for a task's retry. Such an entry has
    /// attempt 0, unlike those that workers write.
    pub fn is_from_retry(entry: &StepEntry) -> bool {
        entry.kind == kind::STEP && entry.attempt == 0
    }
}

/// An entry of a step log.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct StoredStep {
    /// The entry as clients see it, except that its position in the log is not stored.
    #[prost(message, required, tag = "1")]
    pub entry: StepEntry,
    /// The child tasks that the entry spawns or the tasks that it defers, each an encoded
    /// `danube.stream.v1.Message`.
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub messages: Vec<Bytes>,
    #[prost(uint64, tag = "3")]
    pub producer: u64,
    #[prost(uint64, tag = "4")]
    pub first_sequence: u64,
    /// The number of partitions that the child tasks' topic had when the entry was recorded.
    #[prost(uint32, tag = "5")]
    pub partitions: u32,
    /// In a `spawned` entry of a retried task, this field and the next hold the [`RetryWait`] in
    /// Unix milliseconds. Otherwise they are 0.
    #[prost(uint64, tag = "6")]
    pub retried_at: u64,
    #[prost(uint64, tag = "7")]
    pub waits_until: u64,
    /// What the tasks in `messages` get from their parent, if they [inherit](Self::inherits)
    /// anything.
    #[prost(message, optional, tag = "10")]
    pub inherited: Option<Inherited>,
    /// Whether `messages` holds the task's successor: one task that continues it.
    #[prost(bool, tag = "11")]
    pub is_successor: bool,
    /// Set in an entry that starts a successor task. Holds the entries of deferred tasks that were
    /// removed from the step log by a seek of the subscription.
    #[prost(message, repeated, tag = "12")]
    pub detached: Vec<StoredStep>,
    /// For a signal: the encoded message of a new task, which is published if the signalled task
    /// succeeds without consuming the signal.
    #[prost(bytes = "bytes", optional, tag = "13")]
    pub start: Option<Bytes>,
    /// For an entry tagged `origin`: the hashed ids of the signals that the session's earlier tasks
    /// have consumed, oldest first.
    #[prost(fixed64, repeated, tag = "14")]
    pub recent_signals: Vec<u64>,
    /// The digests of the deferrals that are named in the entry's `withdraws`.
    #[prost(bytes = "vec", repeated, tag = "15")]
    pub withdrawn_digests: Vec<Vec<u8>>,
}

/// The period in which a retried parent task waits for an operator to retry its dead-lettered
/// children too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetryWait {
    /// When the parent was retried. The parent does not wait for the retry of a child that is
    /// dead-lettered after this time.
    pub from: WallMs,
    pub until: WallMs,
}

impl StoredStep {
    pub fn of(entry: StepEntry) -> StoredStep {
        StoredStep { entry, ..StoredStep::default() }
    }

    pub fn spawn_id(&self) -> SpawnId {
        SpawnId { producer: self.producer, first_sequence: self.first_sequence }
    }

    pub fn defers(&self) -> bool {
        !self.messages.is_empty() && !self.entry.on.is_empty()
    }

    /// Returns whether the entry's tasks inherit settings, such as the priority, from their parent.
    /// A workflow's children, deferred tasks and successors do.
    pub fn inherits(&self) -> bool {
        self.defers() || self.is_successor || (self.entry.is_workflow && !self.messages.is_empty())
    }

    /// Returns the trigger condition, count and digest of the tasks that the entry defers until
    /// their parent ends, or `None` if it defers none.
    pub fn deferral(&self) -> Option<DeferralTerms> {
        let on = EndSet::parse(&self.entry.on).ok().filter(|_| self.defers())?;
        let names = [&self.entry.name, &self.entry.topic].map(|name| Bytes::from(name.clone()));
        let messages = self.messages.iter().cloned().flat_map(stream::Message::decode);
        let fields = names.into_iter().chain(messages.map(|message| message.payload));
        Some(DeferralTerms { on, count: self.entry.count, digest: KeyHash(hash_fields(fields)) })
    }

    /// Returns the digests of the earlier deferrals that the entry withdraws.
    pub fn withdrawn(&self) -> impl Iterator<Item = KeyHash> {
        self.withdrawn_digests.iter().filter_map(|bytes| Some(KeyHash(bytes[..].try_into().ok()?)))
    }

    pub fn retry_wait(&self) -> Option<RetryWait> {
        let wait = RetryWait { from: WallMs(self.retried_at), until: WallMs(self.waits_until) };
        (self.retried_at > 0).then_some(wait)
    }

    pub fn set_retry_wait(&mut self, wait: RetryWait) {
        self.retried_at = wait.from.0;
        self.waits_until = wait.until.0;
    }

    pub fn clear_retry_wait(&mut self) {
        self.retried_at = 0;
        self.waits_until = 0;
    }

    pub fn role(&self) -> EntryRole {
        match self.entry.kind.as_str() {
            kind::SPAWN => EntryRole::Spawn { id: self.spawn_id(), children: self.entry.count },
            kind::SIGNAL => EntryRole::Signal,
            kind::SPAWNED => EntryRole::Spawned { index: self.entry.index },
            kind::OUTCOME => EntryRole::Outcome,
            _ => EntryRole::Step,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Message)]
struct StoredLink {
    #[prost(uint64, tag = "1")]
    record: u64,
    #[prost(uint32, tag = "2")]
    first: u32,
    #[prost(uint32, tag = "3")]
    bytes_before: u32,
}

impl StoredLink {
    fn of(Link { record, first, bytes_before }: Link) -> StoredLink {
        StoredLink { record: record.0, first, bytes_before }
    }

    fn link(self) -> Link {
        Link { record: Offset(self.record), first: self.first, bytes_before: self.bytes_before }
    }
}

#[derive(Clone, PartialEq, Message)]
struct StoredRecord {
    #[prost(uint64, tag = "1")]
    task: u64,
    #[prost(uint64, tag = "2")]
    at: u64,
    #[prost(uint32, tag = "3")]
    first: u32,
    #[prost(uint32, tag = "4")]
    bytes_before: u32,
    #[prost(message, optional, tag = "5")]
    previous: Option<StoredLink>,
    #[prost(message, optional, tag = "6")]
    near_skip: Option<StoredLink>,
    #[prost(message, optional, tag = "7")]
    far_skip: Option<StoredLink>,
    #[prost(bytes = "bytes", repeated, tag = "8")]
    entries: Vec<Bytes>,
    #[prost(bool, tag = "9")]
    is_kept: bool,
    #[prost(uint64, repeated, tag = "10")]
    origins: Vec<u64>,
}

/// Consecutive entries of a task's step log or of its output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogRecord {
    pub task: Offset,
    /// When the record was written.
    pub at: WallMs,
    pub links: RecordLinks,
    /// The record's entries, each an encoded [`StoredStep`] or `danube.stream.v1.Output`.
    pub entries: Vec<Bytes>,
    /// Whether the record is a workflow's output, whose age for retention counts from the end of
    /// its task.
    pub is_kept: bool,
    /// If the record is a copy of a task's output, the offset at which each entry was first
    /// written.
    pub origins: Vec<Offset>,
}

impl LogRecord {
    pub fn new(task: Offset, at: WallMs, links: RecordLinks, entries: Vec<Bytes>) -> LogRecord {
        LogRecord { task, at, links, entries, is_kept: false, origins: Vec::new() }
    }

    /// Encodes the record for its topic. Its producer id is 0, which no client has.
    pub fn encode(self) -> Bytes {
        let RecordLinks { first, bytes_before, previous, skips: [near_skip, far_skip] } =
            self.links;
        let stored = StoredRecord {
            task: self.task.0,
            at: self.at.0,
            first,
            bytes_before,
            previous: previous.map(StoredLink::of),
            near_skip: near_skip.map(StoredLink::of),
            far_skip: far_skip.map(StoredLink::of),
            entries: self.entries,
            is_kept: self.is_kept,
            origins: self.origins.into_iter().map(|origin| origin.0).collect(),
        };
        let payload = stored.encode_to_vec().into();
        record::encode_trusted(
            ProducerId(0),
            &StreamMessage { payload, ..StreamMessage::default() },
        )
    }

    /// Decodes a record of a task's step log or output. Returns `None` if `stored` is anything
    /// else.
    pub fn parse(stored: Bytes) -> Option<LogRecord> {
        let record =
            Record::parse(stored).ok().filter(|record| record.producer_id() == ProducerId(0))?;
        let stored = StoredRecord::decode(record.payload()).ok()?;
        let links = RecordLinks {
            first: stored.first,
            bytes_before: stored.bytes_before,
            previous: stored.previous.map(StoredLink::link),
            skips: [stored.near_skip, stored.far_skip].map(|skip| skip.map(StoredLink::link)),
        };
        let task = Offset(stored.task);
        let record = LogRecord {
            task,
            at: WallMs(stored.at),
            links,
            entries: stored.entries,
            is_kept: stored.is_kept,
            origins: stored.origins.into_iter().map(Offset).collect(),
        };
        (links.first > 0 && !record.entries.is_empty()).then_some(record)
    }
}

/// Returns the last offset and the length that a task's step log and output had at an event of its
/// history.
pub fn heads_of(event: &TaskEvent) -> LogHeads {
    let head = |last, len| (len > 0).then_some(LogHead { last: Offset(last), len });
    LogHeads {
        steps: head(event.last_step, event.steps),
        output: head(event.last_output, event.output_records),
    }
}

/// Stores the last offset and the length of a task's step log and output in an event of its
/// history.
pub fn set_heads(event: &mut TaskEvent, heads: LogHeads) {
    event.steps = heads.steps_len();
    event.last_step = heads.steps.map_or(0, |head| head.last.0);
    event.output_records = heads.output_len();
    event.last_output = heads.output.map_or(0, |head| head.last.0);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::stream::Output;
    use proptest::prelude::*;

    fn record(first: u32, links: [Option<Link>; 3], entries: Vec<Bytes>) -> LogRecord {
        let [previous, near, far] = links;
        let links = RecordLinks { first, bytes_before: 9, previous, skips: [near, far] };
        LogRecord::new(Offset(7), WallMs(5), links, entries)
    }

    fn link(record: u64) -> Link {
        Link { record: Offset(record), first: 2, bytes_before: 3 }
    }

    #[test]
    fn the_stored_bytes_are_pinned() {
        let entry = StepEntry {
            kind: kind::SPAWN.into(),
            name: "ask".into(),
            topic: "/a/b".into(),
            count: 1,
            ..StepEntry::default()
        };
        let messages = vec![Bytes::from_static(b"\x1a\x01q")];
        let spawn = StoredStep {
            entry,
            messages,
            producer: 1,
            first_sequence: 2,
            partitions: 3,
            ..StoredStep::default()
        };
        let output = Output {
            index: 1,
            part: "p".into(),
            begin: true,
            chunks: vec!["1".into()],
            is_workflow: false,
        };
        let mut event = TaskEvent::default();
        let heads = LogHeads {
            steps: Some(LogHead { last: Offset(0), len: 2 }),
            output: Some(LogHead { last: Offset(3), len: 4 }),
        };
        set_heads(&mut event, heads);
        assert_eq!(heads_of(&event), heads);
        let stored = [
            record(4, [12, 11, 10].map(|at| Some(link(at))), vec![spawn.encode_to_vec().into()])
                .encode(),
            record(1, [None; 3], vec![output.encode_to_vec().into()]).encode(),
            crate::task_event::encode(&event),
            LogRecord {
                is_kept: true,
                origins: vec![Offset(6)],
                ..record(1, [None; 3], vec![output.encode_to_vec().into()])
            }
            .encode(),
        ];
        let mut golden = String::new();
        for bytes in stored {
            golden.extend(bytes.iter().map(|byte| format!("{byte:02x}")));
            golden.push('\n');
        }
        expect_test::expect_file!["../../../docs/formats/golden/task-log.hex"].assert_eq(&golden);
    }

    proptest! {
        #[test]
        fn a_record_round_trips(
            first in 1_u32..,
            links: [Option<u64>; 3],
            is_kept: bool,
            origins: Vec<u64>,
            entries in prop::collection::vec(any::<Vec<u8>>(), 1..4),
        ) {
            let entries = entries.into_iter().map(Bytes::from).collect();
            let record = record(first, links.map(|at| at.map(link)), entries);
            let origins = origins.into_iter().map(Offset).collect();
            let record = LogRecord { is_kept, origins, ..record };
            prop_assert_eq!(LogRecord::parse(record.clone().encode()), Some(record));
        }

        #[test]
        fn parsing_any_payload_never_panics(payload: Vec<u8>) {
            let message = StreamMessage { payload: payload.into(), ..StreamMessage::default() };
            let _ = LogRecord::parse(record::encode_trusted(ProducerId(0), &message));
        }
    }
}
