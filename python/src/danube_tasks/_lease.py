"""What a worker holds. A lease belongs to its topic, not to a session: whatever is to be said of it is said to the queue that
there is, as often as it takes.

Law: a lease is lost only when the broker says so.
"""

import asyncio
import itertools
import time
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from ._errors import LeaseLost, Refused
from ._transport.io import log
from ._transport.reasons import JOURNAL_BEHIND, refusal_of
from ._message import PARTITION
from ._session import Queue

# Pause before something is said again that the broker has not taken, in seconds.
AGAIN_S = 0.1
# How long all slots of a worker wait for tasks of its own queue before that is logged, in seconds.
STUCK_S = 1.0
# The number of `Busy` answers in a row after which a task logs them, once.
_BUSY_WARNING_AFTER = 3
# How long a renewal timer takes further leases, in seconds. Those are renewed this much too early, at most.
_SHARING_S = 0.005


class Refusal(NamedTuple):
    """Why steps or output were not stored."""

    type: str
    message: str


class _Unsendable(Exception):
    def __init__(self, refusal: Refusal) -> None:
        self.refusal = refusal


class _Renewal:
    """One timer for the leases of a length that have begun together."""

    def __init__(self, left_ms: int) -> None:
        self.left_ms = left_ms
        self.open_until = time.monotonic() + _SHARING_S
        # This dict is an ordered set.
        self.leases: dict[Lease, None] = {}
        self._timer = asyncio.get_running_loop().call_later(max(left_ms, 30) / 3000, self._renew)

    def remove(self, lease: "Lease") -> None:
        del self.leases[lease]
        if not self.leases:
            self.open_until = 0.0
            self._timer.cancel()

    def _renew(self) -> None:
        self.open_until = 0.0
        for lease in list(self.leases):
            lease.renew()


class Lease:
    def __init__(self, leases: "Leases", queue: Queue, deliveries: Any, delivered: Any) -> None:
        self.topic, self.message = queue.topic, delivered.message
        self.offset: int = delivered.offset
        self.key_seed = queue.key_seed
        self.range: dict[str, int] = {"first": self.offset, "count": 1, "attempt": delivered.attempt, "epoch": deliveries.epoch}
        self._is_marked_last: bool = delivered.is_last_attempt
        self.runs_alone: bool = delivered.runs_alone
        # Whether later messages wait for this one, so that its handler must end before it is settled.
        self.is_awaited: bool = delivered.is_awaited
        self.is_stored = bool(deliveries.lease_ms)
        # The latest deadline of a step's try, by the I/O loop's clock.
        self.allowed_until = 0.0
        self.account = queue.account
        self.is_lost = False
        self.has_started = False
        self._has_warned = False
        # Whether nothing runs for it any more, so that only its settlement is left.
        self.is_settling = False
        self.on_lost: Callable[[], None] | None = None
        self._leases, self._length_ms = leases, deliveries.lease_ms
        self._renewal: _Renewal | None = None
        self._renew_within(self._length_ms)

    def is_last_attempt(self) -> bool:
        """Returns whether a failure now ends the task. A topic that stores nothing never retries."""
        return self._is_marked_last or not self._length_ms

    def renew(self) -> None:
        self._renew_within(self._length_ms)
        if self._length_ms and (queue := self._queue()):
            settle, answer = queue.settle()
            settle.extensions.add(range=self.range, by_ms=self._length_ms)
            answer.add_done_callback(lambda _: self._granted(answer.result()))

    def release(self) -> None:
        """Gives the task back without using an attempt."""
        self.is_settling, self.on_lost = True, None
        self.finish(lambda settle: settle.extensions.add(range=self.range, by_ms=0), 0)

    def finish(self, add: Callable[[Any], object], size: int, too_large: Callable[[str], None] | None = None) -> None:
        """Sends the ack or nack that `add` writes until the broker confirms it, and then ends the lease.

        If a proxy would never accept it, `too_large` gets the reason, and must finish the lease in another way.
        """
        if not self._length_ms:
            self.end()
        elif queue := self._queue():
            if too_large and size and (refusal := queue.session.limit.refusal(size)):
                return too_large(refusal)
            settle, answer = queue.settle(shared_size=size)
            add(settle)
            queue.when_answered(answer, partial(self._finished, add, size, too_large))
        else:
            self._finished(add, size, too_large, None)

    def _finished(self, add: Callable[[Any], object], size: int, too_large: Callable[[str], None] | None, settled: Any) -> None:
        if settled and not settled.failure:
            self.end()
        else:
            asyncio.get_running_loop().call_later(AGAIN_S, self.finish, add, size, too_large)

    def end(self) -> None:
        self._length_ms = 0
        self._renew_within(0)
        if self._leases.held.get((self.topic, self.offset)) is self:
            del self._leases.held[self.topic, self.offset]

    def lose(self) -> None:
        self.is_lost = True
        self.end()
        if self.on_lost:
            self.on_lost()

    def abandon(self) -> None:
        """Interrupts the handler, but goes on renewing: a lease that expired before the goodbye would cost an attempt."""
        self.is_lost = True
        on_lost, self.on_lost = self.on_lost, None
        if on_lost:
            on_lost()

    async def say(self, add: Callable[[Any], object], size: int = 0) -> None:
        """Returns once the broker has what `add` puts into a settlement. What has a size may be refused."""
        try:
            await self._ask(add, size)
        except _Unsendable as unsendable:
            raise Refused(unsendable.refusal.message) from None

    async def append(self, settlement: bytes) -> Refusal:
        """Sends a `Settle` with steps, output or a wait for the log. The refusal has no type if the broker has stored it."""
        pause_s = AGAIN_S
        tries = itertools.count(1)
        while True:
            try:
                settled, refusal = await self._ask(lambda settle: settle.MergeFromString(settlement), len(settlement))
            except _Unsendable as unsendable:
                return unsendable.refusal
            if settled is None or settled.stale:
                raise LeaseLost(f"the attempt of task {self.topic}@{self.offset} has ended")
            if refusal is None:
                return Refusal("", "")
            if refusal.type != "Busy":
                return Refusal(refusal.type, refusal.message)
            if next(tries) == _BUSY_WARNING_AFTER and not self._has_warned:
                self._has_warned = True
                log.warning("task %s@%d cannot store steps or output, retrying: %s", self.topic, self.offset, refusal.message)
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, 1.0)

    async def allow(self, duration_s: float) -> None:
        """Notes that a step begins a try with this time limit."""
        self.allowed_until = max(self.allowed_until, asyncio.get_running_loop().time() + duration_s)

    async def count_own_wait(self, change: int) -> None:
        """Notes that the handler begins (1) or ends (-1) a wait for a task of its own queue."""
        self._leases.count_own_wait(self, change)

    async def _ask(self, add: Callable[[Any], object], size: int) -> tuple[Any, Any]:
        """Returns the broker's answer, or None if the lease has ended, and its refusal of steps or output, if any."""
        refusals, answered = 0, (None, None)
        while self._length_ms and not self.is_lost:
            if queue := self._queue():
                if refusal := queue.session.limit.refusal(size):
                    raise _Unsendable(Refusal("StepTooLarge", refusal))
                settle, answer = queue.settle(size)
                add(settle)
                # Only a settlement without a size shares its answer, which a cancellation must not reach.
                if settled := await (answer if size else asyncio.shield(answer)):
                    if not settled.failure:
                        self._granted(settled)
                        answered = settled, queue.session.refusals.get(answer)
                        break
                    failure = refusal_of(settled.failure, queue.session.failure_codes.get(answer, ""))
                    # One may be of a topic that has just stopped.
                    if size and failure.reason != JOURNAL_BEHIND and (refusals := refusals + 1) == 3:
                        raise failure
            await asyncio.sleep(AGAIN_S)
        if self.is_lost:
            raise LeaseLost(f"task {self.topic}@{self.offset} was cancelled or parked, or its lease ran out")
        return answered

    def _queue(self) -> Queue | None:
        queue = self._leases.queues[self.topic]
        return None if queue.session.error else queue

    def _granted(self, settled: Any) -> None:
        """The topic may grant less than was asked for."""
        for extended in settled.extended if settled else ():
            if extended.by_ms < self._length_ms and extended.range.first == self.offset:
                self._renew_within(extended.by_ms)

    def _renew_within(self, left_ms: int) -> None:
        if self._renewal:
            self._renewal.remove(self)
        self._renewal = self._leases.renewal(left_ms) if left_ms else None
        if self._renewal:
            self._renewal.leases[self] = None


