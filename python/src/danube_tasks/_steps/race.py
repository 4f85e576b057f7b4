"""Implements `ctx.race`. The branch with the earliest event in the step log wins, and the result is recorded.

In a replay, each losing branch gets exactly as far as in the original run. It therefore uses the same step names and signals, and
starts no step.
"""

import asyncio
import inspect
import itertools
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from contextvars import ContextVar, copy_context
from functools import partial
from typing import Any, NamedTuple

from .._step_errors import StepRefused
from .._step_types import Winner
from .._transport.io import log
from .branches import Branches, OpenCall, pause, running_task
from .contest import Contest, Contestant, RacingCall
from .entries import json_step
from .gate import Gate
from .late import POLL_S
from .log import StepLog
from .loop_tasks import retrieve
from .origins import Origins
from .path import Call
from .race_results import NO_CALLS
from .replay import Moment, Need
from .store import StepStore

# How long a replay waits for a loser to make its recorded calls, in seconds. After a deploy it may never make them.
_LATE_LOSER_S = 30
_HAS_LOST = "has lost a race; make the call again"

Futures = dict[Contestant, asyncio.Future[Any]]


class _Scope(NamedTuple):
    owner: "Races"
    loop: asyncio.AbstractEventLoop
    contestants: list[Contestant]


_scope: ContextVar[_Scope | None] = ContextVar("danube_race", default=None)


