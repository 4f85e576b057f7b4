//! Runs one history: a sequence of processes that open the store, write and crash on the same
//! simulated disk, all derived from one seed.

use super::disk::{SimDisk, Trace};
use super::faults::{Crash, Plan};
use super::oracle::{TopicOracle, Violation};
use super::planted_bugs::PlantedBug;
use super::random::Random;
use super::requests::{self, Request, Work};
use bytes::Bytes;
use danube_core::delivery::progress::{Progress, ProgressStep};
use danube_core::{
    Epoch, Incarnation, Offset, Retention, SubscriptionId, Tick, TopicId, WalSyncMode, WallMs,
};
use danube_store::{AppendError, Clock, ReadLimit, Store, StoreOptions, TopicLog};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub const DIR: &str = "/data/journal";
/// The subscription ids of every topic.
const SUBSCRIPTIONS: [u32; 2] = [1, 2];
/// Number of producers per topic.
const PRODUCERS: u64 = 3;
/// Start of the fake offsets that identify the progress step of each `Pair`.
const PAIRS_FROM: u64 = 1 << 50;

/// The result of one history.
#[derive(Debug, Clone, Default)]
pub struct Outcome {
    /// The first invariant violation, if any.
    pub violation: Option<Violation>,
    /// The digest and counters of all disk events.
    pub trace: Trace,
    /// Event counts for the report.
    pub counts: Counts,
    /// A log line for every event. Empty unless the history ran with `verbose`.
    pub event_log: Vec<String>,
}

/// Event counts of one or more histories.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counts {
    /// Processes started.
    pub processes: u64,
    /// Processes killed.
    pub kills: u64,
    /// Power losses.
    pub power_losses: u64,
    /// Crashes during recovery.
    pub during_recovery: u64,
    /// Requests acknowledged.
    pub acknowledged: u64,
    /// Requests refused.
    pub refused: u64,
    /// Bits flipped.
    pub flips: u64,
    /// Group commits written with direct I/O.
    pub direct: u64,
    /// Spare journal files created.
    pub prepared: u64,
    /// Histories that ran maintenance on background threads.
    pub background: u64,
    /// Journal files that were sealed.
    pub sealed: u64,
    /// Compacted files written.
    pub compacted: u64,
    /// Maintenance passes after which a file existed that was compacted more than once.
    pub merged: u64,
    /// Maintenance passes after which a progress file existed.
    pub chained: u64,
    /// Files deleted because they were no longer needed.
    pub released: u64,
    /// Erasures after which the files were searched.
    pub erased: u64,
    /// Erasures that a crash interrupted.
    pub erasures_cut: u64,
}

impl Counts {
    /// Adds the counts of `other` to these.
    pub fn add(&mut self, other: &Counts) {
        self.processes += other.processes;
        self.kills += other.kills;
        self.power_losses += other.power_losses;
        self.during_recovery += other.during_recovery;
        self.acknowledged += other.acknowledged;
        self.refused += other.refused;
        self.flips += other.flips;
        self.direct += other.direct;
        self.prepared += other.prepared;
        self.background += other.background;
        self.sealed += other.sealed;
        self.compacted += other.compacted;
        self.merged += other.merged;
        self.chained += other.chained;
        self.released += other.released;
        self.erased += other.erased;
        self.erasures_cut += other.erasures_cut;
    }
}

/// Runs the history of `seed`, with `bug` planted if given. `verbose` records an event log.
pub fn run(seed: u64, bug: Option<PlantedBug>, verbose: bool) -> Outcome {
    let mut history = History::new(seed, bug, verbose);
    let violation = history.run().err();
    history.disk.end();
    history.counts.background = u64::from(history.options.background);
    let trace = history.disk.trace();
    let event_log = history.disk.event_log();
    history.counts.direct = trace.direct;
    history.counts.prepared = trace.prepared;
    Outcome { violation, trace, counts: history.counts, event_log }
}

mod atomic_frames;
mod erasure;

use atomic_frames::{Pair, Seen, check_producers};

