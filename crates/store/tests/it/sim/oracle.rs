//! Checks the durability guarantees of one topic.
//!
//! The oracle records every response of the store, and compares them with the store's contents,
//! both while it runs and after each crash. An acknowledged write must survive the crashes that its
//! sync mode covers. A write that failed or never completed may appear after a crash, but only if
//! no later write to its topic was acknowledged.
//!
//! The oracle rejects an offset that was assigned twice, an unexplained gap, reordered messages and
//! the loss of acknowledged subscription progress.

use super::faults::Crash;
use bytes::Bytes;
use danube_core::delivery::progress::{Progress, ProgressStep};
use danube_core::{Offset, WalSyncMode};
use std::collections::BTreeMap;

/// Number of offsets that the store skips after a power loss, in case they were already assigned.
const JUMP: u64 = 1 << 20;
/// Maximum number of consecutive offset jumps that may themselves have been lost.
const JUMPS_MAX: u64 = 8;
/// Maximum number of possible states that are tracked for one subscription.
const STATES_MAX: usize = 256;

/// A description of a violated invariant.
pub type Violation = String;

/// Returns the most severe crash that a write acknowledged in `mode` must survive.
pub fn survives(mode: WalSyncMode) -> Crash {
    match mode {
        WalSyncMode::Async => Crash::Close,
        WalSyncMode::OsCacheFlush => Crash::Kill,
        WalSyncMode::FsyncBatch => Crash::Power,
    }
}

/// Returns the most severe crash that data must survive once it has been read back after `crash`.
fn seen_after(crash: Crash) -> Crash {
    // After a clean close or a power loss, all remaining data is on the device.
    if crash == Crash::Kill { Crash::Kill } else { Crash::Power }
}

/// A message that was acknowledged, or seen after a crash.
#[derive(Debug, Clone)]
struct ExpectedMessage {
    bytes: Bytes,
    survives: Crash,
}

/// The progress of one subscription: a state that is certain, and the steps recorded since.
#[derive(Debug, Default)]
struct TrackedProgress {
    base: Progress,
    records: Vec<RecordedStep>,
    /// Set when the possible states are unknown. Checking resumes after the next clean close or
    /// power loss.
    untracked: bool,
}

#[derive(Debug, Clone)]
struct RecordedStep {
    step: ProgressStep,
    /// The most severe crash that the step must survive, or `None` if its write failed.
    survives: Option<Crash>,
}

/// The expected state of one topic.
#[derive(Debug, Default)]
pub struct TopicOracle {
    kept: BTreeMap<u64, ExpectedMessage>,
    /// One past the last offset that was acknowledged or seen.
    pub next: u64,
    /// Whether retention may drop messages that every subscription has finished.
    drops: bool,
    /// An upper bound on the progress of each subscription.
    progress_max: BTreeMap<u32, Progress>,
    /// Offset ranges (start to exclusive end) that will never hold a message: lost `async` appends,
    /// lost finished messages, and offsets skipped after a power loss.
    gaps: BTreeMap<u64, u64>,
    /// One past the highest offset that was ever assigned or seen.
    highest: u64,
    /// One past the highest offset that a failed append may have used before a crash. The store may
    /// skip those offsets.
    spent: u64,
    /// Whether the next offset may jump, because a power loss may have lost assigned offsets.
    jumps: bool,
    /// Whether every append to the topic is synced, which rules out offset jumps.
    always_synced: bool,
    /// Highest offset that any subscription may have finished.
    finished: u64,
    /// Unacknowledged messages that may still appear, in the order in which they were sent.
    unacknowledged: Vec<Bytes>,
    /// Unacknowledged messages from before a crash after which the topic could not be read. They
    /// may already be in the log, before later messages.
    unverified: Vec<Bytes>,
    subscriptions: BTreeMap<u32, TrackedProgress>,
}

impl TopicOracle {
    /// Creates the oracle of a new topic. `always_synced` means that all appends use `fsync_batch`,
    /// and `drops` that retention may drop messages that all subscriptions have finished.
    pub fn new(always_synced: bool, drops: bool, subscriptions: &[u32]) -> TopicOracle {
        let progress_max = subscriptions.iter().map(|id| (*id, Progress::default())).collect();
        TopicOracle { always_synced, drops, progress_max, ..TopicOracle::default() }
    }

