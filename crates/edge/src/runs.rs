//! The runs of one topic, and where to resume after opening a run's producer.
//!
//! A run covers the offsets from its first to the next run's first. Its messages have the sequence
//! numbers `offset - first + 1`, under a producer name of its own.
//!
//! Invariants: a sequence number of a run never stands for two messages, and a run is sent only when
//! all earlier runs are finished.

mod format;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

/// Number of finished runs that are kept, to send them again if the cluster loses its tail.
const FINISHED_RUNS_MAX: usize = 16;
/// Number of consecutive dead letters that a run skips on resuming. More begin a new run.
const SKIPPED_MAX: u64 = 256;

/// Invariant: `first <= stored <= settled <=` the next run's `first`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) id: u64,
    pub(crate) first: u64,
    /// The offset after the last message that the cluster has confirmed.
    stored: u64,
    /// Each message below is in the cluster, dead-lettered or dropped.
    pub(crate) settled: u64,
    /// The id of the cluster's topic.
    target: Option<u32>,
    /// The offset after the last message ever sent. `None` for a run of an earlier start.
    sent: Option<u64>,
}

impl Run {
    fn new(id: u64, first: u64) -> Run {
        Run { id, first, stored: first, settled: first, target: None, sent: Some(first) }
    }
}

/// The cluster's answer to opening a run's producer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Opened {
    pub(crate) last_sequence: u64,
    pub(crate) target: u32,
    /// Whether the topic has had so many runs that it forgets some.
    pub(crate) evicts: bool,
    /// Whether the same session has shown that the earlier runs are finished.
    pub(crate) follows_finished: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Resume {
    /// Open the previous run, whose tail may be lost too.
    Back,
    /// Open the run at this index. The ones before it are finished.
    Forward(usize),
    /// Send from this offset.
    Send(u64),
}

/// The runs of one topic in offset order. There is at least one, and the last has no end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Runs(Vec<Run>);

impl Runs {
    /// Ends the `stored` runs at the end of the log, and begins a new one. A copy of this data directory
    /// may have sent other messages under the offsets from there on.
    fn start(mut stored: Vec<Run>, log: std::ops::Range<u64>, id: u64) -> Runs {
        let first = if stored.is_empty() { log.start } else { log.end };
        stored.retain(|run| run.first < first);
        let mut end = first;
        for run in stored.iter_mut().rev() {
            run.settled = run.settled.clamp(run.first, end);
            run.stored = run.stored.clamp(run.first, run.settled);
            end = run.first;
        }
        stored.push(Run::new(id, first));
        Runs(stored)
    }

    pub(crate) fn get(&self, index: usize) -> Run {
        self.0[index]
    }

    pub(crate) fn end(&self, index: usize) -> u64 {
        self.0.get(index + 1).map_or(u64::MAX, |next| next.first)
    }

    pub(crate) fn first_unfinished(&self) -> usize {
        self.0.windows(2).take_while(|pair| pair[0].settled == pair[1].first).count()
    }

    /// Returns the offset at which the backlog starts.
    pub(crate) fn cursor(&self) -> u64 {
        self.0[self.first_unfinished()].settled
    }

    /// Returns the offsets just before the backlog that the cluster has not passed. Skipping them after a
    /// start avoids a new run, which a snapshot from before would not know.
    pub(crate) fn skipped(&self) -> BTreeSet<u64> {
        let run = self.0[self.first_unfinished()];
        (run.stored..run.settled).rev().take(SKIPPED_MAX as usize).collect()
    }

    /// Decides how to continue. `dead` has dead-lettered offsets, and `id` is for a new run.
    pub(crate) fn resume(
        &mut self,
        index: usize,
        opened: Opened,
        dead: &BTreeSet<u64>,
        id: u64,
    ) -> Resume {
        // The cluster loses only a suffix of its log, so one stored message vouches for earlier runs.
        if opened.last_sequence == 0 && index > 0 && !opened.follows_finished {
            return Resume::Back;
        }
        let end = self.end(index);
        let run = &mut self.0[index];
        let next = run.first.saturating_add(opened.last_sequence).min(end);
        let is_forgotten = run.stored > run.first
            && (run.target != Some(opened.target) || opened.last_sequence == 0 && opened.evicts);
        let has_other_writer = run.sent.is_some_and(|sent| next > sent);
        if is_forgotten || has_other_writer {
            return self.end_early(index, id);
        }
        if next < run.stored {
            run.settled = next;
        }
        (run.stored, run.target) = (next, Some(opened.target));
        self.confirm(index, next, dead);
        let gap = next..self.0[index].settled;
        let can_skip =
            gap.end - gap.start <= SKIPPED_MAX && gap.clone().all(|at| dead.contains(&at));
        if gap.end < end && can_skip { Resume::Send(next) } else { self.end_early(index, id) }
    }

    /// Gives the unsettled rest of a run, if it has any, to a new run.
    fn end_early(&mut self, index: usize, id: u64) -> Resume {
        let Run { first, settled, .. } = self.0[index];
        if settled == first {
            self.0[index] = Run::new(id, first);
            return Resume::Forward(index);
        }
        if settled < self.end(index) {
            self.0.insert(index + 1, Run::new(id, settled));
        }
        Resume::Forward(index + 1)
    }

    /// Records that the messages below `end` may reach the cluster.
    pub(crate) fn mark_sent(&mut self, index: usize, end: u64) {
        let run = &mut self.0[index];
        run.sent = run.sent.map(|sent| sent.max(end));
    }

    /// Records that the cluster has stored the message before `stored`.
    pub(crate) fn confirm(&mut self, index: usize, stored: u64, dead: &BTreeSet<u64>) {
        let end = self.end(index);
        let run = &mut self.0[index];
        run.stored = run.stored.max(stored);
        run.settled = run.settled.max(stored);
        while run.settled < end && dead.contains(&run.settled) {
            run.settled += 1;
        }
    }

    /// Gives up the messages below `to`.
    pub(crate) fn drop_below(&mut self, to: u64) {
        for index in 0..self.0.len() {
            self.0[index].settled = self.0[index].settled.max(to.min(self.end(index)));
        }
    }

    /// Forgets old runs before the one that is being sent, and returns the new index of that one.
    pub(crate) fn prune(&mut self, current: usize) -> usize {
        let rest = self.0.split_off(current);
        self.0.retain(|run| run.stored > run.first);
        self.0.drain(..self.0.len().saturating_sub(FINISHED_RUNS_MAX));
        let current = self.0.len();
        self.0.extend(rest);
        self.drop_below(self.0[current].first);
        current
    }
}
