//! The depth of a subscription: its backlog, divided by what each message waits for.
//!
//! Every interface reports this one count. It is taken on request, so that a queue which is not
//! watched does no work for it. It takes time linear in the number of tasks that have failed, have
//! saved state or are in the [`Survey`] (the cache of delayed, expiring and cancellable tasks). It
//! does not visit the other ready tasks.
//!
//! Invariant: each message is counted in at most one state. A message that the subscription will
//! drop as soon as it reads it, such as an expired task or one that its filter excludes, is not
//! counted.

mod waiting;

use super::hold::RECHECK_OVERDUE_MS;
use super::slot::{SlotId, SlotState};
use super::survey::{Survey, SurveyedTask};
use super::task_log::Awaited;
use super::{DeliveryEngine, EngineEffect, Progress};
use crate::ids::{Offset, Tick, WallMs};
use std::iter::Sum;
use std::ops::{Add, Range};
use waiting::WaitingTasks;

/// The unfinished messages of one or more subscriptions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Depth {
    /// Messages that are due, and wait for a consumer or behind other messages.
    pub ready: u64,
    /// Messages that a consumer holds.
    pub running: u64,
    /// Messages that wait for their delivery time or for a retry.
    pub delayed: u64,
    pub parked: u64,
    /// Messages that have no retries left.
    pub blocked: u64,
    /// Messages that would be ready if delivery were not paused.
    pub paused: u64,
    /// The part of `delayed` that waits for a retry.
    pub retrying: u64,
    /// The parked tasks that need no answer or signal: they wait for a time, for their children, or
    /// for workflow code that fits their step log.
    pub self_resuming: u64,
    /// The parked tasks that wait for an answer, or have an open question.
    pub needs_answer: u64,
    /// Tasks whose workflow code no longer fits their step log. They count as `parked` between the
    /// periodic deliveries that check the code again.
    pub held: u64,
    /// The part of `ready` whose subscription has no consumer and no running message.
    pub unattended: u64,
    /// The longest time for which one of the ready messages has been ready.
    pub oldest_ready_ms: u64,
    /// Whether a part of the backlog has not been examined yet, and counts as ready.
    pub is_estimate: bool,
}

impl Depth {
    /// Estimates the depth below the offset `end` from the journal alone. A message counts as ready
    /// unless it is known to be delayed, or to be waiting in a workflow step.
    pub fn estimate(progress: &Progress, end: Offset, now: WallMs) -> Depth {
        let waiting = WaitingTasks::count(progress, &Survey::default(), now).depth;
        let ready = progress.backlog(end).saturating_sub(waiting.total());
        Depth { ready, is_estimate: true, ..waiting }
    }

    /// Returns the number of messages in all states.
    pub fn total(&self) -> u64 {
        self.ready + self.running + self.delayed + self.parked + self.blocked + self.paused
    }

    /// Returns these counts as they are for a paused subscription, whose ready messages count as
    /// paused.
    #[must_use]
    pub fn while_paused(self) -> Depth {
        let paused = self.paused + self.ready;
        Depth { paused, ready: 0, unattended: 0, oldest_ready_ms: 0, ..self }
    }
}

impl Add for Depth {
    type Output = Depth;

    fn add(self, other: Depth) -> Depth {
        Depth {
            ready: self.ready + other.ready,
            running: self.running + other.running,
            delayed: self.delayed + other.delayed,
            parked: self.parked + other.parked,
            blocked: self.blocked + other.blocked,
            paused: self.paused + other.paused,
            retrying: self.retrying + other.retrying,
            self_resuming: self.self_resuming + other.self_resuming,
            needs_answer: self.needs_answer + other.needs_answer,
            held: self.held + other.held,
            unattended: self.unattended + other.unattended,
            oldest_ready_ms: self.oldest_ready_ms.max(other.oldest_ready_ms),
            is_estimate: self.is_estimate || other.is_estimate,
        }
    }
}

impl Sum for Depth {
    fn sum<I: Iterator<Item = Depth>>(depths: I) -> Depth {
        depths.fold(Depth::default(), Add::add)
    }
}