    /// Returns the first offset at or after `offset` that retention must keep.
    fn must_be_kept(&self, offset: u64) -> u64 {
        let unfinished = self
            .progress_max
            .values()
            .map(|progress| progress.first_unfinished(Offset(offset)).0)
            .min();
        if self.drops { unfinished.unwrap_or(offset) } else { offset }
    }

    /// Records that `records` were acknowledged with offsets starting at `first`.
    pub fn appended(
        &mut self,
        first: u64,
        records: &[Bytes],
        mode: WalSyncMode,
    ) -> Result<(), Violation> {
        if first < self.next {
            return Err(format!(
                "offset {first} was assigned twice: expected at least {}",
                self.next
            ));
        }
        if first > self.next {
            // An `async` append can be acknowledged before earlier appends are known to fail.
            let in_front =
                if mode == WalSyncMode::Async { self.unacknowledged.len() as u64 } else { 0 };
            let first_max = self.finished.max(self.next + in_front).max(self.spent);
            if first > first_max.max(self.jump_max()) {
                return Err(format!(
                    "offsets {} to {first} were skipped without a reason",
                    self.next
                ));
            }
            self.jumps &= first <= first_max;
            self.gaps.insert(self.next, first);
        }
        for (offset, bytes) in (first..).zip(records) {
            self.kept
                .insert(offset, ExpectedMessage { bytes: bytes.clone(), survives: survives(mode) });
        }
        self.next = first + records.len() as u64;
        self.highest = self.highest.max(self.next);
        self.forget_failed_writes(mode);
        Ok(())
    }

    /// Records that the append of `records` failed or never completed.
    pub fn refused(&mut self, records: &[Bytes]) {
        self.unacknowledged.extend_from_slice(records);
    }

    /// Records that a step of `subscription` was acknowledged in `mode`, or failed if it is `None`.
    pub fn recorded(&mut self, subscription: u32, step: &ProgressStep, mode: Option<WalSyncMode>) {
        if let ProgressStep::Finished { end: Offset(end), .. }
        | ProgressStep::Moved { cursor: Offset(end) } = step
        {
            self.finished = self.finished.max(*end);
            let first =
                if let ProgressStep::Finished { first, .. } = step { *first } else { Offset(0) };
            let progress_max = self.progress_max.entry(subscription).or_default();
            progress_max.apply(&ProgressStep::Finished { first, end: Offset(*end) });
        }
        if let Some(mode) = mode {
            self.forget_failed_writes(mode);
        }
        let tracked = self.subscriptions.entry(subscription).or_default();
        tracked.records.push(RecordedStep { step: step.clone(), survives: mode.map(survives) });
    }

    /// Forgets the failed writes, which must not appear once a later write has reached the file.
    fn forget_failed_writes(&mut self, mode: WalSyncMode) {
        if mode != WalSyncMode::Async {
            self.unacknowledged.clear();
            self.subscriptions.values_mut().for_each(TrackedProgress::forget_failed);
        }
    }

    /// Checks the offset range `start..next` and the messages that a running store returns.
    pub fn check_live(
        &self,
        start: u64,
        next: u64,
        messages: &[(u64, Bytes)],
    ) -> Result<(), Violation> {
        self.check_order(start, next, messages)?;
        let seen: BTreeMap<u64, &Bytes> = messages.iter().map(|(at, bytes)| (*at, bytes)).collect();
        for (offset, bytes) in &seen {
            match self.kept.get(offset) {
                Some(kept) if kept.bytes == **bytes => {}
                Some(_) => return Err(format!("offset {offset} has another message")),
                None => return Err(format!("offset {offset} was never acknowledged")),
            }
        }
        self.check_nothing_missing(&seen, start, next, |kept| kept.survives > Crash::Close)
    }

    /// Allows an offset jump, because a power loss may have lost assigned offsets.
    pub fn allow_jump(&mut self) {
        self.jumps = !self.always_synced;
    }

    /// Records that the topic could not be read after a crash.
    pub fn mark_unverified(&mut self) {
        self.spent = self.spent.max(self.next + self.unacknowledged.len() as u64);
        self.unverified.append(&mut self.unacknowledged);
    }

    /// Returns the highest offset that a jump may reach, or 0 if no jump is allowed.
    fn jump_max(&self) -> u64 {
        // Failed appends may have used offsets too, and a jump that was lost is repeated.
        let jump = JUMPS_MAX * JUMP + (self.unacknowledged.len() + self.unverified.len()) as u64;
        if self.jumps { self.highest.max(self.finished) + jump } else { 0 }
    }

