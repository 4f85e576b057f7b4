//! Messages that were read and may not go yet: until a time, until somebody resumes them, or until another one is finished.
//!
//! They have no slot and no body, so they take no place of window or look-ahead; one that waits for a time is 16 bytes. When
//! its wait is over a message is *recalled*: read again, and judged like any that is read. So an entry that is out of date
//! does no harm, and nothing here has to be journaled.
//!
//! Law: a time of day has come only when the driver has read it from its clock.

use super::gate::Gate;
use super::records::take_range;
use super::{Effect, Subscription};
use crate::ids::{Offset, Tick, WallMs};
use crate::rate::RateLimit;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};

/// Messages that wait for a time; with so many the log is not read further.
pub(super) const DEFERRED_MAX: usize = 4_000_000;
/// Messages that are being recalled at a time.
const RECALLED_MAX: usize = 256;
/// Longest wait without a look at the time of day, in milliseconds: it may have been set.
const LOOK_MS: u64 = 10_000;

#[derive(Debug, Clone)]
pub(super) struct Deferred {
    by_time: BinaryHeap<Reverse<(WallMs, Offset)>>,
    /// What came due before the engine was started.
    pub overdue: VecDeque<Offset>,
    pace: RateLimit,
    /// For an unfinished message, the one that waits for it.
    pub followers: BTreeMap<Offset, Offset>,
    /// What is being read again.
    pub recalled: BTreeSet<Offset>,
    /// When the next one can be recalled, if only time has to pass for that.
    pub timer: Option<Tick>,
}

impl Default for Deferred {
    fn default() -> Deferred {
        let (by_time, overdue, followers, recalled) = Default::default();
        Deferred { by_time, overdue, pace: RateLimit::new(0), followers, recalled, timer: None }
    }
}

impl Deferred {
    pub fn until(&mut self, at: WallMs, offset: Offset) {
        self.by_time.push(Reverse((at, offset)));
    }

    /// Has a message recalled as soon as there is room.
    pub fn release(&mut self, offset: Offset) {
        self.until(WallMs(0), offset);
    }

    /// Releases what has waited for these messages.
    pub fn finish(&mut self, first: Offset, end: Offset) {
        take_range(&mut self.followers, first, end, |it| {
            self.by_time.push(Reverse((WallMs(0), it)))
        });
    }

    /// How many wait for a time.
    pub fn len(&self) -> usize {
        self.by_time.len() + self.overdue.len()
    }

    /// The first of them, and its time.
    pub fn first(&self) -> Option<(WallMs, Offset)> {
        let overdue = self.overdue.front().map(|offset| (WallMs(0), *offset));
        overdue.or(self.by_time.peek().map(|first| first.0))
    }

    /// Takes one whose time has come; otherwise says when to ask again, if at all.
    fn pop(&mut self, now: Tick, (read_at, wall): (Tick, WallMs)) -> Result<Offset, Option<Tick>> {
        let first = self.by_time.peek().map(|first| first.0);
        if let Some((_, offset)) = first.filter(|(at, _)| *at <= wall) {
            self.by_time.pop();
            return Ok(offset);
        }
        let wait_ms = self.pace.wait_ms(now);
        if let Some(offset) = self.overdue.pop_front_if(|_| wait_ms == 0) {
            self.pace.take(1);
            return Ok(offset);
        }
        let paced = self.overdue.front().map(|_| now.after_ms(wait_ms));
        let due = first.map(|(at, _)| read_at.after_ms((at.0 - wall.0).min(LOOK_MS)));
        Err(paced.into_iter().chain(due).min())
    }
}

impl Subscription {
    /// Has what is due read again, as far as there is room for it.
    pub(super) fn recall(&mut self, now: Tick) {
        self.deferred.timer = None;
        if self.deferred.len() == 0 {
            return;
        }
        self.drop_finished();
        self.deferred.pace.set(self.config.queue.overdue_per_second);
        // The other gates have the bodies of ready messages evicted.
        let is_full = matches!(self.gate, Gate::InOrder(_)) && self.bodies.are_full(&self.config);
        while self.members.any_open()
            && !is_full
            && self.room() > 0
            && self.deferred.recalled.len() < RECALLED_MAX
        {
            match self.deferred.pop(now, self.clock) {
                Ok(offset) if self.is_deferred(offset) && self.deferred.recalled.insert(offset) => {
                    self.bodies.want(offset)
                }
                Ok(_) => {}
                Err(timer) => {
                    self.deferred.timer = timer;
                    break;
                }
            }
        }
        if self.deferred.len() == 0 {
            // A peak is over: its memory goes back.
            (self.deferred.by_time, self.deferred.overdue) = Default::default();
        }
    }

    fn is_deferred(&self, offset: Offset) -> bool {
        offset < self.reader.next()
            && !self.progress.is_finished(offset)
            && self.slots.find(offset).is_none()
    }

    /// Drops the entries of what was cancelled, replaced or purged: the first ones, and all once they are the most.
    fn drop_finished(&mut self) {
        let (by_time, progress) = (&mut self.deferred.by_time, &self.progress);
        while by_time.peek().is_some_and(|Reverse((_, offset))| progress.is_finished(*offset)) {
            by_time.pop();
        }
        if by_time.len() as u64 / 2 > progress.backlog(self.tail) {
            let mut kept = std::mem::take(by_time).into_vec();
            kept.retain(|Reverse((_, offset))| !progress.is_finished(*offset));
            // Of two entries the earlier is enough: a message that is recalled too early is deferred again.
            kept.sort_unstable_by_key(|Reverse((at, offset))| (*offset, *at));
            kept.dedup_by_key(|Reverse((_, offset))| *offset);
            *by_time = kept.into();
        }
    }

    /// Whether a message that was just read has to wait for its time; then it does.
    pub(super) fn waits_for(&mut self, at: WallMs, offset: Offset, is_recalled: bool) -> bool {
        let is_overdue = !is_recalled
            && offset < self.first_tail
            && at < self.wall(self.loaded.unwrap_or_default());
        match (self.clock.1 < at, is_overdue) {
            (true, _) => self.deferred.until(at, offset),
            (false, true) => self.deferred.overdue.push_back(offset),
            (false, false) => return false,
        }
        true
    }

    /// The same for one that may be parked. Once its time is up it goes on, with the default as its answer.
    pub(super) fn stays_parked(&mut self, offset: Offset, out: &mut Vec<Effect>) -> bool {
        let Some(parked) = self.progress.tasks().parked(offset) else { return false };
        let stays = parked.until.is_none_or(|until| self.waits_for(until, offset, true));
        if !stays {
            self.save(offset, out, |saved| saved.parked = None);
        }
        stays
    }
}
