//! Decides when each task of the process runs (docs/protocol.md, "Suspects"). It does no I/O and
//! reads no clock.
//!
//! A *suspect* is a task that may be crashing its workers. Invariant: a suspect starts only when
//! every other handler is blocked on another task's result, and every other lease is on *standby*,
//! where a crash costs no attempt. Other tasks start only while all running suspects are blocked in
//! the same way.

use super::slots::{Flow, PlaceId, Slots};
use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

pub(super) type WorkerId = u64;
/// Identifies a delivery.
pub(super) type TicketId = u64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    Flow(PlaceId, Flow),
    Run(TicketId),
    Release(TicketId),
    /// Puts a lease on standby, where a crash costs its task no attempt, or takes it off. The
    /// caller reports the broker's response with [`Scheduler::confirmed`].
    SetStandby(TicketId, bool),
    /// Asks for a call of [`Scheduler::plan`] at this time.
    Wake(WorkerId, Instant),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Held,
    Running,
    /// The handler has ended, and the broker has not confirmed its result.
    Reporting,
}

#[derive(Debug)]
struct Ticket {
    worker: WorkerId,
    place: PlaceId,
    phase: Phase,
    /// The number of calls in which the handler is currently waiting for other tasks.
    waits: u32,
    is_on_standby: bool,
    /// Whether the broker has yet to confirm `is_on_standby`.
    is_changing: bool,
}

#[derive(Debug)]
struct Member {
    slots: Slots,
    running: u32,
    /// The delivered tasks that have not started, except for those suspected of crashing workers.
    /// The worker's credit bounds their number.
    held: VecDeque<TicketId>,
    is_closing: bool,
    wakes_at: Option<Instant>,
}

/// The scheduling state of one process's workers and tasks. Events only update the state, and
/// `plan` returns the resulting effects.
#[derive(Debug, Default)]
pub(super) struct Scheduler {
    members: BTreeMap<WorkerId, Member>,
    tickets: BTreeMap<TicketId, Ticket>,
    /// The suspect (a task that may be crashing its workers) that waits until it can run alone in
    /// the process.
    queued: Option<TicketId>,
    /// The tasks that were allowed to run alone because they may crash the process, oldest first. A
    /// crash counts as a failed attempt only for the newest.
    suspects: Vec<TicketId>,
    /// Whether the isolation of a task that may crash the process is still in effect: leases may be
    /// on standby, or workers may have stopped taking tasks.
    is_isolating: bool,
    out: Vec<Effect>,
}

impl Scheduler {
    pub(super) fn add(&mut self, worker: WorkerId, concurrency: u32) {
        let slots = Slots::new(concurrency);
        let held = VecDeque::new();
        let member = Member { slots, running: 0, held, is_closing: false, wakes_at: None };
        self.members.insert(worker, member);
    }

    /// Starts no further task of a worker.
    pub(super) fn stop(&mut self, worker: WorkerId) {
        self.members.entry(worker).and_modify(|member| member.is_closing = true);
        let tickets = self.tickets.iter();
        let held = tickets.filter(|(_, it)| it.worker == worker && it.phase == Phase::Held);
        let held: Vec<_> = held.map(|(id, _)| *id).collect();
        held.into_iter().for_each(|id| self.release(id));
    }

    pub(super) fn remove(&mut self, worker: WorkerId) {
        self.stop(worker);
        self.members.remove(&worker);
    }

    pub(super) fn slots(&mut self, worker: WorkerId) -> Option<&mut Slots> {
        self.members.get_mut(&worker).map(|member| &mut member.slots)
    }

    pub(super) fn deliver(
        &mut self,
        id: TicketId,
        worker: WorkerId,
        place: PlaceId,
        runs_alone: bool,
    ) {
        // Queue at most one task that is suspected of crashing workers. A queued task may lose its
        // worker only a limited number of times before that starts to use up its attempts.
        let is_surplus = runs_alone && (self.queued.is_some() || self.has_active_suspect());
        let Some(member) = self.members.get_mut(&worker) else {
            return self.out.push(Effect::Release(id));
        };
        member.slots.delivered(place);
        let ticket = Ticket {
            worker,
            place,
            phase: Phase::Held,
            waits: 0,
            is_on_standby: runs_alone,
            is_changing: false,
        };
        self.tickets.insert(id, ticket);
        if is_surplus || member.is_closing {
            self.release(id);
        } else if runs_alone {
            self.queued = Some(id);
        } else {
            member.held.push_back(id);
        }
    }

