//! Decides which queues a *sweep*, the periodic cleanup of task logs and task names, visits, so
//! that an idle queue costs no work per second. Time is counted in the sweep's ticks. A queue's
//! *turn* is the tick at which it may next be swept.
//!
//! Invariant: a queue that changes after [`Agenda::take_due`] has returned it becomes due again.

use crate::FastMap;
use crate::record_expiry::{Periods, Schedule};
use danube_catalog::Companion;
use danube_core::clock::is_in_future;
use danube_core::{Epoch, Offset, TopicId, WallMs};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// How many task logs and task names a sweep visits in one queue per tick, on average.
const SCANNED_PER_TICK: u64 = 2_000;
/// How many turns a queue gets in a [`Round`], before the round ends without it.
const TURNS_PER_ROUND: u32 = 30;

/// The kinds of periodic cleanup (sweep) of task logs. They run concurrently.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sweep {
    Steps,
    Output,
    /// Copies old task output to the end of the output topic. This is a separate sweep, because
    /// copying can take minutes and must not delay deletions. Meanwhile, retention keeps everything
    /// from the original records on, including the partial copy.
    OutputCopies,
}

impl Sweep {
    pub(crate) const ALL: [Sweep; 3] = [Sweep::Steps, Sweep::Output, Sweep::OutputCopies];

    fn tends(self, kind: Companion) -> bool {
        match self {
            Sweep::Steps => matches!(kind, Companion::Steps | Companion::Retries),
            Sweep::Output | Sweep::OutputCopies => kind == Companion::Output,
        }
    }
}

/// The result of sweeping a queue, from which its next sweep is scheduled.
#[derive(Default)]
pub(crate) struct FollowUp {
    /// When the queue needs another sweep even if it does not change.
    due: Option<WallMs>,
    /// The number of task logs and task names that the sweep has visited.
    pub(crate) scanned: u64,
}

impl FollowUp {
    /// Requests another sweep of the queue, no later than its first regular sweep tick after `at`.
    pub(crate) fn repeat_by(&mut self, at: WallMs) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }

    /// Requests another sweep of the queue at its next regular sweep tick.
    pub(crate) fn repeat(&mut self) {
        self.repeat_by(WallMs(0));
    }
}

/// The state of an unfinished search for a queue's last finished successor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ChainSearch {
    pub(crate) left: Range<Offset>,
    /// The offset after the last successor so far, or 0.
    pub(crate) found: Offset,
}

/// What the sweep of a log that erases remembers about a steps or output topic.
#[derive(Default)]
pub(crate) struct ExpiryState {
    /// The periods, the ownership epochs and the last time for which the rest is valid.
    pub(crate) periods: Option<Periods>,
    pub(crate) epochs: Vec<Epoch>,
    pub(crate) checked_at: WallMs,
    pub(crate) schedule: Schedule,
    /// The true task of each record that names another, for the tasks below `owners_end`.
    pub(crate) owners: BTreeMap<Offset, Offset>,
    pub(crate) owners_end: Offset,
}

#[derive(Default)]
struct Entry {
    turn: Option<u64>,
    alarm: Option<WallMs>,
    /// The first tick at which the queue's tasks may be scanned again.
    next_scan: u64,
    chain_search: Option<Box<ChainSearch>>,
    expiry: Option<Box<ExpiryState>>,
}

/// A sweep of all queues that may have expired data, ahead of their turns.
#[derive(Default)]
struct Round {
    number: u64,
    /// The queues that are not yet swept, and how many turns each has left.
    left: BTreeMap<TopicId, u32>,
    is_incomplete: bool,
}

/// The schedule of one kind of sweep: when each queue is next due.
#[derive(Default)]
pub(crate) struct Agenda {
    queues: FastMap<TopicId, Entry>,
    turns: BTreeSet<(u64, TopicId)>,
    alarms: BTreeSet<(WallMs, TopicId)>,
    /// The time at which the alarms were last checked.
    checked_at: WallMs,
    /// The log's setting by which the turns and alarms were set.
    erase_after_ms: Option<u64>,
    /// The number of the latest round that was requested.
    round_wanted: u64,
    round: Round,
}

impl Agenda {
    /// Makes a queue due at `tick`, unless it is due earlier.
    pub(crate) fn schedule(&mut self, queue: TopicId, tick: u64) {
        let Some(entry) = self.queues.get_mut(&queue) else { return };
        if entry.turn.is_some_and(|turn| turn <= tick) {
            return;
        }
        if let Some(later) = entry.turn.replace(tick) {
            self.turns.remove(&(later, queue));
        }
        self.turns.insert((tick, queue));
    }

    /// Makes all queues due if the log's setting has changed.
    pub(crate) fn set_erase_after(&mut self, erase_after_ms: Option<u64>) {
        if std::mem::replace(&mut self.erase_after_ms, erase_after_ms) != erase_after_ms {
            self.queues.values_mut().for_each(|entry| entry.expiry = None);
            let queues = Vec::from_iter(self.queues.keys().copied());
            queues.into_iter().for_each(|queue| self.schedule(queue, 0));
        }
    }