class Races:
    def __init__(self, task: str, step_log: StepLog, branches: Branches, gate: Gate, origins: Origins, store: StepStore) -> None:
        self._task = task
        self._log = step_log
        self._replay = step_log.replay
        self._branches = branches
        self._gate = gate
        self._origins = origins
        self._store = store
        self._open: dict[asyncio.Task[Any] | None, RacingCall] = {}
        self._numbers = itertools.count(1)
        self._joins: Counter[str] = Counter()

    @property
    def current(self) -> RacingCall | None:
        """The durable call that the current branch is in, if the branch takes part in a race."""
        return self._open.get(running_task()) if self._open else None

    def contestants(self) -> list[Contestant]:
        """Returns the race contestants to which the calling code belongs, from the innermost race outwards."""
        scope = _scope.get()
        if scope and scope.owner is self and (task := running_task()) and task.get_loop() is scope.loop:
            return scope.contestants
        return []

    @asynccontextmanager
    async def track(self, opened: OpenCall) -> AsyncIterator[None]:
        racing = RacingCall(self.contestants())
        task = running_task()
        async with opened:
            self._open[task] = racing
            for contestant in racing.contestants:
                contestant.open.add(racing)
                self._update(contestant)
            try:
                yield
            finally:
                del self._open[task]
                for contestant in racing.contestants:
                    contestant.open.discard(racing)
                    self._update(contestant)

    async def enter(self, racing: RacingCall, kind: str, name: str, release: Callable[[], None]) -> None:
        """Registers a durable call with the races that enclose it.

        In a replay, this blocks a losing branch at a call that it had not reached when the race was decided. If the blocked call
        is cancelled, `release` frees its step name.
        """
        for contestant, label in racing.labels(kind, name):
            if not contestant.contest.is_over:
                contestant.calls[label] = racing
                contestant.contest.identify(label)
        try:
            await self._block(racing, kind, name, Contest.is_surplus)
        except asyncio.CancelledError:
            for contestant, label in racing.labels(kind, name):
                contestant.calls.pop(label, None)
            with self._log.lock:
                release()
            raise

    async def block_if_cancelled(self, racing: RacingCall, call: Call) -> None:
        racing.call = call
        try:
            await self._block(racing, call.kind, call.name, Contest.was_cancelled)
        except asyncio.CancelledError:
            if call.kind == "wait":
                with self._log.lock:
                    self._replay.cancel_wait(call.name)
            raise

    async def enter_join(self, child: str) -> None:
        """Registers a join with the current race, if any. A join has no name, so the race identifies it by its first child."""
        self._joins[child] += 1
        if racing := self.current:
            name = child if self._joins[child] == 1 else f"{child}#{self._joins[child]}"
            await self.enter(racing, "join", name, partial(self._joins.subtract, [child]))
            await self._block(racing, "join", name, Contest.was_cancelled)

    async def take_turn(self, call: Call | None, end: Moment) -> None:
        """Makes a finished durable call wait for those before it in the step log, and then advances the replay's position."""
        racing = self.current
        if racing:
            await self._follow_rivals(racing, end)
        else:
            await self._branches.take_turn(end)
        self._replay.path.frontier.returned(end)
        if call:
            self._gate.returned(call)
            for contestant in racing.contestants if racing else ():
                contestant.mark = self._replay.path.mark

    async def race(self, calls: Sequence[Awaitable[Any]]) -> Winner[Any]:
        if refusal := _refusal_of(calls):
            for call in filter(inspect.iscoroutine, calls):
                call.close()
            raise refusal
        self._branches.late.is_enabled = True
        contest = Contest(len(calls), self._gate.mark(), self._replay.races)
        futures = {
            each: copy_context().run(self._start, each, call) for each, call in zip(contest.contestants, calls, strict=True)
        }
        self._branches.has_others = True
        try:
            winner = await self._await_winner(contest, futures)
            async with self.track(OpenCall(self._branches, "race", "", is_exclusive=False)):
                await self._conclude(contest, winner, futures)
        except (Exception, asyncio.CancelledError):
            self._cancel(contest, futures)
            await asyncio.gather(*futures.values(), return_exceptions=True)
            raise
        finally:
            # Wake the losing branches that are blocked, so that they also raise `Parked` if the task has been parked.
            contest.end()
        # Wait for the cancelled losing branches to end, because later calls cannot use their step names and signals until then.
        if losers := [future for future in futures.values() if not future.done()]:
            await asyncio.gather(*losers, return_exceptions=True)
        return Winner(contest.contestants.index(winner), futures[winner].result())

    def _start(self, contestant: Contestant, call: Awaitable[Any]) -> asyncio.Future[Any]:
        _scope.set(_Scope(self, asyncio.get_running_loop(), [contestant, *self.contestants()]))
        future = asyncio.ensure_future(call)
        # An asyncio task that was started before the race is not tracked, because the race cannot see its durable calls.
        contestant.is_done = future is call
        self._update(contestant)
        return future

    def _update(self, contestant: Contestant) -> None:
        if contestant.is_between_calls:
            self._branches.late.busy.add(contestant)
        else:
            self._branches.late.busy.discard(contestant)

    def _cancel(self, contest: Contest, futures: Futures) -> None:
        if not contest.is_over:
            contest.end()
            for contestant, future in futures.items():
                future.cancel(f"the call {_HAS_LOST}")
                self._update(contestant)

    def _ended(self, futures: Futures) -> list[Contestant]:
        ended = [contestant for contestant, future in futures.items() if future.done()]
        for contestant in ended:
            contestant.is_done = True
            self._update(contestant)
        return ended

    async def _await_winner(self, contest: Contest, futures: Futures) -> Contestant:
        for future in futures.values():
            future.add_done_callback(retrieve)
        await asyncio.wait(futures.values(), return_when=asyncio.FIRST_COMPLETED)
        first = self._ended(futures)[0]
        if not (contest.result or first.calls):
            # A recorded race is found in the step log by its branches' durable calls. The first branch to finish made none, so
            # let the other branches make theirs.
            async with OpenCall(self._branches, "race", "", is_exclusive=False):
                if not self._log.is_loaded:
                    await self._log.load()
                if self._replay.races.unclaimed:
                    await self._branches.take_turn(Moment(0))
            if not any(contestant.calls for contestant in futures):
                contest.identify(NO_CALLS)
        while contest.winner and contest.winner not in self._ended(futures):
            running = [future for future in futures.values() if not future.done()]
            await asyncio.wait([*running, contest.changed], return_when=asyncio.FIRST_COMPLETED)
        return contest.winner or first

    async def _conclude(self, contest: Contest, winner: Contestant, futures: Futures) -> None:
        if racing := self.current:
            racing.ended_at = lambda: winner.ended_at
        if contest.result:
            end = Moment(contest.result.entries)
            if racing:
                racing.turn = end
            await self._await_losers(contest, futures, end)
            self._cancel(contest, futures)
        else:
            end = await self._record(contest, winner, futures)
        await self.take_turn(Call("race", "", winner.mark), end)

    async def _await_losers(self, contest: Contest, futures: Futures, end: Moment) -> None:
        for _ in range(round(_LATE_LOSER_S / POLL_S)):
            await self._branches.take_turn(end)
            self._ended(futures)
            if not contest.has_late_loser():
                return
            self._store.allow(POLL_S)
            await pause(POLL_S)

    async def _record(self, contest: Contest, winner: Contestant, futures: Futures) -> Moment:
        """Cancels the losers, records the result if that is safe, and returns the point in the log at which the race ended."""
        value = contest.describe(winner)
        self._warn_of_consumed_signals(contest, winner)
        self._cancel(contest, futures)
        error = asyncio.CancelledError() if futures[winner].cancelled() else futures[winner].exception()
        origin = self._origins.find(error)
        # A race that ends with an unrecorded error is not recorded either, since the next attempt might not get that error.
        if error is not None and not (origin and origin.is_recorded):
            return Moment(0)
        if self._has_unused(contest.mark):
            await self._branches.take_turn(self._replay.end_of_replay())
            # If the replay has skipped recorded calls, the code has changed. The race's result is then not recorded, since it
            # must not outlast a rollback of that deploy.
            if self._has_unused(contest.mark):
                return Moment(0)
        self._branches.check_open()
        step = json_step(
            "race", self._next_name(), {**value, "failure": {"tag": origin.tag, "name": origin.name} if origin else None}
        )
        self._replay.races.is_complete = True
        await self._log.record(step)
        return Moment(step.index + 1)

    def _warn_of_consumed_signals(self, contest: Contest, winner: Contestant) -> None:
        for wait in contest.returned_waits_of_losers(winner):
            if (signal := self._replay.signal_taken_by(wait)) and not self._store.dry_run:
                text = 'task %s has consumed a signal "%s" in a branch that lost a race; race only the wait, and act afterwards'
                log.warning(text, self._task, signal.name)

    def _next_name(self) -> str:
        with self._log.lock:
            names = ("race" if number == 1 else f"race#{number}" for number in self._numbers)
            return next(name for name in names if not self._replay.find("race", name))

    def _has_unused(self, mark: int) -> bool:
        with self._log.lock:
            return self._replay.path.unused_between(mark + 1, self._replay.next_index) is not None

    async def _block(self, racing: RacingCall, kind: str, name: str, applies: Callable[[Contest, Contestant, str], bool]) -> None:
        for contestant, label in racing.labels(kind, name):
            contest = contestant.contest
            while not contest.is_over and applies(contest, contestant, label):
                with self._branches.suspended():
                    await asyncio.shield(contest.changed)
                self._branches.check_open()

    async def _follow_rivals(self, racing: RacingCall, end: Moment) -> None:
        """Lets a competing `ctx.wait` return first if its signal arrived earlier, even if its step log entry comes later."""
        with self._log.lock:
            moment = racing.ended_at() or end
        racing.ended_at = lambda: moment
        racing.turn = end
        if not self._replay.has_read(end.entries) and any(rival.call and rival.call.kind == "wait" for rival in racing.rivals()):
            with self._branches.holding_turns():
                await self._log.read()
        await self._branches.take_turn(end)
        previous = None
        while True:
            with self._log.lock:
                rival = racing.earlier_rival(moment)
            if rival is None:
                break
            if rival is previous:
                # Do not wait for a competing call that `Gate` holds back. It may need the step log entries after this call to be
                # replayed first, which would deadlock.
                if rival.call and not rival.turn and not self._gate.is_clear(rival.call):
                    break
                if self._gate.is_holding:
                    break
                if self._branches.is_restarting:
                    await self._branches.until(lambda: Need("race"))
                await pause(POLL_S)
                # Let the other finished durable calls return before polling again. On a busy event loop, they get no chance
                # during the sleep above, and would starve.
                await self._branches.take_turn(self._replay.end_of_read())
                self._branches.check_open()
            previous = rival
            await self._branches.take_turn(rival.turn or self._replay.end_of_replay())
        for contestant in racing.contestants:
            contestant.ended_at = max(contestant.ended_at, moment)


def _refusal_of(calls: Sequence[Awaitable[Any]]) -> Exception | None:
    if not calls or not all(map(inspect.isawaitable, calls)):
        return TypeError('`race` takes calls that were not awaited yet: ctx.race(ctx.wait("a"), ctx.sleep("b", 60))')
    for index, call in enumerate(calls):
        if asyncio.isfuture(call) and call.cancelled():
            return StepRefused("race", "Invalid", f"its call at index {index} was cancelled, or {_HAS_LOST}")
    return None