/// The result of [`DeliveryEngine::depth`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DepthCount {
    pub depth: Depth,
    /// The oldest message that has been ready ever since it was published. `oldest_ready_ms` does
    /// not cover it, because its publish time must be read from the log.
    pub first_ready: Option<Offset>,
}

/// What an unfinished message waits for.
enum State {
    /// The message can be delivered. Holds the time at which it became ready, or `None` if it has
    /// been ready since it was stored.
    Ready(Option<WallMs>),
    Running,
    NotDue,
    Retrying,
    Parked {
        awaited: Option<Awaited>,
        needs_answer: bool,
    },
    Blocked,
    /// The task is cancelled or expired, and the subscription will drop it when it reads it from
    /// the log.
    Ended,
}

/// A count of the backlog by state, in progress. Messages that are not otherwise accounted for
/// count as ready.
struct Tally<'a> {
    engine: &'a DeliveryEngine,
    now: Tick,
    wall: WallMs,
    /// The sorted offsets of the messages that have journaled state, from the count's current
    /// position on.
    touched: &'a [Offset],
    /// The runs of messages that the subscription does not select.
    excluded: &'a [Range<Offset>],
    count: DepthCount,
    /// The number of unfinished messages that are left out of the count.
    omitted: u64,
}

impl DeliveryEngine {
    /// Counts the backlog by state. `survey`, the cache of task attributes, should cover the
    /// backlog below `end`. A later message was published during the count, and is left out unless
    /// the engine has read it.
    pub fn depth(&self, now: Tick, survey: &mut Survey, end: Offset) -> DepthCount {
        let waiting = WaitingTasks::count(&self.progress, survey, self.clock.wall_at(now));
        let others = self.touched_besides(&waiting);
        let mut touched = waiting.counted;
        touched.extend(&others);
        touched.sort();
        let mut tally = Tally {
            engine: self,
            now,
            wall: self.clock.wall_at(now),
            touched: &touched,
            excluded: survey.excluded(),
            count: DepthCount { depth: waiting.depth, first_ready: None },
            omitted: 0,
        };
        let end = end.min(self.tail);
        tally.omit_excluded(end);
        let surveyed = tally.add_untouched(survey.tasks(), end);
        for offset in &others {
            let state = self.state(now, *offset, survey.get(*offset), true);
            let is_held = self.hold(*offset).is_some() && !matches!(state, State::Ended);
            tally.count.depth.held += u64::from(is_held);
            tally.add(*offset, state);
        }
        tally.omit_unread(end..self.tail);

        let counts = self.slots.counts();
        let Tally { mut count, omitted, .. } = tally;
        survey.prune(&self.progress, surveyed);
        let depth = &mut count.depth;
        let suspicions = self.progress.tasks().suspicions.keys();
        let unsent = suspicions.filter(|offset| self.awaits_credit(**offset)).count();
        depth.running = u64::from(counts.queued + counts.in_flight).saturating_sub(unsent as u64);
        depth.ready = self.progress.backlog(self.tail).saturating_sub(depth.total() + omitted);
        if depth.running == 0 && !self.members.any_open() {
            depth.unattended = depth.ready;
        }
        count
    }

    /// Records when a message that is not in memory became ready again, so that its waiting time
    /// can be reported.
    pub(super) fn note_ready(&mut self, offset: Offset, since: WallMs) {
        self.deferred.ready_since.insert(offset, since);
    }

    /// Removes a ready message from memory until it is read again, and remembers its age.
    pub(super) fn untrack_ready(&mut self, id: SlotId, out: &mut Vec<EngineEffect>) {
        let slot = *self.slots.get(id);
        if let Some(since) = slot.ready_since() {
            self.note_ready(slot.offset, since);
        }
        self.untrack(id, out);
    }

    /// Returns the offsets of the messages that have a lease, a failure or saved state, except
    /// those already counted in `waiting`.
    fn touched_besides(&self, waiting: &WaitingTasks) -> Vec<Offset> {
        let leased = self.progress.tasks().leases.keys();
        let mut offsets: Vec<_> = leased.chain(self.deferred.ready_since.keys()).copied().collect();
        offsets.extend(self.progress.failures().map(|(offset, _)| offset));
        offsets.retain(|offset| waiting.counted.binary_search(offset).is_err());
        offsets.extend(&waiting.uncounted);
        offsets.sort();
        offsets.dedup();
        offsets
    }

