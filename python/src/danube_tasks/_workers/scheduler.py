"""Decides when each task of the process runs (docs/protocol.md, "Suspects"). It does no I/O and reads no clock.

A *suspect* is a task that may have killed earlier workers, and therefore runs alone. While a lease is on *standby*, the death of
the process costs its task no attempt. Events only change the state, and `plan` returns what follows from them.

Invariant: while a suspect's attempt counts, every other handler of the process waits for a task and is on standby. The workers of
a pool take no part in that, because each of their tasks has a process of its own.
"""

import math
from collections import deque
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any

from .slots import Action, Effect, Member, Place, Slots

# A task that is suspected of killing workers runs alone. While it keeps waiting for other tasks, it is paused and resumed at this
# interval, in seconds, so that both it and the other tasks get time to run.
TURN_S = 0.2


class Phase(Enum):
    HELD = auto()
    """The task has been delivered, and waits for a free slot."""
    QUEUED = auto()
    """The task is suspected of killing workers, and waits until no other task runs in the process."""
    STARTING = auto()
    RUNNING = auto()
    PAUSING = auto()
    PAUSED = auto()
    """The handler is kept blocked in its wait for another task. If the process crashes now, no attempt is counted."""
    RESUMING = auto()
    ENDED = auto()


@dataclass(slots=True, eq=False)
class Ticket:
    """The scheduler's record of one delivery of a task."""

    place: Place
    runs_alone: bool
    # Whether the task can be given back to the broker. A topic that stores nothing would not deliver it again.
    is_releasable: bool
    driver: Any = None
    phase: Phase = Phase.HELD
    # The handler's open waits for other tasks.
    waits: int = 0
    # Whether the handler's last wait has ended without a result, so that the awaited task probably still needs to run.
    is_polling: bool = False
    turn_ends: float = 0.0


