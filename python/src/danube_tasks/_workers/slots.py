"""Distributes free task slots among brokers as credit (docs/protocol.md, "Sharing slots").

A *place* is one worker's consumer on one stream. A *demand* is a broker's notice that it has a task for a consumer without
credit. This module does no I/O and reads no clock.

Invariant: a grant never lets running tasks and credit exceed the slots.
"""

import math
from collections import deque
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any, NamedTuple

# How long a broker may keep credit that it has requested before the worker withdraws it, in seconds. The broker may have to
# journal a lease before it can deliver the task.
FIRST_KEEP_S = 0.2
LAST_KEEP_S = 1.6
# If a broker has not confirmed a withdrawal after this many seconds, its credit is granted elsewhere. A task that still arrives
# without a slot is released.
WITHDRAW_S = 2.0


class Action(Enum):
    GRANT = auto()
    WITHDRAW = auto()
    WATCH = auto()
    RUN = auto()
    RELEASE = auto()
    START = auto()
    """Takes the lease off standby, so that a crash costs an attempt. The broker's answer goes to `Scheduler.confirmed`."""
    STANDBY = auto()
    """Asks the broker not to count a crash as an attempt of this task (standby). The reply goes to `Scheduler.confirmed`."""
    CONTINUE = auto()
    """Resumes a handler that was paused while it waited for other tasks, now that its wait is over."""


class Effect(NamedTuple):
    action: Action
    target: Any
    """The consumer (`Place`) for `GRANT`, `WITHDRAW` and `WATCH`, and otherwise the delivery (`Ticket`)."""
    messages: int = 0


@dataclass(slots=True, eq=False)
class Member:
    """One worker's use of a set of slots: its concurrency, running tasks and credit."""

    slots: "Slots"
    concurrency: int
    running: int = 0
    credit: int = 0
    is_closing: bool = False
    # Whether the worker asks for one task at a time. It does after releasing a task that must run alone, since more are likely to
    # follow and the process can keep only one.
    is_probing: bool = False
    # The deliveries that have no slot yet. The granted credit bounds their number.
    held: deque[Any] = field(default_factory=deque)

    @property
    def has_slot(self) -> bool:
        return self.running < self.concurrency and self.slots.running < self.slots.capacity

    @property
    def own_room(self) -> int:
        room = self.concurrency - self.running
        return (min(room, 1) if self.is_probing else room) - self.credit

    @property
    def room(self) -> int:
        return min(self.own_room, self.slots.room)


@dataclass(slots=True, eq=False)
class Place:
    """A worker's consumer on the stream to one broker, with its flow-control credit."""

    member: Member
    driver: Any = None
    credit: int = 0
    # `freed` counts the slots that this consumer's tasks have released. `refund` is the withdrawn credit to grant to it again.
    # `distribute` resets both.
    freed: int = 0
    refund: int = 0
    is_watched: bool = False
    is_withdrawing: bool = False
    withdraw_by: float = 0.0
    keep_until: float = 0.0
    keep_s: float = FIRST_KEEP_S

    def add_credit(self, messages: int) -> None:
        self.credit += messages
        self.member.credit += messages
        self.member.slots.credit += messages

    def delivered(self) -> None:
        self.keep_until, self.keep_s = 0.0, FIRST_KEEP_S
        if self.credit:
            self.add_credit(-1)

    def withdrawn(self) -> None:
        if self.keep_until:
            self.keep_until, self.keep_s = 0.0, min(2 * self.keep_s, LAST_KEEP_S)
        # Grant half of the withdrawn credit to this consumer again. Otherwise all credit would move back and forth between two
        # busy consumers.
        self.is_withdrawing, self.refund = False, self.credit // 2
        self.add_credit(-self.credit)