    /// Frees the slot of a task whose handler has ended.
    pub(super) fn vacate(&mut self, id: TicketId) {
        let Some(ticket) = self.tickets.get_mut(&id) else { return };
        let phase = std::mem::replace(&mut ticket.phase, Phase::Reporting);
        let Some(member) = self.members.get_mut(&ticket.worker) else { return };
        match phase {
            Phase::Held => member.held.retain(|held| *held != id),
            Phase::Running => member.running -= 1,
            Phase::Reporting => return,
        }
        member.slots.freed(ticket.place);
    }

    pub(super) fn end(&mut self, id: TicketId) {
        self.vacate(id);
        self.tickets.remove(&id);
        self.queued.take_if(|queued| *queued == id);
        self.suspects.retain(|suspect| *suspect != id);
    }

    fn release(&mut self, id: TicketId) {
        self.end(id);
        self.out.push(Effect::Release(id));
    }

    /// Records that a handler has begun (1) or ended (-1) a wait for another task.
    pub(super) fn add_waits(&mut self, id: TicketId, waits: i32) {
        if let Some(ticket) = self.tickets.get_mut(&id) {
            ticket.waits = ticket.waits.saturating_add_signed(waits);
        }
    }

    /// Records the result of a `SetStandby` request. If the broker did not answer, a running task
    /// goes on, and an unstarted task that is suspected of crashing workers is given back to the
    /// broker.
    pub(super) fn confirmed(&mut self, id: TicketId, is_answered: bool) {
        let Some(ticket) = self.tickets.get_mut(&id) else { return };
        ticket.is_changing = false;
        if !is_answered && ticket.phase == Phase::Held && self.suspects.contains(&id) {
            self.release(id);
        }
    }

    fn has_active_suspect(&self) -> bool {
        self.suspects.iter().any(|id| self.tickets[id].waits == 0)
    }

    /// Returns the actions to take after the events since the last call. `worker` is the worker
    /// that those events concerned.
    pub(super) fn plan(&mut self, worker: WorkerId, now: Instant) -> Vec<Effect> {
        if self.is_isolating || self.queued.is_some() {
            let workers: Vec<_> = self.members.keys().copied().collect();
            workers.into_iter().for_each(|worker| self.plan_member(worker, now));
            self.isolate();
        } else {
            self.plan_member(worker, now);
        }
        std::mem::take(&mut self.out)
    }

    fn plan_member(&mut self, worker: WorkerId, now: Instant) {
        let has_active_suspect = self.has_active_suspect();
        let Some(member) = self.members.get_mut(&worker) else { return };
        while !has_active_suspect
            && member.running < member.slots.concurrency
            && let Some(id) = member.held.front().copied()
            && let Some(ticket) = self.tickets.get_mut(&id)
            && (self.suspects.is_empty() || (ticket.is_on_standby && !ticket.is_changing))
        {
            member.held.pop_front();
            member.running += 1;
            ticket.phase = Phase::Running;
            self.out.push(Effect::Run(id));
        }
        let is_stopped = member.is_closing || has_active_suspect || self.queued.is_some();
        let mut requests = Vec::new();
        let due = member.slots.distribute(now, is_stopped, &mut requests);
        self.out.extend(requests.into_iter().map(|(place, flow)| Effect::Flow(place, flow)));
        member.wakes_at.take_if(|at| *at <= now);
        if let Some(due) = due.filter(|due| member.wakes_at.is_none_or(|at| *due < at)) {
            member.wakes_at = Some(due);
            self.out.push(Effect::Wake(worker, due));
        }
    }

    fn isolate(&mut self) {
        let is_idle = |ticket: &Ticket| match ticket.phase {
            Phase::Held => true,
            Phase::Running => ticket.waits > 0,
            Phase::Reporting => false,
        };
        if self.tickets.values().all(is_idle)
            && !self.members.values().any(|member| member.slots.has_credit())
        {
            self.suspects.extend(self.queued.take());
        }
        let alone = self.suspects.last().copied();
        let mut are_others_ready = true;
        for (id, ticket) in &mut self.tickets {
            let is_other = Some(*id) != alone && Some(*id) != self.queued;
            if is_other && ticket.phase != Phase::Reporting {
                are_others_ready &= ticket.set_standby(*id, alone.is_some(), &mut self.out);
            }
        }
        self.is_isolating = alone.is_some() || self.queued.is_some() || !are_others_ready;
        if are_others_ready
            && let Some(id) = alone
            && let Some(ticket) = self.tickets.get_mut(&id)
            && ticket.set_standby(id, false, &mut self.out)
            && ticket.phase == Phase::Held
        {
            ticket.phase = Phase::Running;
            self.members.entry(ticket.worker).and_modify(|member| member.running += 1);
            self.out.push(Effect::Run(id));
        }
    }
}

