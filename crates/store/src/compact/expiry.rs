//! Hides the messages that retention may delete, long before their files are deleted or compacted.
//! It has a thread of its own, so that no compaction delays it.
//!
//! Invariant: a message becomes unreadable only through a journal record, which follows the acks
//! that allow it.

mod ages;
mod limits;
mod rules;

use super::retained::{policy, progress};
use super::trim::AckedOffsets;
use crate::format::step;
use crate::read::FileCache;
use crate::shared::completion::WriteCallback;
use crate::shared::{SharedLog, WritePayload, WritePurpose, WriteRequest, WriterCommand};
use crate::topic::{Topic, TopicState};
use danube_core::clock::Horizon;
use danube_core::delivery::{ProgressRecord, ProgressStep};
use danube_core::{Epoch, Offset, Retention, SubscriptionId, TopicId, WalSyncMode, WallMs};
use limits::{KnownLimits, LimitSearch};
use std::collections::{BTreeSet, HashMap};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Relaxed};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

/// The interval between checks, and its upper limit for a log with very many topics.
const INTERVAL_MS: Range<u64> = 10_000..30_000;
/// A log that erases checks at least this often within its setting.
const CHECKS_PER_ERASE_AFTER: u64 = 8;
/// A check waits for the writer after this many records, so that it cannot fill the writer's queue.
const QUEUED_RECORDS: usize = 1_024;
/// The number of ranges that one check hides in a topic. The next check goes on.
const RANGES_PER_CHECK: usize = 256 * QUEUED_RECORDS;
/// How long a check searches further topics before it hides what it has found.
const SEARCH_MS: u64 = 1_000;
/// A check stops reading segments once failed reads have taken this long, as when the object store
/// of offloaded segments hangs.
const FAILED_READS_MS: u64 = 5_000;

/// Finds and records the expired messages of all topics.
pub(crate) struct Expirer {
    shared: Arc<SharedLog>,
    files: FileCache,
    known: HashMap<TopicId, KnownLimits>,
    /// The number of frames that had been written when the last check began.
    frames: u64,
    /// Before this time, only a write or a new policy lets a message expire.
    due: WallMs,
}

/// The messages of `topic` below `end` are past a limit of `retention`.
struct PastLimit {
    topic: Arc<Topic>,
    retention: Retention,
    end: u64,
}

/// The state of one check of all topics.
struct Check {
    horizon: Horizon,
    resolution_ms: u64,
    erases: bool,
    failed_reads_ms: u64,
    /// The number of records in `writes`.
    queued: usize,
    /// The writes that are yet to be submitted.
    writes: Vec<(WriterCommand, Receiver<()>)>,
}

impl Expirer {
    pub(crate) fn new(shared: Arc<SharedLog>) -> Expirer {
        let files = FileCache::new(Arc::clone(&shared), Arc::clone(&shared.disk));
        Expirer { shared, files, known: HashMap::new(), frames: 0, due: WallMs(0) }
    }

    pub(crate) fn interval(shared: &SharedLog) -> Duration {
        let topics = shared.topics.read().len();
        let pause_ms = (topics * 1_000 / super::VISITS_PER_SECOND) as u64;
        let interval_ms = pause_ms.clamp(INTERVAL_MS.start, INTERVAL_MS.end);
        let erase_ms = shared.tuned.erase_after_ms().map(|ms| ms / CHECKS_PER_ERASE_AFTER);
        Duration::from_millis(erase_ms.map_or(interval_ms, |ms| ms.clamp(1, interval_ms)))
    }

    /// Hides what has expired, and returns once reads skip it. A failure is retried by the next
    /// call. An idle log visits no topic until a message is due.
    pub(crate) fn check(&mut self) {
        let shared = Arc::clone(&self.shared);
        let horizon = shared.options.clock.horizon();
        let frames = shared.counters.frames.load(Relaxed);
        let has_written = std::mem::replace(&mut self.frames, frames) != frames;
        let has_new_policy = shared.has_new_policy.swap(false, AcqRel);
        if !has_written && !has_new_policy && horizon.now() < self.due {
            return;
        }
        let resolution_ms = u64::try_from(Expirer::interval(&shared).as_millis() / 2).unwrap_or(0);
        self.visit_topics(horizon, resolution_ms);
    }

    /// Also hides the messages that have expired within the resolution of [`Expirer::check`]. It
    /// reads each extent in which an age limit falls.
    pub(crate) fn check_exactly(&mut self) {
        self.check();
        // The known times are rounded up, but only they say when a future time was first seen.
        let known = std::mem::take(&mut self.known);
        self.visit_topics(self.shared.options.clock.horizon(), 0);
        self.known = known;
        self.due = WallMs(0);
    }

    fn visit_topics(&mut self, horizon: Horizon, resolution_ms: u64) {
        let shared = Arc::clone(&self.shared);
        self.due = WallMs(u64::MAX);
        let mut check = Check {
            horizon,
            resolution_ms,
            erases: shared.tuned.erase_after_ms().is_some(),
            failed_reads_ms: 0,
            queued: 0,
            writes: Vec::new(),
        };
        let mut earlier = std::mem::take(&mut self.known);
        let mut found = Vec::new();
        let mut hidden_at = shared.options.clock.tick();
        for topic in shared.all_topics() {
            if shared.wake_expiry.is_closed() {
                break;
            }
            let Some(retention) = limited_policy(&topic.state.lock(), check.erases) else {
                continue;
            };
            let mut known = earlier.remove(&topic.id).unwrap_or_default();
            let end = self.find_limit(&topic, &retention, &mut known, &mut check);
            if known.is_worth_keeping {
                self.known.insert(topic.id, known);
            }
            if end > 0 {
                found.push(PastLimit { topic, retention, end });
            }
            let now = shared.options.clock.tick();
            if found.len() >= QUEUED_RECORDS || now >= hidden_at.after_ms(SEARCH_MS) {
                self.hide_all(&mut found, &mut check);
                hidden_at = now;
            }
        }
        self.files.clear();
        self.hide_all(&mut found, &mut check);
    }