class Slots:
    """The slots of one worker, or those that the workers of a pool share."""

    def __init__(self, capacity: int, is_pooled: bool = False) -> None:
        self.capacity, self.is_pooled = capacity, is_pooled
        self.running = self.credit = 0
        self.members: list[Member] = []
        self.places: list[Place] = []
        # When `distribute` must be called again.
        self.deadline = math.inf
        # The consumers whose broker has asked for credit and has not got any yet, oldest first.
        self._demands: list[Place] = []

    @property
    def room(self) -> int:
        return self.capacity - self.running - self.credit

    def open(self, place: Place) -> None:
        self.places.append(place)

    def close(self, place: Place) -> None:
        place.add_credit(-place.credit)
        self.places = [other for other in self.places if other is not place]
        self._demands = [other for other in self._demands if other is not place]

    def demanded(self, place: Place, now: float) -> None:
        place.is_watched = False
        if place.credit and not place.is_withdrawing:
            # The broker's request for credit crossed a grant that was already on its way, so no new grant is needed.
            place.keep_until = now + place.keep_s
        elif place not in self._demands:
            self._demands.append(place)

    def distribute(self, now: float, is_stopped: bool, out: list[Effect]) -> None:
        self.deadline = math.inf
        usable = []
        for place in self.places:
            if place.is_withdrawing:
                self._await_withdrawal(place, now)
            elif is_stopped or place.member.is_closing or (place.credit and place.member.room < 0):
                self._withdraw(place, now, out)
            else:
                usable.append(place)
        if len(self.places) > 1 or self._demands:
            self._share(usable, now, out)
        elif usable:
            self._grant(usable[0], usable[0].member.room, out)
        for place in self.places:
            place.freed = place.refund = 0

    def _share(self, usable: list[Place], now: float, out: list[Effect]) -> None:
        wanting = [place for place in self._demands if place in usable]
        answered = []
        while place := _neediest(wanting):
            self._grant(place, 1, out)
            place.keep_until = now + place.keep_s
            wanting.remove(place)
            self._demands.remove(place)
            answered.append(place)
        for place in usable:
            self._grant(place, min(place.refund, place.member.room), out)
        self._spread(answered, out)
        for place in usable:
            self._grant(place, min(place.freed, place.member.room), out)
        self._spread(usable, out)
        for place in wanting:
            self._free_credit_for(place, now, out)
        for place in usable:
            if not place.is_watched and place not in self._demands:
                place.is_watched = True
                out.append(Effect(Action.WATCH, place))

    def _spread(self, places: list[Place], out: list[Effect]) -> None:
        while place := _neediest(places):
            self._grant(place, max(1, place.member.room // len(places)), out)

    def _free_credit_for(self, wanting: Place, now: float, out: list[Effect]) -> None:
        member = wanting.member
        sources = [
            place
            for place in self.places
            if place.credit and place is not wanting and (place.member is member or member.own_room > 0)
        ]
        if any(place.is_withdrawing for place in sources):
            return
        if due := [place for place in sources if place.keep_until <= now]:
            self._withdraw(max(due, key=lambda place: place.credit), now, out)
        elif sources:
            self.deadline = min(self.deadline, *(place.keep_until for place in sources))

    def _grant(self, place: Place, messages: int, out: list[Effect]) -> None:
        if messages > 0:
            place.add_credit(messages)
            out.append(Effect(Action.GRANT, place, messages))

    def _withdraw(self, place: Place, now: float, out: list[Effect]) -> None:
        if place.credit:
            place.is_withdrawing, place.withdraw_by = True, now + WITHDRAW_S
            self.deadline = min(self.deadline, place.withdraw_by)
            out.append(Effect(Action.WITHDRAW, place))

    def _await_withdrawal(self, place: Place, now: float) -> None:
        if now >= place.withdraw_by:
            place.add_credit(-place.credit)
        elif place.credit:
            self.deadline = min(self.deadline, place.withdraw_by)


def _neediest(places: list[Place]) -> Place | None:
    """Returns the consumer to get credit next: of those that may have more, the first whose worker uses the fewest slots."""
    candidates = (place for place in places if place.member.room > 0)
    return min(candidates, key=lambda place: (place.member.running + place.member.credit, place.credit), default=None)