struct History {
    random: Random,
    disk: SimDisk,
    bug: Option<PlantedBug>,
    options: StoreOptions,
    clock: SimClock,
    topics: Vec<Topic>,
    /// Topics deleted from the catalog. The store deletes them during the next burst.
    pending_deletions: Vec<TopicId>,
    next_topic: u32,
    next_message: u64,
    /// Messages that were appended atomically with a progress step of another topic.
    pairs: Vec<Pair>,
    faulty: bool,
    damage: bool,
    /// Whether the log hides and erases expired messages at each maintenance pass.
    erases: bool,
    /// Whether the current process has no faults other than a crash.
    faultless: bool,
    /// Whether the faults of the current process have been cancelled.
    faults_cleared: bool,
    counts: Counts,
}

struct Topic {
    id: TopicId,
    /// The sync mode of all writes to the topic, or `None` to choose one per write.
    mode: Option<WalSyncMode>,
    retention: Retention,
    oracle: TopicOracle,
    /// The most severe crash since the topic was last verified.
    since: Crash,
    /// Whether a process with faults has run since the topic was last verified.
    faulty: bool,
    /// Next sequence number of each producer.
    sequences: [u64; PRODUCERS as usize],
    /// The epoch of each producer that the current process has opened.
    epochs: [Option<u32>; PRODUCERS as usize],
}

impl History {
    fn new(seed: u64, bug: Option<PlantedBug>, verbose: bool) -> History {
        let mut random = Random::new(seed, 0);
        let clock = SimClock::default();
        let options = StoreOptions {
            file_bytes_max: random.pick(&[2 << 10, 8 << 10, 20 << 10, 64 << 10]),
            cache_bytes_max: random.pick(&[0, 3000, 1 << 20]),
            flush_max_batch_bytes: random.pick(&[2000, 64 << 10, 4 << 20]),
            journal_files_keep: random.below(3) as usize,
            spare_files_max: random.below(3) as usize,
            journal_files_max: random.below(6) as usize,
            compacted_bytes_max: random.pick(&[1000, 8 << 10, 64 << 10]),
            large_frame_bytes_min: random.pick(&[0, 150, 1500, 32 << 10]),
            sync_interval_ms: random.pick(&[0, 500]),
            unsynced_bytes_max: random.pick(&[1000, 10 << 10, 8 << 20]),
            burst_bytes_max: random.pick(&[0, 10 << 10, 256 << 20]),
            direct_batch_bytes_min: random.pick(&[0, 60, 32 << 10]),
            progress_inline_bytes_max: Random::new(seed, 1).pick(&[0, 40, 64 << 10]),
            clock: Arc::new(clock.clone()),
            ..StoreOptions::new(DIR, Incarnation(0))
        };
        let faulty = random.chance(40);
        let damage = random.chance(8);
        // Faults are tied to operation numbers, which background threads would make
        // nondeterministic. A crash is valid at any point, so it needs no such restriction.
        let background = !faulty && random.chance(30);
        let options = StoreOptions { background, ..options };
        let mut history = History {
            disk: SimDisk::new(seed, verbose),
            random,
            bug,
            options,
            clock,
            topics: Vec::new(),
            pending_deletions: Vec::new(),
            next_topic: 1,
            next_message: 0,
            pairs: Vec::new(),
            faulty,
            damage,
            erases: seed.is_multiple_of(3),
            faultless: true,
            faults_cleared: false,
            counts: Counts::default(),
        };
        // The first topic receives the marker message of each burst.
        history.add_topic(Some(WalSyncMode::OsCacheFlush));
        for _ in 0..history.random.within(1, 6) {
            let mode = history.draw_mode();
            history.add_topic(mode);
        }
        history
    }

    fn draw_mode(&mut self) -> Option<WalSyncMode> {
        self.random.pick(&[
            Some(WalSyncMode::FsyncBatch),
            Some(WalSyncMode::FsyncBatch),
            Some(WalSyncMode::OsCacheFlush),
            Some(WalSyncMode::Async),
            None,
        ])
    }