class Leases:
    """All of one worker."""

    def __init__(self, start: Callable[[Lease], None], slots: int = 0) -> None:
        self.queues: dict[str, Queue] = {}
        self.held: dict[tuple[str, int], Lease] = {}
        self._start, self._slots = start, slots
        self._own_waits: dict[Lease, int] = {}
        self._stuck_timer: asyncio.TimerHandle | None = None
        self._has_warned = False
        self._renewal: _Renewal | None = None

    def renewal(self, left_ms: int) -> _Renewal:
        latest = self._renewal
        if latest is None or latest.left_ms != left_ms or latest.open_until <= time.monotonic():
            latest = self._renewal = _Renewal(left_ms)
        return latest

    def count_own_wait(self, lease: Lease, change: int) -> None:
        self._own_waits[lease] = self._own_waits.get(lease, 0) + change
        if self._own_waits[lease] <= 0:
            del self._own_waits[lease]
        if self._stuck_timer:
            self._stuck_timer.cancel()
        if len(self._own_waits) >= self._slots:
            self._stuck_timer = asyncio.get_running_loop().call_later(STUCK_S, self._warn_if_stuck, lease.topic)

    def _warn_if_stuck(self, topic: str) -> None:
        # A child process that was killed has not ended its waits.
        self._own_waits = {lease: waits for lease, waits in self._own_waits.items() if self.held.get((lease.topic, lease.offset)) is lease}
        if len(self._own_waits) >= self._slots and not self._has_warned:
            self._has_warned = True
            advice = "use ctx.spawn and ctx.join, which free the slot"
            text = "all %d slot(s) of this worker wait for tasks of its own queue %s, which may never start; %s"
            log.warning(text, self._slots, PARTITION.sub("", topic), advice)

    def lose_all(self) -> None:
        for lease in list(self.held.values()):
            lease.lose()

    def joined(self, queue: Queue) -> None:
        is_back = queue.topic in self.queues
        self.queues[queue.topic] = queue
        if is_back:
            for lease in self.held.values():
                if lease.topic == queue.topic:
                    lease.renew()
            queue.settle()[0].holds_no_other = True

    def delivered(self, queue: Queue, deliveries: Any) -> None:
        for delivered in deliveries.messages:
            if earlier := self.held.get((queue.topic, delivered.offset)):
                earlier.lose()
            lease = self.held[queue.topic, delivered.offset] = Lease(self, queue, deliveries, delivered)
            self._start(lease)

    def revoked(self, queue: Queue, stale: Any) -> None:
        for lost in stale:
            for offset in range(lost.first, lost.first + lost.count):
                lease = self.held.get((queue.topic, offset))
                if lease and (lease.range["attempt"], lease.range["epoch"]) == (lost.attempt, lost.epoch):
                    lease.lose()