    /// Requests the round `number`, unless it has been requested. Once it has ended, returns
    /// whether it has swept all queues.
    pub(crate) fn follow_round(&mut self, number: u64) -> Option<bool> {
        self.round_wanted = self.round_wanted.max(number);
        let Round { number: begun, left, is_incomplete } = &self.round;
        (*begun >= number && left.is_empty()).then_some(!is_incomplete)
    }

    /// Returns whether a round waits for the queue, which is then swept out of turn.
    pub(crate) fn is_in_round(&self, queue: TopicId) -> bool {
        self.round.left.contains_key(&queue)
    }

    /// Notes a queue's turn for the round. Unless it `is_done`, the queue is due again at once.
    pub(crate) fn note_round(&mut self, queue: TopicId, is_done: bool) {
        let Some(turns) = self.round.left.remove(&queue).filter(|_| !is_done) else { return };
        if turns > 1 {
            self.round.left.insert(queue, turns - 1);
            self.schedule(queue, 0);
        } else {
            self.round.is_incomplete = true;
        }
    }

    /// Begins the requested round. A queue with neither a turn nor an alarm has nothing to expire.
    fn begin_round(&mut self) {
        let busy = self.queues.iter().filter(|(_, one)| one.turn.is_some() || one.alarm.is_some());
        let queues = Vec::from_iter(busy.map(|(queue, _)| *queue));
        let left = queues.iter().map(|queue| (*queue, TURNS_PER_ROUND)).collect();
        self.round = Round { number: self.round_wanted, left, is_incomplete: false };
        queues.into_iter().for_each(|queue| self.schedule(queue, 0));
    }

    /// Makes a queue due now, unless a sweep of it is already scheduled.
    fn wake(&mut self, queue: TopicId) {
        if self.queues.get(&queue).is_some_and(|entry| entry.turn.is_none()) {
            self.schedule(queue, 0);
        }
    }

    /// Returns the queues that are due for a sweep, and clears their due state.
    pub(crate) fn take_due(&mut self, tick: u64, now: WallMs) -> Vec<TopicId> {
        if self.round_wanted > self.round.number {
            self.begin_round();
        }
        // Alarms that were set before the clock went back would be late by the size of the jump.
        let is_set_back = is_in_future(self.checked_at, now);
        self.checked_at = now;
        let is_due = |at: WallMs| is_set_back || at <= now;
        while let Some(&(_, queue)) = self.alarms.first().filter(|(at, _)| is_due(*at)) {
            self.alarms.pop_first();
            self.wake(queue);
        }
        let mut due = Vec::new();
        while let Some(&(_, queue)) = self.turns.first().filter(|(turn, _)| *turn <= tick) {
            self.turns.pop_first();
            self.queues.entry(queue).and_modify(|entry| entry.turn = None);
            due.push(queue);
        }
        due
    }

    /// Returns whether a sweep at `tick` may visit all tasks and names of a queue.
    pub(crate) fn may_scan(&self, queue: TopicId, tick: u64) -> bool {
        self.is_in_round(queue) || self.queues.get(&queue).is_none_or(|one| one.next_scan <= tick)
    }

    pub(crate) fn chain_search(&self, queue: TopicId) -> Option<ChainSearch> {
        self.queues.get(&queue)?.chain_search.as_deref().cloned()
    }

    pub(crate) fn set_chain_search(&mut self, queue: TopicId, search: Option<ChainSearch>) {
        if let Some(entry) = self.queues.get_mut(&queue) {
            entry.chain_search = search.map(Box::new);
        }
    }

    pub(crate) fn take_expiry(&mut self, queue: TopicId) -> Box<ExpiryState> {
        self.queues.get_mut(&queue).and_then(|entry| entry.expiry.take()).unwrap_or_default()
    }

    pub(crate) fn set_expiry(&mut self, queue: TopicId, state: Box<ExpiryState>) {
        if let Some(entry) = self.queues.get_mut(&queue) {
            entry.expiry = Some(state);
        }
    }

    /// Notes that a queue was swept at `tick`.
    pub(crate) fn finish(&mut self, queue: TopicId, tick: u64, follow_up: &FollowUp) {
        let Some(entry) = self.queues.get_mut(&queue) else { return };
        entry.next_scan = entry.next_scan.max(tick + follow_up.scanned / SCANNED_PER_TICK);
        if let Some(earlier) = std::mem::replace(&mut entry.alarm, follow_up.due) {
            self.alarms.remove(&(earlier, queue));
        }
        self.alarms.extend(follow_up.due.map(|at| (at, queue)));
    }

    fn remove(&mut self, queue: TopicId) {
        self.round.left.remove(&queue);
        let Some(entry) = self.queues.remove(&queue) else { return };
        if let Some(turn) = entry.turn {
            self.turns.remove(&(turn, queue));
        }
        if let Some(at) = entry.alarm {
            self.alarms.remove(&(at, queue));
        }
    }
}

/// The agendas of all sweeps of a broker.
#[derive(Default)]
pub(crate) struct Agendas([Mutex<Agenda>; Sweep::ALL.len()]);