    fn add_topic(&mut self, mode: Option<WalSyncMode>) {
        let id = TopicId(self.next_topic);
        self.next_topic += 1;
        let retention = self.draw_retention();
        let synced = mode == Some(WalSyncMode::FsyncBatch);
        let oracle = TopicOracle::new(synced, retention != Retention::FOREVER, &SUBSCRIPTIONS);
        let faulty = !self.faultless;
        let since = Crash::Close;
        let sequences = [0; PRODUCERS as usize];
        let epochs = [None; PRODUCERS as usize];
        let topic = Topic { id, mode, retention, oracle, since, faulty, sequences, epochs };
        self.topics.push(topic);
    }

    fn draw_retention(&mut self) -> Retention {
        let forever = Retention::FOREVER;
        self.random.pick(&[
            forever,
            forever,
            Retention { drop_finished: true, ..forever },
            Retention { time_ms: Some(5000), ..forever },
            Retention { bytes: Some(4000), ..forever },
        ])
    }

    fn run(&mut self) -> Result<(), Violation> {
        let process_count = self.random.within(2, 6);
        for number in 1..=process_count {
            self.run_process(number == process_count)?;
        }
        Ok(())
    }

    /// Runs one process from start to end. The `last` process has no faults and does not crash.
    fn run_process(&mut self, last: bool) -> Result<(), Violation> {
        let plan = self.plan(last);
        let faultless = plan.is_faultless();
        self.faultless = faultless;
        self.faults_cleared = false;
        self.disk.begin(plan);
        self.counts.processes += 1;
        self.options.incarnation.0 += 1;
        for topic in &mut self.topics {
            topic.faulty |= !faultless;
            topic.epochs = [None; PRODUCERS as usize];
        }
        let disk = PlantedBug::disk(self.bug, self.disk.clone());
        let store = match Store::open_on(disk, self.options.clone(), &mut |_| {}) {
            Ok(store) => store,
            Err(error) if self.disk.crashed().is_none() && faultless => {
                return Err(format!(
                    "the store failed to open although no fault was injected: {error}"
                ));
            }
            Err(_) => {
                self.counts.during_recovery += u64::from(self.disk.crashed().is_some());
                let end = self.disk.crashed().unwrap_or(Crash::Kill);
                self.end(end);
                return Ok(());
            }
        };
        let live_topics: Vec<TopicId> = self.topics.iter().map(|topic| topic.id).collect();
        store.allow_progress_files();
        store.register_topics(live_topics.iter().copied());
        store.retain(&|id| live_topics.contains(&id));
        self.pending_deletions.clear();
        let worked = self.verify_after_open(&store).and_then(|()| self.work(&store, last));
        let ended = worked.and_then(|()| self.end_process(&store, last));
        if ended.is_err() {
            // Fail all disk calls, so that dropping the store does not wait for I/O.
            self.disk.end();
        }
        drop(store);
        let end = ended?;
        self.end(end.0);
        if let Some(power_loss) = end.1 {
            self.disk.apply_crash(power_loss);
            self.counts.power_losses += 1;
        }
        Ok(())
    }

    fn plan(&mut self, last: bool) -> Plan {
        if last {
            return Plan::default();
        }
        let kind = self.random.pick(&[Crash::Power, Crash::Power, Crash::Kill]);
        let crash = self.random.chance(80).then_some(kind);
        // Small operation counts produce crashes during recovery.
        let ops = self.random.pick(&[2, 6, 12, 40, 120]);
        let faulty = self.faulty && self.random.chance(60);
        let mut plan = Plan::draw(&mut self.random, ops, crash, faulty);
        if faulty && self.random.chance(10) {
            plan.reads_fail = 300;
        }
        plan
    }

    /// Applies the end of a process to the disk, the counters and the topics.
    fn end(&mut self, end: Crash) {
        self.disk.apply_crash(end);
        match end {
            Crash::Close => {}
            Crash::Kill => self.counts.kills += 1,
            Crash::Power => self.counts.power_losses += 1,
        }
        for topic in &mut self.topics {
            // Under faults, an acknowledged `async` write may have failed silently.
            let least = if topic.faulty { Crash::Kill } else { Crash::Close };
            topic.since = topic.since.max(end).max(least);
        }
        if self.damage && self.random.chance(50) {
            self.flip();
        }
    }