    /// Yields the ranges of unfinished offsets within `range`.
    fn unfinished_ranges(&self, range: Range<Offset>) -> impl Iterator<Item = Range<Offset>> {
        let end = range.end;
        let mut next = self.progress.first_unfinished(range.start);
        let finished = self.progress.finished_from(next).chain([(end, end)]);
        finished.map_while(move |(first, after)| {
            let start = std::mem::replace(&mut next, after);
            (start < end).then_some(start..first.min(end))
        })
    }

    fn state(
        &self,
        now: Tick,
        offset: Offset,
        task: Option<&SurveyedTask>,
        is_touched: bool,
    ) -> State {
        let wall = self.clock.wall_at(now);
        let slot = self.slots.find(offset).map(|id| self.slots.get(id));
        let slot_state = slot.map(|slot| slot.state());
        if slot_state.is_some_and(SlotState::is_out) && !self.awaits_credit(offset) {
            return State::Running;
        }
        // The survey has no publish times, so allow for the whole of a jump ahead.
        let has_expired = |task: &SurveyedTask| {
            task.expires_at.0.saturating_add(self.jumps().ahead_ms()) <= wall.0
                && self.is_unstarted(offset)
        };
        if task.is_some_and(|task| task.is_cancelled() || has_expired(task)) {
            return State::Ended;
        }
        let park = self.progress.tasks().parked(offset);
        if self.hold(offset).is_some() {
            let due = park
                .and_then(|park| park.until)
                .or_else(|| self.deferred.ready_since.get(&offset).copied());
            if due.is_some_and(|due| wall.0.saturating_sub(due.0) < RECHECK_OVERDUE_MS) {
                return State::Parked { awaited: Some(Awaited::Code), needs_answer: false };
            }
        }
        if let Some(park) = park.filter(|park| park.until.is_none_or(|until| wall < until)) {
            let awaited = self.task_log(offset).and_then(|log| log.awaited(park));
            return State::Parked { awaited, needs_answer: park.needs_answer(awaited) };
        }
        let delay_ms = self.progress.attempts(offset).map_or(0, |attempts| attempts.delay_ms);
        let restored_at = self.clock.wall_at(self.restored_retry_at(now, offset, delay_ms));
        let retry_at = match slot_state {
            Some(SlotState::Blocked { .. } | SlotState::DeadLettering { .. }) => {
                return State::Blocked;
            }
            Some(SlotState::Delayed { .. }) if self.order.waits.is_delayed(offset) => None,
            Some(SlotState::Delayed { until }) => Some(self.clock.wall_at(until)),
            None if self.is_stuck(offset) => return State::Blocked,
            None if delay_ms > 0 => Some(restored_at),
            _ => None,
        };
        if retry_at.is_some_and(|at| wall < at) {
            return State::Retrying;
        }
        let ready_at =
            task.map(|task| task.ready_at).or_else(|| self.progress.delivery_time(offset));
        if ready_at.is_some_and(|at| wall < at) {
            return State::NotDue;
        }
        let returned_at = [
            slot.and_then(|slot| slot.ready_since()),
            self.deferred.ready_since.get(&offset).copied(),
            park.and_then(|park| park.until),
            retry_at,
        ];
        // The journal does not record when a task was resumed or failed. If that was before a
        // restart, estimate when it became ready.
        let restored_at = (is_touched && offset < self.first_tail).then_some(restored_at);
        let returned_at = returned_at.into_iter().flatten().max().or(restored_at);
        State::Ready(returned_at.max(ready_at))
    }
}