impl Agendas {
    pub(crate) fn of(&self, sweep: Sweep) -> &Mutex<Agenda> {
        &self.0[sweep as usize]
    }

    /// Records that one of the internal topics of `queue` has arrived on this broker or changed in
    /// the catalog.
    pub(crate) fn on_companion(&self, queue: TopicId, kind: Companion) {
        for sweep in Sweep::ALL.into_iter().filter(|sweep| sweep.tends(kind)) {
            self.of(sweep).lock().queues.entry(queue).or_default();
        }
        self.on_settings(queue);
    }

    /// Records that a queue has changed in the catalog, which may make its next sweep due earlier.
    pub(crate) fn on_settings(&self, queue: TopicId) {
        self.0.iter().for_each(|agenda| agenda.lock().schedule(queue, 0));
    }

    /// Records that the log of a queue, or that of one of its internal topics, may have changed.
    pub(crate) fn on_activity(&self, queue: TopicId) {
        self.0.iter().for_each(|agenda| agenda.lock().wake(queue));
    }

    /// Forgets a deleted queue. A queue that has moved away stays listed, because it may return
    /// while its internal topics are still on this broker.
    pub(crate) fn remove(&self, queue: TopicId) {
        self.0.iter().for_each(|agenda| agenda.lock().remove(queue));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUEUE: TopicId = TopicId(7);

    fn take(agendas: &Agendas, tick: u64, now: u64) -> Vec<TopicId> {
        agendas.of(Sweep::Steps).lock().take_due(tick, WallMs(now))
    }

    fn with_swept_queue() -> Agendas {
        let agendas = Agendas::default();
        agendas.on_companion(QUEUE, Companion::Steps);
        assert_eq!(take(&agendas, 0, 0), [QUEUE]);
        agendas
    }

    #[test]
    fn only_a_queue_with_steps_is_due_and_only_after_a_change() {
        let agendas = with_swept_queue();
        agendas.on_companion(TopicId(8), Companion::History);
        agendas.on_activity(TopicId(8));
        assert_eq!(take(&agendas, 1_000, u64::MAX), []);
        agendas.on_activity(QUEUE);
        assert_eq!(take(&agendas, 1_001, 0), [QUEUE]);
        agendas.on_activity(QUEUE);
        agendas.remove(QUEUE);
        assert_eq!(take(&agendas, 1_002, 0), []);
    }

    #[test]
    fn new_settings_bring_a_turn_forward_and_activity_does_not() {
        let agendas = with_swept_queue();
        agendas.of(Sweep::Steps).lock().schedule(QUEUE, 60);
        agendas.on_activity(QUEUE);
        assert_eq!(take(&agendas, 1, 0), []);
        agendas.on_settings(QUEUE);
        assert_eq!(take(&agendas, 2, 0), [QUEUE]);
        assert_eq!(take(&agendas, 60, 0), []);
    }

    #[test]
    fn only_the_due_time_of_the_last_sweep_counts() {
        let agendas = with_swept_queue();
        for at in [100, 500] {
            let mut follow_up = FollowUp::default();
            follow_up.repeat_by(WallMs(at));
            follow_up.repeat_by(WallMs(900));
            agendas.of(Sweep::Steps).lock().finish(QUEUE, 0, &follow_up);
        }
        assert_eq!(take(&agendas, 1, 499), []);
        assert_eq!(take(&agendas, 2, 500), [QUEUE]);
        assert_eq!(take(&agendas, 3, 900), []);
    }

    #[test]
    fn a_round_ends_once_each_queue_with_an_alarm_is_swept_or_has_used_its_turns() {
        let agendas = with_swept_queue();
        let mut agenda = agendas.of(Sweep::Steps).lock();
        assert_eq!(agenda.follow_round(1), None);
        assert_eq!(agenda.take_due(1, WallMs(0)), []);
        assert_eq!(agenda.follow_round(1), Some(true));

        agenda.finish(QUEUE, 1, &FollowUp { due: Some(WallMs(900)), scanned: u64::MAX });
        for (number, failures) in [(2, TURNS_PER_ROUND), (3, 1)] {
            for turn in 0..TURNS_PER_ROUND.min(failures + 1) {
                assert_eq!(agenda.follow_round(number), None);
                assert_eq!(agenda.take_due(2, WallMs(0)), [QUEUE]);
                assert!(agenda.may_scan(QUEUE, 2));
                agenda.note_round(QUEUE, turn == failures);
            }
            assert_eq!(agenda.follow_round(number), Some(failures < TURNS_PER_ROUND));
            assert_eq!(agenda.take_due(3, WallMs(0)), []);
        }
    }

    #[test]
    fn a_queue_with_more_tasks_is_scanned_less_often() {
        let agendas = with_swept_queue();
        let mut agenda = agendas.of(Sweep::Steps).lock();
        agenda.finish(QUEUE, 10, &FollowUp { due: None, scanned: 500 * SCANNED_PER_TICK });
        agenda.finish(QUEUE, 70, &FollowUp::default());
        assert_eq!([509, 510].map(|tick| agenda.may_scan(QUEUE, tick)), [false, true]);
    }
}