    /// Checks the topic's contents after `crash`, and adopts them as the new expected state.
    pub fn check_after_crash(
        &mut self,
        crash: Crash,
        start: u64,
        next: u64,
        messages: &[(u64, Bytes)],
    ) -> Result<(), Violation> {
        let seen: BTreeMap<u64, &Bytes> = messages.iter().map(|(at, bytes)| (*at, bytes)).collect();
        self.check_nothing_missing(&seen, start, next, |kept| kept.survives >= crash)?;
        self.spent = self.spent.max(self.next + self.unacknowledged.len() as u64);
        // A message that was legitimately lost does not justify a gap before later messages.
        self.kept.retain(|offset, kept| kept.survives == Crash::Close || seen.contains_key(offset));
        self.check_order(start, next, messages)?;
        let mut candidates = self.unverified.iter().chain(&self.unacknowledged);
        let mut kept = BTreeMap::new();
        for (offset, bytes) in messages {
            let survives = match self.kept.get(offset) {
                Some(entry) if entry.bytes == *bytes => entry.survives.max(seen_after(crash)),
                Some(_) => return Err(format!("offset {offset} has another message")),
                None if candidates.any(|sent| sent == bytes) => seen_after(crash),
                None => {
                    return Err(format!("offset {offset} has an unexpected message"));
                }
            };
            kept.insert(*offset, ExpectedMessage { bytes: bytes.clone(), survives });
        }
        // Gaps between surviving messages are permanent.
        let ends = messages.iter().map(|(offset, _)| offset + 1);
        for (end, (next, _)) in
            ends.zip(messages.iter().skip(1)).filter(|(end, following)| *end < following.0)
        {
            self.gaps.insert(end, *next);
        }
        self.kept = kept;
        self.next = next;
        self.highest = self.highest.max(next);
        self.gaps.split_off(&next);
        // `check_progress_after_crash` recomputes this from the recovered subscriptions.
        self.finished = 0;
        self.unacknowledged.clear();
        self.unverified.clear();
        Ok(())
    }

    fn check_order(
        &self,
        start: u64,
        next: u64,
        messages: &[(u64, Bytes)],
    ) -> Result<(), Violation> {
        let mut at = start;
        for (offset, _) in messages {
            if *offset < at {
                return Err(format!("offset {offset} comes after {at}"));
            }
            self.check_gap(at, *offset)?;
            at = offset + 1;
        }
        if at > next {
            return Err(format!("the end {next} is below the last message {}", at - 1));
        }
        self.check_gap(at, next)
    }

    /// Checks that the absence of messages in `at..end` is justified.
    fn check_gap(&self, mut at: u64, end: u64) -> Result<(), Violation> {
        while at < end {
            let gap = self.gaps.range(..=at).next_back().filter(|(_, end)| **end > at);
            let next_kept = self.kept.range(at..).next();
            let next_kept_offset = next_kept.map_or(u64::MAX, |(offset, _)| *offset);
            // Offsets above all known messages may have been skipped, or finished and then lost.
            let beyond = self.finished.max(self.jump_max()).max(self.spent).min(next_kept_offset);
            at = match (gap, next_kept) {
                (Some((_, end)), _) => *end,
                _ if self.must_be_kept(at) > at => self.must_be_kept(at),
                (_, Some((offset, kept))) if *offset == at && kept.survives == Crash::Close => {
                    at + 1
                }
                _ if at < beyond => beyond,
                _ => return Err(format!("offset {at} is missing below {end}")),
            };
        }
        Ok(())
    }

    fn check_nothing_missing(
        &self,
        seen: &BTreeMap<u64, &Bytes>,
        start: u64,
        next: u64,
        must: impl Fn(&ExpectedMessage) -> bool,
    ) -> Result<(), Violation> {
        for (offset, kept) in &self.kept {
            let dropped = self.must_be_kept(*offset) > *offset;
            if must(kept) && !seen.contains_key(offset) && !dropped {
                return Err(format!(
                    "offset {offset} was acknowledged to survive {:?} and is gone ({start} to \
                     {next})",
                    kept.survives
                ));
            }
        }
        Ok(())
    }