impl Tally<'_> {
    fn add(&mut self, offset: Offset, state: State) {
        let depth = &mut self.count.depth;
        match state {
            State::Ready(Some(since)) => {
                let age_ms = self.wall.0.saturating_sub(since.0);
                depth.oldest_ready_ms = depth.oldest_ready_ms.max(age_ms);
            }
            State::Ready(None) => {
                let first = self.count.first_ready.map_or(offset, |first| first.min(offset));
                self.count.first_ready = Some(first);
            }
            State::Running => {}
            State::NotDue => depth.delayed += 1,
            State::Retrying => {
                depth.delayed += 1;
                depth.retrying += 1;
            }
            State::Parked { awaited, needs_answer } => {
                depth.parked += 1;
                depth.needs_answer += u64::from(needs_answer);
                depth.self_resuming += u64::from(awaited.is_some_and(Awaited::is_self_resuming));
            }
            State::Blocked => depth.blocked += 1,
            State::Ended => self.omitted += 1,
        }
    }

    /// Returns whether the message at `offset` has journaled state. Calls must come in offset
    /// order.
    fn is_touched(&mut self, offset: Offset) -> bool {
        while let [first, later @ ..] = self.touched
            && *first < offset
        {
            self.touched = later;
        }
        self.touched.first() == Some(&offset)
    }

    /// Counts the messages below `end` that have no lease, failure or saved state. Returns how many
    /// of the cached `tasks` are unfinished.
    fn add_untouched(&mut self, mut tasks: &[SurveyedTask], end: Offset) -> usize {
        let engine = self.engine;
        let mut unfinished = 0;
        for range in engine.unfinished_ranges(Offset(0)..end) {
            if tasks.is_empty() && self.count.first_ready.is_some() {
                break;
            }
            let mut next = range.start;
            while let [task, later @ ..] = tasks
                && task.offset < range.end
            {
                tasks = later;
                if task.offset >= next {
                    self.find_first_ready(next..task.offset);
                    self.add_surveyed(task);
                    next = task.offset.next();
                    unfinished += 1;
                }
            }
            self.find_first_ready(next..range.end);
        }
        unfinished
    }

    fn add_surveyed(&mut self, task: &SurveyedTask) {
        let is_live = self.wall < task.expires_at;
        let is_due = task.ready_at <= self.wall;
        // The cached due and expiry times decide the state of most tasks. That avoids a lookup
        // among the engine's messages, of which there can be a million.
        let is_younger = task.ready_at.0 >= self.wall.0 - self.count.depth.oldest_ready_ms;
        if (is_live && is_due && is_younger) || self.is_touched(task.offset) {
            return;
        }
        if is_live && !is_due {
            self.add(task.offset, State::NotDue);
        } else {
            self.add(task.offset, self.engine.state(self.now, task.offset, Some(task), false));
        }
    }

    /// Looks for the first ready message ([`DepthCount::first_ready`]) in `range`, whose messages
    /// have no entry in the cache of task attributes (`Survey`).
    fn find_first_ready(&mut self, range: Range<Offset>) {
        let mut offset = range.start;
        while offset < range.end && self.count.first_ready.is_none() {
            let run = self.excluded.get(self.excluded.partition_point(|run| run.end <= offset));
            let is_unread = self.engine.reader.next() <= offset;
            if let Some(run) = run.filter(|run| run.start <= offset && is_unread) {
                offset = run.end;
                continue;
            }
            if !self.is_touched(offset) {
                self.add(offset, self.engine.state(self.now, offset, None, false));
            }
            offset = offset.next();
        }
    }

    /// Leaves out the messages below `end` that the subscription will not select when it reads
    /// them. One that has journaled state is counted by that state.
    fn omit_excluded(&mut self, end: Offset) {
        let engine = self.engine;
        let touched = self.touched;
        let touched_below = |offset: Offset| touched.partition_point(|other| *other < offset);
        for run in self.excluded {
            let unread = run.start.max(engine.reader.next())..run.end.min(end);
            for range in engine.unfinished_ranges(unread) {
                let counted = touched_below(range.end) - touched_below(range.start);
                self.omitted += range.end.0 - range.start.0 - counted as u64;
            }
        }
    }

    /// Excludes from the backlog count the messages in `range` that are not in memory and have no
    /// journaled state. Whether they are ready or delayed is unknown.
    fn omit_unread(&mut self, range: Range<Offset>) {
        let engine = self.engine;
        let ranges = engine.unfinished_ranges(range);
        for offset in ranges.flat_map(|range| range.start.0..range.end.0).map(Offset) {
            if engine.slots.find(offset).is_none() && !self.is_touched(offset) {
                self.omitted += 1;
            }
        }
    }
}