    /// Flips a bit where it cannot look like a torn write: outside the two newest journal files.
    fn flip(&mut self) {
        let is_journal = |path: &Path| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            name.starts_with("journal-") && name.ends_with(".log")
        };
        let mut journal = self.disk.names();
        journal.retain(|path| is_journal(path));
        let newest = journal.split_off(journal.len().saturating_sub(2));
        let is_eligible = |path: &Path| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            // One checkpoint copy may be damaged, because the other replaces it.
            let settled = name.ends_with(".log") || name == "checkpoint.1";
            settled && !newest.iter().any(|new| new == path)
        };
        self.counts.flips += u64::from(self.disk.flip(is_eligible).is_some());
    }

    /// Verifies all topics against their oracles after the store has been opened.
    fn verify_after_open(&mut self, store: &Store) -> Result<(), Violation> {
        // After real damage a topic may be stopped, but the other topics must still be correct.
        let flipped = self.counts.flips > 0 || self.disk.has_unavoidable_loss();
        let mut stopped = Vec::new();
        let mut seen = Seen::new();
        for at in 0..self.topics.len() {
            let limit = self.draw_limit();
            let topic = &mut self.topics[at];
            let log = store.topic(topic.id, Epoch(1));
            let context = |what: String| format!("topic {}: {what}", log.id().0);
            if let Some(damage) = log.damage() {
                if flipped {
                    stopped.push(at);
                    continue;
                }
                return Err(context(format!(
                    "damage reported although no bit was flipped: {damage}"
                )));
            }
            if self.counts.power_losses > 0 {
                topic.oracle.allow_jump();
            }
            let messages = match requests::read_all(&log, limit) {
                Ok(messages) => messages,
                Err(_) if self.disk.crashed().is_some() => return Ok(()),
                Err(_) if topic.faulty => {
                    topic.oracle.mark_unverified();
                    continue;
                }
                Err(_) if flipped && log.damage().is_some() => {
                    stopped.push(at);
                    continue;
                }
                Err(error) => return Err(context(format!("cannot be read: {error}"))),
            };
            let since = topic.since;
            let bounds = log.bounds();
            let context = |what| format!("topic {} after {since:?}: {what}", topic.id.0);
            let start = start_of(&log, &messages);
            let next = bounds.next.0;
            topic.oracle.check_after_crash(since, start, next, &messages).map_err(|what| {
                let offsets: Vec<u64> = messages.iter().map(|(offset, _)| *offset).collect();
                context(format!("{what}; it has {start} to {next}: {offsets:?}"))
            })?;
            for subscription in topic.oracle.subscriptions() {
                let now = progress(&log, subscription);
                if flipped && store.lost_progress().is_some() {
                    // The store has reported that progress may be lost.
                    topic.oracle.accept_progress(since, subscription, &now);
                    continue;
                }
                topic
                    .oracle
                    .check_progress_after_crash(since, subscription, &now)
                    .map_err(context)?;
            }
            // An `async` append whose write fails after the acknowledgement is lost, but its
            // sequence number stays used, also in checkpoints.
            let ahead = topic.mode.is_none_or(|mode| mode == WalSyncMode::Async) && self.faulty;
            check_producers(&log, &messages, ahead).map_err(context)?;
            topic.since = Crash::Close;
            topic.faulty = !self.faultless;
            self.disk.note(|| format!("topic {} has {start} to {next}", log.id().0));
            seen.insert(topic.id, messages);
        }
        self.check_pairs(store, &seen)?;
        for at in stopped.into_iter().rev() {
            self.replace(at);
        }
        for topic in &self.topics {
            let log = store.topic(topic.id, Epoch(1));
            log.set_retention(topic.retention);
            log.set_subscriptions(SUBSCRIPTIONS.map(|id| (SubscriptionId(id), Offset(0))));
        }
        Ok(())
    }

    /// Deletes a topic and creates a new one in its place.
    fn replace(&mut self, at: usize) {
        let mode = self.topics[at].mode;
        self.pending_deletions.push(self.topics[at].id);
        self.add_topic(mode);
        self.topics.swap_remove(at);
    }

    fn work(&mut self, store: &Store, last: bool) -> Result<(), Violation> {
        let steps = if last { 3 } else { self.random.within(1, 10) };
        for _ in 0..steps {
            if self.disk.crashed().is_some() {
                return Ok(());
            }
            if !self.faultless && !self.faults_cleared && self.random.chance(15) {
                self.faults_cleared = true;
                self.disk.clear_faults();
            }
            match self.random.below(100) {
                0..4 if self.topics.len() > 2 => {
                    let at = self.random.within(1, self.topics.len() as u64 - 1) as usize;
                    self.replace(at);
                }
                4..20 => self.verify_live(store)?,
                20..42 => self.maintain(store)?,
                42..50 => self.one_by_one(store)?,
                _ => self.burst(store)?,
            }
        }
        Ok(())
    }

    /// Advances the clock and runs one maintenance pass.
    fn maintain(&mut self, store: &Store) -> Result<(), Violation> {
        self.clock.advance(self.random.below(2000));
        let before = store.stats();
        let erasure = self.request_erasure(store);
        let result = store.run_maintenance();
        let after = store.stats();
        self.counts.sealed += after.files_sealed - before.files_sealed;
        self.counts.compacted += after.files_compacted - before.files_compacted;
        self.counts.released += after.files_removed - before.files_removed;
        // The top byte of the file number counts how often the messages were compacted.
        let merged = |path: &PathBuf| {
            let number = path.file_stem()?.to_str()?.strip_prefix("compacted-")?;
            number.parse::<u64>().ok().filter(|number| *number >= 2 << 56)
        };
        self.counts.merged +=
            u64::from(self.disk.names().iter().filter_map(merged).next().is_some());
        self.counts.chained += u64::from(self.disk.has_progress_file());
        self.disk.note(|| format!("maintenance: {result:?}"));
        match result {
            Err(error) if self.faultless && self.disk.crashed().is_none() => {
                Err(format!("maintenance failed although no fault was injected: {error}"))
            }
            _ => erasure.map_or(Ok(()), |ticket| self.check_erasure(store, ticket)),
        }
    }

    /// Verifies all topics against their oracles while the store is running.
    fn verify_live(&mut self, store: &Store) -> Result<(), Violation> {
        for at in 0..self.topics.len() {
            let limit = self.draw_limit();
            let topic = &self.topics[at];
            let log = store.topic(topic.id, Epoch(1));
            if topic.since != Crash::Close {
                continue;
            }
            let context = |what| format!("topic {}, live: {what}", topic.id.0);
            let messages = match requests::read_all(&log, limit) {
                Ok(messages) => messages,
                Err(_) if self.disk.crashed().is_some() || topic.faulty => continue,
                Err(_) if self.counts.flips > 0 || self.disk.has_unavoidable_loss() => continue,
                Err(error) => return Err(context(error)),
            };
            let bounds = log.bounds();
            let start = start_of(&log, &messages);
            let next = bounds.next.0;
            topic.oracle.check_live(start, next, &messages).map_err(context)?;
            let ahead = topic.mode.is_none_or(|mode| mode == WalSyncMode::Async) && self.faulty;
            check_producers(&log, &messages, ahead).map_err(context)?;
            for subscription in topic.oracle.subscriptions() {
                let now = progress(&log, subscription);
                topic.oracle.check_progress_live(subscription, &now).map_err(context)?;
            }
        }
        Ok(())
    }

    fn burst(&mut self, store: &Store) -> Result<(), Violation> {
        let mark = format!("mark of burst {:09}|", self.next_message).into_bytes();
        self.next_message += 1;
        let mut work = vec![Work {
            topic: 0,
            log: store.topic(self.topics[0].id, Epoch(1)),
            mode: WalSyncMode::OsCacheFlush,
            request: Request::Append(vec![Bytes::from(mark.clone())]),
        }];
        for _ in 0..self.random.pick(&[0, 1, 1, 3, 6, 12]) {
            let topic = self.random.below(self.topics.len() as u64) as usize;
            work.push(self.draw_work(store, topic));
        }
        let pending_deletions = std::mem::take(&mut self.pending_deletions);
        let held = || pending_deletions.iter().for_each(|id| store.delete_topic(*id));
        let responses = requests::burst(&self.disk, self.bug, &mark, &work, held);
        store.wait_idle();
        for (work, response) in work.into_iter().zip(responses) {
            self.record_response(work, response)?;
        }
        Ok(())
    }

    /// Sends synced writes one at a time, so that the calling thread may write them itself.
    fn one_by_one(&mut self, store: &Store) -> Result<(), Violation> {
        let syncs = |topic: &Topic| topic.mode.is_none_or(|mode| mode == WalSyncMode::FsyncBatch);
        let synced: Vec<_> =
            (0..self.topics.len()).filter(|index| syncs(&self.topics[*index])).collect();
        if synced.is_empty() {
            return Ok(());
        }
        let count_max = self.random.pick(&[12, 12, 12, 40]);
        for _ in 0..self.random.within(5, count_max) {
            let topic = self.random.pick(&synced);
            let work = Work { mode: WalSyncMode::FsyncBatch, ..self.draw_work(store, topic) };
            store.wait_idle();
            let response = requests::send_and_wait(self.bug, &work);
            store.wait_idle();
            self.record_response(work, response)?;
        }
        // After a long series, run maintenance so that it creates spare files.
        if count_max > 12 { self.maintain(store) } else { Ok(()) }
    }

    fn draw_work(&mut self, store: &Store, topic: usize) -> Work {
        let mode = match self.topics[topic].mode {
            Some(mode) => mode,
            None => self.random.pick(&[
                WalSyncMode::Async,
                WalSyncMode::OsCacheFlush,
                WalSyncMode::FsyncBatch,
            ]),
        };
        let log = store.topic(self.topics[topic].id, Epoch(1));
        let request = if self.random.chance(70) {
            self.draw_append(store, topic)
        } else {
            let (subscription, step) = self.draw_step(log.bounds().next.0);
            Request::Record(subscription, step)
        };
        Work { topic, log, mode, request }
    }

    /// Passes the response to a request on to the topic's oracle.
    fn record_response(
        &mut self,
        work: Work,
        response: Option<requests::Response>,
    ) -> Result<(), Violation> {
        let Some(response) = response else {
            return Err(format!("{:?} of topic {} never completed", work.request, work.topic));
        };
        let topic = &mut self.topics[work.topic];
        let id = topic.id.0;
        self.disk
            .note(|| format!("topic {id}: {:?} {}", work.mode, describe(&work.request, &response)));
        match (&work.request, response) {
            (
                Request::Append(records)
                | Request::ProducerAppend(records, _)
                | Request::AtomicAppend(records, ..),
                Ok(first),
            ) => {
                self.counts.acknowledged += 1;
                let checked = topic.oracle.appended(first, records, work.mode);
                checked.map_err(|what| format!("topic {id}: {what}"))
            }
            (_, Err(error))
                if self.faults_cleared
                    && !is_topic_error(&error)
                    && self.disk.crashed().is_none() =>
            {
                Err(format!("topic {id}: rejected after the faults were cleared: {error}"))
            }
            (
                Request::Append(records)
                | Request::ProducerAppend(records, _)
                | Request::AtomicAppend(records, ..),
                Err(_),
            ) => {
                self.counts.refused += 1;
                topic.oracle.refused(records);
                Ok(())
            }
            (Request::Record(subscription, step), response) => {
                let mode = response.is_ok().then_some(work.mode);
                self.counts.acknowledged += u64::from(mode.is_some());
                self.counts.refused += u64::from(mode.is_none());
                topic.oracle.recorded(*subscription, step, mode);
                Ok(())
            }
        }
    }

    fn draw_records(&mut self, topic: usize) -> Vec<Bytes> {
        let count = self.random.pick(&[1, 1, 1, 2, 5]);
        let record = |random: &mut Random, message: u64| {
            let len = match random.below(20) {
                0..12 => random.below(60),
                12..17 => random.within(60, 1500),
                17..19 => random.within(3000, 6000),
                _ => random.within(16 << 10, 18 << 10),
            };
            let mut bytes = format!("message {message} of {topic}|").into_bytes();
            // Some payloads imitate frame headers or zeroed space.
            let fill = random.pick(&[0, 0xff, b'D', b'x']);
            bytes.resize(bytes.len() + len as usize, fill);
            if random.chance(10) {
                bytes.extend_from_slice(b"DNF1 and so on");
            }
            Bytes::from(bytes)
        };
        let mut records = Vec::new();
        for _ in 0..count {
            records.push(record(&mut self.random, self.next_message));
            self.next_message += 1;
        }
        records
    }

    fn draw_step(&mut self, next: u64) -> (u32, ProgressStep) {
        let random = &mut self.random;
        let subscription = random.pick(&SUBSCRIPTIONS);
        let low = next.saturating_sub(12);
        let at = |random: &mut Random| if next == 0 { 0 } else { random.within(low, next) };
        let first = at(random);
        let step = match random.below(20) {
            0 => ProgressStep::Moved { cursor: Offset(first) },
            1..4 => ProgressStep::Failed {
                offset: Offset(first),
                attempt: random.within(1, 5) as u32,
                blocked: random.chance(20),
                reason: "no".repeat(random.below(9) as usize),
            },
            4..9 => ProgressStep::Finished { first: Offset(0), end: Offset(first) },
            _ => {
                ProgressStep::Finished { first: Offset(first), end: Offset((first + 2).min(next)) }
            }
        };
        (subscription, step)
    }

    fn draw_limit(&mut self) -> ReadLimit {
        self.random.pick(&[
            ReadLimit { records_max: usize::MAX, bytes_max: usize::MAX },
            ReadLimit { records_max: 3, bytes_max: usize::MAX },
            ReadLimit { records_max: 100, bytes_max: 2000 },
        ])
    }

    /// Ends the process. Returns how it ended, and the power loss that follows a clean close, if
    /// any.
    fn end_process(
        &mut self,
        store: &Store,
        last: bool,
    ) -> Result<(Crash, Option<Crash>), Violation> {
        if let Some(kind) = self.disk.crashed() {
            return Ok((kind, None));
        }
        if !last && self.random.chance(40) {
            self.disk.end();
            return Ok((self.random.pick(&[Crash::Kill, Crash::Power]), None));
        }
        self.verify_live(store)?;
        let closed = store.close();
        if let Some(kind) = self.disk.crashed() {
            return Ok((kind, None));
        }
        if closed.is_err() {
            return Ok((Crash::Kill, None));
        }
        // A power loss after a clean close must lose nothing.
        Ok((Crash::Close, self.random.chance(60).then_some(Crash::Power)))
    }
}