    /// Decides what expires and records that, with no disk read in between. A seek or a new
    /// subscription would otherwise have a long time to make the decision wrong.
    fn hide_all(&mut self, found: &mut Vec<PastLimit>, check: &mut Check) {
        for PastLimit { topic, retention, end } in found.drain(..) {
            self.hide(&topic, &retention, end, check);
        }
        self.write(check);
    }

    /// Returns the offset below which the messages of `topic` are past a limit of `retention`.
    fn find_limit(
        &mut self,
        topic: &Topic,
        retention: &Retention,
        known: &mut KnownLimits,
        check: &mut Check,
    ) -> u64 {
        let clock = &self.shared.options.clock;
        let began = clock.tick();
        let files = (check.failed_reads_ms < FAILED_READS_MS).then_some(&self.files);
        let mut search = LimitSearch { topic, files, resolution_ms: check.resolution_ms, known };
        let mut end = 0;
        let mut outcome: io::Result<()> = Ok(());
        if let Some(age_ms) = retention.time_ms {
            outcome = search.pass_ages(check.horizon.expired_before(age_ms).0, check.horizon.now());
            end = search.known.ages.passed();
            if let Some(time) = search.known.ages.next_time() {
                self.due = self.due.min(WallMs(time.saturating_add(age_ms)));
            }
        }
        if let Some(bytes) = retention.bytes {
            let found = search.offset_of_size(bytes).map(|offset| end = end.max(offset));
            outcome = outcome.and(found);
        }
        if let Err(error) = outcome {
            // Compaction may have deleted the file. A lasting error is reported by reads of it.
            tracing::debug!(topic = %topic.id, %error, "failed to find expired messages");
            check.failed_reads_ms += clock.tick().0.saturating_sub(began.0);
            self.due = WallMs(0);
        }
        end
    }

    /// Records as expired the messages below `end` that nothing needs.
    fn hide(&mut self, topic: &Arc<Topic>, retention: &Retention, end: u64, check: &mut Check) {
        let state = topic.state.lock();
        let past = state.start()..end.min(state.hold.unwrap_or(u64::MAX));
        if past.is_empty() {
            return;
        }
        if policy(&state) != Some(*retention) {
            self.due = WallMs(0);
            return;
        }
        let acked = AckedOffsets::new(progress(&state));
        let expired = state.expired().cloned().unwrap_or_default();
        let tables = state.progress.iter().map(|(_, tracked)| &tracked.progress.tasks().logs);
        // The children of a finished task get their root and ancestors from its message.
        let parents: BTreeSet<Offset> = tables.flat_map(|logs| logs.owing_tasks()).collect();
        let epoch = Epoch(state.epoch);
        drop(state);
        let ranges = rules::newly_expired(retention, past, &acked, &expired, RANGES_PER_CHECK);
        let ranges = rules::sparing(ranges, &parents, &expired);
        for ranges in ranges.chunks(QUEUED_RECORDS) {
            // Check again next time, because the write may fail.
            self.due = WallMs(0);
            check.writes.push(record(topic, epoch, ranges));
            check.queued += ranges.len();
            if check.queued >= QUEUED_RECORDS {
                self.write(check);
            }
        }
    }

    /// Submits the queued writes together, and waits for them.
    fn write(&self, check: &mut Check) {
        let (commands, written): (Vec<_>, Vec<_>) = check.writes.drain(..).unzip();
        check.queued = 0;
        if commands.is_empty() {
            return;
        }
        // Publishers that keep the queue full must not keep messages readable.
        drop(self.shared.commands.push_all_always(commands));
        for written in written {
            // If the writer has exited, the command is dropped and this fails.
            let _ = written.recv();
        }
    }
}

/// Returns the command that records `ranges` as expired, and a receiver of its completion.
fn record(
    topic: &Arc<Topic>,
    epoch: Epoch,
    ranges: &[Range<u64>],
) -> (WriterCommand, Receiver<()>) {
    let record = |range: &Range<u64>| ProgressRecord {
        subscription: SubscriptionId::EXPIRED,
        step: ProgressStep::Finished { first: Offset(range.start), end: Offset(range.end) },
    };
    let records: Vec<ProgressRecord> = ranges.iter().map(record).collect();
    let payload = step::encode(&records);
    let (tx, rx) = mpsc::sync_channel(1);
    let done = Some(WriteCallback::new(None, move |_| _ = tx.send(())));
    let write = WriteRequest {
        topic: Arc::clone(topic),
        epoch,
        sync: WalSyncMode::OsCacheFlush,
        is_staged: true,
        purpose: WritePurpose::Essential,
        work: WritePayload::Record { records, payload, done },
    };
    (WriterCommand::Write(write), rx)
}

/// Returns the topic's retention policy if that has a limit at which readable messages can expire.
fn limited_policy(state: &TopicState, erases: bool) -> Option<Retention> {
    let retention = policy(state)?;
    let has_limit = retention.time_ms.is_some() || retention.bytes.is_some();
    let hides = erases || !retention.stays_readable;
    (has_limit && hides && state.start() < state.committed_end).then_some(retention)
}