    /// Checks the progress that a running store reports for a subscription.
    pub fn check_progress_live(&self, subscription: u32, now: &Progress) -> Result<(), Violation> {
        let empty = TrackedProgress::default();
        let tracked = self.subscriptions.get(&subscription).unwrap_or(&empty);
        let mut expected = tracked.base.clone();
        for record in tracked.records.iter().filter(|record| record.survives.is_some()) {
            expected.apply(&record.step);
        }
        // An acknowledged `async` step may have failed since.
        let asynchronous =
            tracked.records.iter().any(|record| record.survives == Some(Crash::Close));
        if expected != *now && !asynchronous {
            return Err(format!("subscription {subscription} is at {now:?}, not {expected:?}"));
        }
        Ok(())
    }

    /// Checks the progress that the store reports for a subscription after `crash`.
    pub fn check_progress_after_crash(
        &mut self,
        crash: Crash,
        subscription: u32,
        now: &Progress,
    ) -> Result<(), Violation> {
        let reached = now.finished_above_cursor().map(|(_, end)| end).next_back();
        self.finished = self.finished.max(reached.unwrap_or(now.cursor()).0);
        self.subscriptions.entry(subscription).or_default().check_after_crash(crash, now).map_err(
            |states| {
                format!(
                    "subscription {subscription} is at {now:?} after {crash:?}; possible are \
                     {states:?}"
                )
            },
        )
    }

    /// Accepts a subscription's progress without checking it, after damage that may have lost some.
    pub fn accept_progress(&mut self, crash: Crash, subscription: u32, now: &Progress) {
        let reached = now.finished_above_cursor().map(|(_, end)| end).next_back();
        self.finished = self.finished.max(reached.unwrap_or(now.cursor()).0);
        let base = now.clone();
        let records = Vec::new();
        let tracked = TrackedProgress { base, records, untracked: crash == Crash::Kill };
        self.subscriptions.insert(subscription, tracked);
    }

    /// Returns the ids of the subscriptions that have recorded progress.
    pub fn subscriptions(&self) -> Vec<u32> {
        self.subscriptions.keys().copied().collect()
    }
}

/// A possible progress of a subscription, and the steps that lead to it.
type State = (Progress, Vec<RecordedStep>);

impl TrackedProgress {
    /// Removes the failed steps, which must no longer appear.
    fn forget_failed(&mut self) {
        self.records.retain(|record| record.survives.is_some());
    }

    fn check_after_crash(&mut self, crash: Crash, now: &Progress) -> Result<(), Vec<Progress>> {
        let states = if self.untracked { None } else { self.states(crash) };
        let Some(states) = states else {
            // There are too many possible states, so restart tracking from the observed one.
            let records = Vec::new();
            *self = TrackedProgress { base: now.clone(), records, untracked: crash == Crash::Kill };
            return Ok(());
        };
        // If several paths lead to this state, take the longest, which subsumes the others.
        let paths = states.iter().filter(|(state, _)| state == now);
        let Some((_, path)) = paths.max_by_key(|(_, path)| path.len()) else {
            return Err(states.into_iter().map(|(state, _)| state).collect());
        };
        if crash == Crash::Kill {
            let seen = |record: &RecordedStep| RecordedStep {
                step: record.step.clone(),
                survives: record.survives.max(Some(Crash::Kill)),
            };
            self.records = path.iter().map(seen).collect();
        } else {
            *self = TrackedProgress { base: now.clone(), ..TrackedProgress::default() };
        }
        Ok(())
    }

    /// Returns all states that are possible after `crash`, or `None` if there are too many.
    fn states(&self, crash: Crash) -> Option<Vec<State>> {
        let bound = self.records.iter().rposition(|r| r.survives.is_some_and(|s| s >= crash));
        let certain = bound.map_or(0, |at| at + 1);
        let mut open_paths = vec![(self.base.clone(), Vec::new())];
        let mut closed_paths = Vec::new();
        for (at, record) in self.records.iter().enumerate() {
            let mut extended = open_paths.clone();
            for (state, path) in &mut extended {
                state.apply(&record.step);
                path.push(record.clone());
            }
            match record.survives {
                Some(Crash::Kill | Crash::Power) if at < certain => open_paths.clear(),
                // The step may be missing or present, independently of later steps.
                None | Some(Crash::Close) => {}
                // Either this step and all later ones are lost, or this step survived.
                Some(_) => closed_paths.append(&mut open_paths),
            }
            open_paths.append(&mut extended);
            if open_paths.len() + closed_paths.len() > STATES_MAX {
                return None;
            }
        }
        closed_paths.append(&mut open_paths);
        Some(closed_paths)
    }
}