impl Ticket {
    /// Requests that the broker put the lease on standby or take it off, if that changes its state.
    /// Returns whether the broker has confirmed the wanted state.
    fn set_standby(&mut self, id: TicketId, is_on_standby: bool, out: &mut Vec<Effect>) -> bool {
        if !self.is_changing && self.is_on_standby != is_on_standby {
            self.is_on_standby = is_on_standby;
            self.is_changing = true;
            out.push(Effect::SetStandby(id, is_on_standby));
        }
        !self.is_changing
    }
}

#[cfg(test)]
mod tests {
    use super::Effect::{Release, Run, SetStandby};
    use super::*;

    fn grant(place: PlaceId, messages: u32) -> Effect {
        Effect::Flow(place, Flow::Grant(messages))
    }

    /// Applies `event`, and returns its effects without the timers.
    fn after(scheduler: &mut Scheduler, event: impl FnOnce(&mut Scheduler)) -> Vec<Effect> {
        event(scheduler);
        let mut effects = scheduler.plan(0, Instant::now());
        effects.retain(|effect| !matches!(effect, Effect::Wake(..)));
        effects
    }

    /// Returns a scheduler whose worker 0 has place 0, and runs task 1.
    fn running_one(concurrency: u32) -> Scheduler {
        let mut scheduler = Scheduler::default();
        scheduler.add(0, concurrency);
        after(&mut scheduler, |it| it.slots(0).unwrap().open(0));
        assert_eq!(after(&mut scheduler, |it| it.deliver(1, 0, 0, false)), [Run(1)]);
        scheduler
    }

    #[test]
    fn a_suspect_waits_until_no_worker_has_a_task_or_credit() {
        let it = &mut running_one(3);
        it.add(7, 1);
        it.slots(7).unwrap().open(7);
        assert_eq!(it.plan(7, Instant::now()), [grant(7, 1)]);
        let withdrawals = [Effect::Flow(0, Flow::Withdraw), Effect::Flow(7, Flow::Withdraw)];
        assert_eq!(after(it, |it| it.deliver(2, 0, 0, true)), withdrawals);
        assert_eq!(after(it, |it| it.deliver(3, 0, 0, true)), [Release(3)]);
        it.slots(0).unwrap().withdrawn(0);
        it.slots(7).unwrap().withdrawn(7);
        assert_eq!(after(it, |it| it.vacate(1)), [], "its result is not stored yet");
        assert_eq!(after(it, |it| it.end(1)), [SetStandby(2, false)]);
        assert_eq!(after(it, |it| it.confirmed(2, true)), [Run(2)]);
        let grants = [grant(0, 1), grant(0, 2), grant(7, 1)];
        assert_eq!(after(it, |it| it.end(2)), grants);
    }

    #[test]
    fn handlers_that_wait_for_tasks_do_not_block_them() {
        let it = &mut running_one(3);
        after(it, |it| it.deliver(2, 0, 0, true));
        assert_eq!(after(it, |it| it.slots(0).unwrap().withdrawn(0)), []);
        assert_eq!(after(it, |it| it.add_waits(1, 1)), [SetStandby(1, true)]);
        assert_eq!(after(it, |it| it.confirmed(1, true)), [SetStandby(2, false)]);
        assert_eq!(after(it, |it| it.confirmed(2, true)), [Run(2)]);
        assert_eq!(after(it, |it| it.add_waits(2, 1)), [grant(0, 1)]);
        assert_eq!(after(it, |it| it.deliver(3, 0, 0, false)), [SetStandby(3, true)]);
        assert_eq!(after(it, |it| it.confirmed(3, true)), [Run(3)]);
        after(it, |it| it.end(3));
        assert_eq!(after(it, |it| it.end(2)).last(), Some(&SetStandby(1, false)));
    }

    #[test]
    fn a_suspect_whose_start_is_not_confirmed_does_not_run() {
        let it = &mut running_one(2);
        after(it, |it| it.deliver(2, 0, 0, true));
        assert_eq!(after(it, |it| it.end(1)), [SetStandby(2, false)]);
        let resumed = [Release(2), grant(0, 1), grant(0, 1)];
        assert_eq!(after(it, |it| it.confirmed(2, false)), resumed);
    }
}