/// A clock that only advances when the simulation tells it to.
#[derive(Debug, Clone, Default)]
struct SimClock(Arc<AtomicU64>);

impl SimClock {
    fn advance(&self, ms: u64) {
        self.0.fetch_add(ms, Ordering::Relaxed);
    }
}

impl Clock for SimClock {
    fn wall(&self) -> WallMs {
        WallMs(1_700_000_000_000 + self.0.load(Ordering::Relaxed))
    }

    fn tick(&self) -> Tick {
        Tick(self.0.load(Ordering::Relaxed))
    }
}

/// Returns the topic's start offset at the time `messages` were read. Retention may have advanced
/// it since.
fn start_of(log: &TopicLog, messages: &[(u64, Bytes)]) -> u64 {
    let first = messages.first().map_or(u64::MAX, |(offset, _)| *offset);
    log.bounds().start.0.min(first)
}

/// Returns whether the error is caused by the topic's state and not by the disk.
fn is_topic_error(error: &AppendError) -> bool {
    matches!(error, AppendError::Damaged(_) | AppendError::TopicDeleted(_))
}

fn progress(log: &TopicLog, subscription: u32) -> Progress {
    log.subscriptions().remove(&SubscriptionId(subscription)).unwrap_or_default()
}

fn describe(request: &Request, response: &requests::Response) -> String {
    let what = match request {
        Request::Append(records) => format!("append of {}", records.len()),
        Request::ProducerAppend(records, origin) => {
            format!("append of {} by {origin:?}", records.len())
        }
        Request::AtomicAppend(records, other, step) => {
            format!("append of {} with {step:?} of topic {}", records.len(), other.id().0)
        }
        Request::Record(subscription, step) => format!("{step:?} of {subscription}"),
    };
    match response {
        Ok(first) => format!("{what} acknowledged {first}"),
        Err(error) => format!("{what} refused: {error}"),
    }
}