class Scheduler:
    def __init__(self) -> None:
        # When `plan` must be called again.
        self.deadline = math.inf
        # Tasks that are suspected of killing workers run alone. `alone` has the process to itself now, and those in `queue` wait
        # to run. All but the first in `queue` have already started.
        self.alone: Ticket | None = None
        self.queue: deque[Ticket] = deque()
        # These dicts are ordered sets.
        self.tickets: dict[Ticket, None] = {}
        self._slots: dict[Slots, None] = {}
        self._changed: dict[Slots, None] = {}
        self._new_suspects: list[Ticket] = []
        self._confirmed_suspects: list[Ticket] = []
        # The paused handlers whose wait for another task has ended, and that want to continue.
        self._waking: dict[Ticket, None] = {}
        # Whether handlers have been paused so that the first task in `queue` can run alone.
        self._is_pausing = False
        self._was_stopped = False
        self._out: list[Effect] = []

    def add(self, member: Member) -> None:
        member.slots.members.append(member)
        self._slots[member.slots] = None

    def stop(self, member: Member) -> None:
        """Starts no further task of a worker."""
        member.is_closing = True
        self._changed[member.slots] = None
        for ticket in self._tickets_of(member):
            if ticket.phase in (Phase.QUEUED, Phase.STARTING):
                self._release(ticket)

    def remove(self, member: Member) -> None:
        slots = member.slots
        for ticket in self._tickets_of(member):
            self.end(ticket)
        for place in [place for place in slots.places if place.member is member]:
            self.close(place)
        slots.members = [other for other in slots.members if other is not member]
        if not slots.members:
            self._slots.pop(slots, None)

    def resize(self, slots: Slots, capacity: int) -> None:
        slots.capacity = capacity
        self._changed[slots] = None

    def open(self, place: Place) -> None:
        place.member.slots.open(place)
        self._changed[place.member.slots] = None

    def close(self, place: Place) -> None:
        place.member.slots.close(place)
        self._changed[place.member.slots] = None

    def demanded(self, place: Place, now: float) -> None:
        place.member.slots.demanded(place, now)
        self._changed[place.member.slots] = None

    def withdrawn(self, place: Place) -> None:
        place.withdrawn()
        self._changed[place.member.slots] = None

    def deliver(self, ticket: Ticket) -> bool:
        """Registers a delivery. Returns True if the task runs at once, in which case `plan` need not be called."""
        member = ticket.place.member
        ticket.place.delivered()
        self.tickets[ticket] = None
        is_ordinary = not (ticket.runs_alone or self._new_suspects or member.held or member.is_probing)
        if is_ordinary and member.has_slot and not member.is_closing and not self._is_stopped(member.slots):
            self._occupy(ticket, Phase.RUNNING)
            return True
        self._hold(ticket)
        return False

    def put_back(self, ticket: Ticket) -> None:
        """Takes back a task that its child process has not read."""
        if ticket.phase is Phase.RUNNING:
            self._vacate(ticket)
            self._hold(ticket)

    def end(self, ticket: Ticket) -> None:
        """Forgets a task whose handler has ended or is overdue, or whose lease was lost before it ran."""
        if ticket.phase is Phase.ENDED:
            return
        place = ticket.place
        if ticket.phase is not Phase.HELD:
            self._vacate(ticket)
        elif ticket.runs_alone:
            self._new_suspects.remove(ticket)
        else:
            place.member.held.remove(ticket)
        ticket.phase = Phase.ENDED
        place.freed += 1
        self._changed[place.member.slots] = None
        del self.tickets[ticket]
        if self.alone is ticket:
            self.alone = None
        elif ticket in self.queue:
            self.queue.remove(ticket)
            self._is_pausing = self._is_pausing and bool(self.queue)
        self._continue(ticket)

    def begin_wait(self, ticket: Ticket) -> None:
        ticket.waits += 1

    def end_wait(self, ticket: Ticket, has_result: bool) -> bool:
        """Ends a handler's wait for another task. Returns True if it may go on, and False if it must wait for `CONTINUE`."""
        ticket.waits -= 1
        if ticket.phase in (Phase.RUNNING, Phase.ENDED):
            return True
        ticket.is_polling = not has_result
        self._waking[ticket] = None
        return False

    def confirmed(self, ticket: Ticket, now: float, is_answered: bool = True) -> None:
        """Handles the broker's response to a request to start a task (`START`) or to pause it (`STANDBY`).

        If no response came, a task whose handler has begun proceeds anyway, and any other is given back to the broker.
        """
        if ticket.phase is Phase.PAUSING:
            ticket.phase, ticket.turn_ends = Phase.PAUSED, now + TURN_S
            if self.alone is ticket:
                self.alone = None
        elif ticket.phase is Phase.RESUMING:
            ticket.phase, ticket.turn_ends = Phase.RUNNING, now + TURN_S if ticket.waits else 0.0
            self._continue(ticket)
        elif ticket.phase is Phase.STARTING and is_answered:
            self._confirmed_suspects.append(ticket)
        elif ticket.phase is Phase.STARTING:
            self._release(ticket)

    def plan(self, now: float) -> list[Effect]:
        if now >= self.deadline:
            self._changed.update(self._slots)
        self.deadline = math.inf
        while self._confirmed_suspects:
            self._run_suspect(self._confirmed_suspects.pop())
        if self._waking:
            self._wake(now)
        while self._new_suspects:
            self._admit_suspect(self._new_suspects[0])
        is_stopped = bool(self.alone or self.queue)
        if is_stopped != self._was_stopped:
            self._was_stopped = is_stopped
            self._changed.update(self._slots)
        for slots in list(self._changed):
            self._admit_held(slots)
            slots.distribute(now, is_stopped and not slots.is_pooled, self._out)
        self._changed.clear()
        if is_stopped:
            self._isolate(now)
        for slots in self._slots:
            if slots.deadline < self.deadline:
                self.deadline = slots.deadline
        out, self._out = self._out, []
        return out

    def _is_stopped(self, slots: Slots) -> bool:
        return bool(self.alone or self.queue) and not slots.is_pooled

    def _tickets_of(self, member: Member) -> list[Ticket]:
        return [ticket for ticket in self.tickets if ticket.place.member is member]

    def _hold(self, ticket: Ticket) -> None:
        ticket.phase = Phase.HELD
        (self._new_suspects if ticket.runs_alone else ticket.place.member.held).append(ticket)
        self._changed[ticket.place.member.slots] = None

    def _occupy(self, ticket: Ticket, phase: Phase) -> None:
        ticket.phase = phase
        ticket.place.member.running += 1
        ticket.place.member.slots.running += 1

    def _vacate(self, ticket: Ticket) -> None:
        ticket.place.member.running -= 1
        ticket.place.member.slots.running -= 1

    def _release(self, ticket: Ticket) -> None:
        self.end(ticket)
        self._out.append(Effect(Action.RELEASE, ticket))

    def _request(self, action: Action, ticket: Ticket, phase: Phase) -> None:
        ticket.phase = phase
        self._out.append(Effect(action, ticket))

    def _continue(self, ticket: Ticket) -> None:
        if ticket in self._waking:
            del self._waking[ticket]
            self._out.append(Effect(Action.CONTINUE, ticket))

    def _admit_suspect(self, ticket: Ticket) -> None:
        member = ticket.place.member
        if member.is_closing or not member.has_slot or self._is_stopped(member.slots):
            member.is_probing = not member.slots.is_pooled
            return self._release(ticket)
        self._new_suspects.remove(ticket)
        self._occupy(ticket, Phase.QUEUED)
        if member.slots.is_pooled:
            self._request(Action.START, ticket, Phase.STARTING)
        else:
            self.queue.append(ticket)

    def _run_suspect(self, ticket: Ticket) -> None:
        slots = ticket.place.member.slots
        if ticket.phase is Phase.STARTING and slots.running <= slots.capacity:
            self._request(Action.RUN, ticket, Phase.RUNNING)
        elif ticket.phase is Phase.STARTING:
            # A child process has died meanwhile, so the pool has no slot for the task.
            self._release(ticket)

    def _admit_held(self, slots: Slots) -> None:
        holders = [member for member in slots.members if member.held]
        if not holders:
            return
        is_stopped = self._is_stopped(slots)
        while not is_stopped and (ready := [it for it in holders if it.held and it.has_slot and not it.is_closing]):
            member = min(ready, key=lambda candidate: candidate.running)
            member.is_probing = False
            # Of workers with equally many tasks, the one that has waited longest comes first.
            slots.members.remove(member)
            slots.members.append(member)
            self._occupy(member.held[0], Phase.RUNNING)
            self._out.append(Effect(Action.RUN, member.held.popleft()))
        for ticket in [ticket for member in holders for ticket in member.held if ticket.is_releasable]:
            self._release(ticket)

    def _wake(self, now: float) -> None:
        for ticket in self._waking:
            if ticket.phase is not Phase.PAUSED or ticket in self.queue:
                continue
            if not ticket.runs_alone:
                if not self.alone and not self._is_pausing:
                    self._request(Action.START, ticket, Phase.RESUMING)
            elif ticket.is_polling and now < ticket.turn_ends:
                self.deadline = min(self.deadline, ticket.turn_ends)
            else:
                self.queue.append(ticket)

    def _isolate(self, now: float) -> None:
        if self.alone:
            return self._pause_if_waiting(self.alone, now)
        local = [slots for slots in self._slots if not slots.is_pooled]
        if any(place.is_withdrawing for slots in local for place in slots.places):
            return
        active = [
            ticket
            for ticket in self.tickets
            if ticket.phase not in (Phase.HELD, Phase.QUEUED, Phase.PAUSED) and not ticket.place.member.slots.is_pooled
        ]
        if not active:
            ticket = self.alone = self.queue.popleft()
            self._is_pausing = False
            self._request(Action.START, ticket, Phase.STARTING if ticket.phase is Phase.QUEUED else Phase.RESUMING)
        elif all(ticket.phase is Phase.PAUSING or (ticket.phase is Phase.RUNNING and ticket.waits) for ticket in active):
            # Handlers are paused only once all of them are waiting for other tasks. One that was paused sooner would be blocked
            # by the slowest handler that is still running.
            self._is_pausing = True
            for ticket in active:
                if ticket.phase is Phase.RUNNING:
                    self._request(Action.STANDBY, ticket, Phase.PAUSING)

    def _pause_if_waiting(self, suspect: Ticket, now: float) -> None:
        """Pauses a task that runs alone while it waits for another task, because that task may need this process."""
        if suspect.phase is Phase.RUNNING and suspect.waits:
            if now < suspect.turn_ends:
                self.deadline = min(self.deadline, suspect.turn_ends)
            else:
                self._request(Action.STANDBY, suspect, Phase.PAUSING)
