"""Carries out the plans of the process's one `Scheduler`, on the I/O thread."""

import asyncio
import math
from contextlib import suppress
from typing import Protocol

from .._errors import LeaseLost
from .._session import Session
from .._transport.io import Promise, io_thread, log, spawn
from .executor import Job
from .scheduler import Phase, Scheduler, Ticket
from .slots import Action, Effect, Member, Place

# Timeout, in seconds, for each broker confirmation that is needed to isolate a task suspected of crashing workers.
CONFIRM_S = 10.0
_POLL_S = 0.002


class JobRunner(Protocol):
    @property
    def is_settling(self) -> bool:
        """Whether the broker has yet to confirm the end of an attempt."""

    def run(self, job: Job) -> None: ...


class Dispatcher:
    def __init__(self) -> None:
        self.io = io_thread()
        self.scheduler = Scheduler()
        self.runners: dict[Member, JobRunner] = {}
        self._is_plan_due = False
        self._timer: asyncio.TimerHandle | None = None
        self._announced: Ticket | None = None
        # The promises on which paused handlers wait, by delivery. Each is resolved when its delivery ends, at the latest.
        self._resumptions: dict[Ticket, list[Promise]] = {}

    def change(self) -> Scheduler:
        """Returns the scheduler for an update, and schedules a planning pass after the current burst of events.

        Call it before an ack or nack is added to a frame, so that the resulting flow-control credit goes in the same frame.
        """
        if not self._is_plan_due:
            self._is_plan_due = True
            self.io.defer(self._plan)
        return self.scheduler

    def end_wait(self, ticket: Ticket, has_result: bool, resumed: Promise | None) -> None:
        may_continue = self.change().end_wait(ticket, has_result)
        if resumed and may_continue:
            resumed.set_result(None)
        elif resumed:
            self._resumptions.setdefault(ticket, []).append(resumed)

    def _plan(self) -> None:
        self._is_plan_due = False
        scheduler = self.scheduler
        for effect in scheduler.plan(self.io.loop.time()):
            self._perform(effect)
        if scheduler.deadline < (self._timer.when() if self._timer else math.inf):
            if self._timer:
                self._timer.cancel()
            self._timer = self.io.loop.call_at(scheduler.deadline, self._time_is_up)
        first = scheduler.queue[0] if scheduler.queue else scheduler.alone
        if first is not self._announced:
            self._announced = first
            if first and first.phase in (Phase.QUEUED, Phase.STARTING):
                log.info("task %s runs alone, after the running tasks, because a worker has died", first.driver.ctx.id)

    def _time_is_up(self) -> None:
        self._timer = None
        self.change()

    def _perform(self, effect: Effect) -> None:
        action, target, messages = effect
        if action is Action.GRANT:
            target.driver.session.grant(target.driver.consumer, messages)
        elif action is Action.WITHDRAW:
            target.driver.session.frame().withdraws.add(consumer=target.driver.consumer)
        elif action is Action.WATCH:
            target.driver.session.frame().watches.add(consumer=target.driver.consumer)
        elif action is Action.RUN:
            self.runners[target.place.member].run(target.driver)
        elif action is Action.RELEASE:
            target.driver.ctx._lease.release()
        elif action is Action.CONTINUE:
            for resumed in self._resumptions.pop(target, ()):
                resumed.set_result(None)
        else:
            spawn(self._confirm(target, action))

    async def _confirm(self, ticket: Ticket, action: Action) -> None:
        lease, is_answered = ticket.driver.ctx._lease, False
        if action is Action.START and ticket is self.scheduler.alone:
            await self._await_settlements()
        if ticket.phase is Phase.ENDED:
            return
        field = "starts" if action is Action.START else "standbys"
        with suppress(TimeoutError, LeaseLost):
            async with asyncio.timeout(CONFIRM_S):
                await lease.say(lambda settle: getattr(settle, field).add(**lease.range))
            is_answered = True
        self.change().confirmed(ticket, self.io.loop.time(), is_answered)

    async def _await_settlements(self) -> None:
        """Waits until the acks and releases of other tasks are confirmed, before a task starts that may kill the process."""
        with suppress(TimeoutError):
            async with asyncio.timeout(CONFIRM_S):
                while any(runner.is_settling for runner in self.runners.values()):
                    await asyncio.sleep(_POLL_S)


class CreditAccount:
    """Lets the scheduler manage the flow-control credit of one worker's consumer on the stream to one broker."""

    def __init__(self, dispatcher: Dispatcher, member: Member, session: Session, consumer: int) -> None:
        self._dispatcher, self.session, self.consumer = dispatcher, session, consumer
        self.place = Place(member, driver=self)
        self._is_open = False

    def joined(self) -> None:
        if not self._is_open:
            self._is_open = True
            self._dispatcher.change().open(self.place)

    def withdrawn(self) -> None:
        self._dispatcher.change().withdrawn(self.place)

    def demanded(self) -> None:
        self._dispatcher.change().demanded(self.place, self._dispatcher.io.loop.time())

    def closed(self) -> None:
        self._dispatcher.change().close(self.place)


_dispatcher: Dispatcher | None = None


def dispatcher() -> Dispatcher:
    """Returns the dispatcher of the process. Call it on the I/O thread. A forked child gets its own."""
    global _dispatcher
    if _dispatcher is None or _dispatcher.io is not io_thread():
        _dispatcher = Dispatcher()
    return _dispatcher
