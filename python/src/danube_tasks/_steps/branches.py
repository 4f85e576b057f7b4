"""Tracks the durable calls of a handler's concurrent branches, and parks the task once all of them wait.

A branch is an asyncio task or a thread. Invariant: after the park is decided, no call succeeds, so a handler that catches
`Parked` cannot record anything.
"""

import asyncio
import copy
import math
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from .._errors import LeaseLost
from .._step_errors import StepRefused
from .._transport.io import Promise, is_blocking, log
from .._workers.outcome import Held, Parked
from .busy_branches import busy_branches
from .late import POLL_S, LateBranches
from .log import StepLog
from .loop_tasks import has_late_sibling, has_other_tasks, observers_of, pass_on_parks
from .path import START
from .replay import Moment, Need
from .store import StepStore
from .turns import Turns, let_branches_run

# How long a concurrent branch of the handler gets to reach its next durable call before the task parks, in seconds. Between
# durable calls, there is no way to tell whether a branch is still working.
QUIET_S = 0.1
# `QUIET_S` is counted in this many short sleeps, so that a stall of the process uses up only one.
_QUIET_STEPS = 10
# The interval at which a waiting branch reads the log while a step of another branch runs, in seconds.
_POLL_S = 1.0
# Durable calls return in the order of the step log. A finished one checks at this interval, in seconds, whether the earlier ones
# have returned.
_CATCH_UP_S = 0.001
# How long a parked branch waits for the handler to await it, in multiples of `QUIET_S`.
_UNOBSERVED_PERIODS = 10


def current_branch() -> int:
    """Identifies the running asyncio task, or else the thread."""
    task = running_task()
    return id(task) if task else threading.get_ident()


def running_task() -> asyncio.Task[Any] | None:
    try:
        return asyncio.current_task()
    except RuntimeError:
        return None


class _Use(NamedTuple):
    """Records which concurrent branch of the handler has used a durable call's name, and when.

    Both fields are values of the counter `Branches._changes`: `began` at the branch's first call, which identifies the branch,
    and `at` when it used the name.
    """

    began: int
    at: int


@dataclass(slots=True, eq=False)
class _Waiter:
    need: Callable[[], Need | None]
    woken: Promise


class Branches:
    """The branches of one run of a handler. `main` is the one that called the handler. The step log's lock guards the state."""

    def __init__(self, task: str, step_log: StepLog, main: int, late: LateBranches, store: StepStore) -> None:
        self._store = store
        self.late = late
        self.is_restarting = False
        """Whether a durable call is blocked so that a replay test can restart the handler from the top."""
        self._task, self._log, self._lock, self._main = task, step_log, step_log.lock, main
        self.has_others = self._has_ended = False
        self._park: Parked | None = None
        # Whether `Parked` has been raised in the handler's main branch, or is propagating to it.
        self._is_main_unwinding = False
        self._passes_on_parks = False
        self.interruptible: asyncio.Task[Any] | None = None
        """The handler's main asyncio task, if it is to be cancelled when `Parked` cannot propagate to it."""
        self._interrupted: asyncio.Task[Any] | None = None
        # The handler's branches that may make durable calls without a warning after the task has parked, as in a `finally`.
        self._unwinding = {main}
        self._open: set[tuple[str, str]] = set()
        self._began: WeakKeyDictionary[asyncio.Task[Any], int] = WeakKeyDictionary()
        self._tasks_in_calls: set[asyncio.Task[Any]] = set()
        self._sibling_polls = 0
        self._last_uses: dict[tuple[str, str], _Use] = {}
        # The number of durable calls that are in progress and not waiting. `_changes` counts the changes of that number.
        self.running = 0
        self._changes = 0
        # The waiting calls, as an ordered set. The first one reads the log, and decides for all whether to continue or park.
        self._waiters: dict[_Waiter, None] = {}
        self._turns: dict[asyncio.AbstractEventLoop, Turns] = {}
        self.entries_passed = 0
        """The highest step log position, as a number of entries, of the durable calls that `take_turn` has let return."""
        self._holds = 0
        # The log's position and the broker's time when it was last found that no waiting call could continue.
        self._all_waited_at = (0, 0)

    def enter(self, tag: str, name: str, is_exclusive: bool) -> None:
        branch = current_branch()
        with self._lock:
            if self._park:
                self.warn_if_abandoned(name)
            self.check_open()
            # Only asyncio tasks are tracked. A pool's thread does not identify a branch, since it runs several in sequence.
            task = None if branch == self._main else running_task()
            use = _Use(self._began.setdefault(task, self._changes), self._changes) if task else None
            if is_exclusive:
                self._claim(tag, name, use)
            if task:
                self._tasks_in_calls.add(task)
            self.has_others = self.has_others or branch != self._main
            self._count(+1)

    def warn_if_abandoned(self, call: str) -> None:
        """Warns if the current branch makes a call after the task has parked without it."""
        if self._park and (branch := current_branch()) not in self._unwinding:
            self._unwinding.add(branch)
            log.warning('task %s parked before a branch reached "%s"; move its slow work into a step', self._task, call)

    def _warn_of_busy_branches(self) -> None:
        task = running_task()
        if not task or is_blocking() or self._store.dry_run or self.is_restarting:
            return
        if busy := busy_branches({task, *self._tasks_in_calls}, self._main):
            self._unwinding.update(map(id, busy))
            names = ", ".join(sorted({f"`{getattr(each.get_coro(), '__name__', 'unnamed')}`" for each in busy}))
            text = "task %s parks and abandons %s, which is busy outside a step; move its slow work into a step"
            log.warning(text, self._task, names)

    def leave(self, tag: str, name: str) -> None:
        with self._lock:
            self._open.discard((tag, name))
            if self._tasks_in_calls:
                self._tasks_in_calls.discard(running_task())
            self._count(-1)

    @contextmanager
    def suspended(self) -> Iterator[None]:
        """Excludes the current durable call from the count of running calls during the block, without marking it as waiting."""
        with self._lock:
            self._count(-1)
        try:
            yield
        finally:
            with self._lock:
                self._count(+1)

    def release(self, tag: str, name: str) -> None:
        """Forgets which branch has last used a call name, so that any branch may use it next."""
        with self._lock:
            self._last_uses.pop((tag, name), None)

    @property
    def is_parked(self) -> bool:
        return self._park is not None

    @property
    def is_held(self) -> bool:
        return isinstance(self._park, Held)

    def is_main(self) -> bool:
        return current_branch() == self._main

    async def has_unfinished(self) -> bool:
        """Returns whether another branch has made a call, and has neither ended nor been cancelled."""
        if self.has_others and not is_blocking():
            # Yielding to the event loop lets a branch's cancellation reach the asyncio tasks that the branch has started.
            await let_branches_run()
        with self._lock:
            has_thread_in_call = self.running + len(self._waiters) > len(self._tasks_in_calls)
            return has_thread_in_call or any(not (task.done() or task.cancelling()) for task in self._began)

    def park(self, parked: Parked) -> None:
        """Decides that the task parks, and wakes all waiting calls so that they raise `parked`. The caller holds the lock."""
        self._park = parked
        for waiter in self._waiters:
            waiter.woken.set_result(None)

    def raise_if_parked(self) -> None:
        if self._park:
            raise copy.copy(self._park)

    async def unwind(self, parked: Parked) -> None:
        """Propagates `Parked` to the asyncio tasks that await this one, which could mistake it for a normal completion.

        Call it before a durable call raises `Parked`.
        """
        self._unwinding.add(current_branch())
        task = running_task()
        # A test that calls a handler directly has no main branch.
        if self.is_main() or not self._main:
            self._is_main_unwinding = True
        elif task and not is_blocking():
            await self._until_observed(task)
            observers = observers_of(task, self._main)
            observers.interrupt(parked)
            if observers.has_unknown and not self._passes_on_parks:
                self._passes_on_parks = True
                pass_on_parks(self._main)

    def take_interruption(self) -> bool:
        """Uncancels the handler's asyncio task if it was cancelled in order to park.

        Returns True if it was, and no other cancellation is pending.
        """
        task = self._interrupted
        self._interrupted = self.interruptible = None
        return task is not None and task.uncancel() == 0

    async def _until_observed(self, task: asyncio.Task[Any]) -> None:
        """Keeps an asyncio task that is about to raise `Parked` alive until the handler awaits it.

        If the task ended sooner, a handler that awaits it later would take it for completed. After a timeout, the handler is
        cancelled instead, if it is `interruptible`.
        """
        for _ in range(_UNOBSERVED_PERIODS * _QUIET_STEPS):
            if self._is_main_unwinding or self._has_ended:
                return
            observers = observers_of(task, self._main)
            if observers.has_main or observers.has_unknown:
                break
            await pause(QUIET_S / _QUIET_STEPS)
        else:
            if self.interruptible and not self._is_main_unwinding:
                self._interrupted = self.interruptible
                self._interrupted.cancel()
        self._is_main_unwinding = True

    async def until(self, need: Callable[[], Need | None]) -> None:
        """Waits until `need()` returns None, calling it under the lock.

        Raises `Parked` once all of the handler's branches wait.
        """
        with self._lock:
            if need() is None:
                return
            waiter = _Waiter(need, Promise())
            self._count(-1)
            self._waiters[waiter] = None
        try:
            while await self._wait_once(waiter):
                pass
        finally:
            with self._lock:
                del self._waiters[waiter]
                self._count(+1)
                self._wake_first()

    async def restart_if_testing(self, name: str) -> None:
        if self._store.restarts:
            self.is_restarting = True
            await self.until(lambda: Need(name))

    async def take_turn(self, end: Moment) -> None:
        """Delays a finished durable call's return until the calls that precede it in the step log have returned.

        Synchronous calls on threads are not delayed.
        """
        if is_blocking():
            return
        if not self.has_others and self._log.replay.has_read(end.entries):
            # Yielding once lets an asyncio task that the handler has just created make its first durable call.
            await asyncio.sleep(0)
            with self._lock:
                unused = self._log.replay.path.next_unused(START)
            if unused and unused.first < end.entries:
                # An earlier step log entry has not been replayed yet. The other asyncio tasks, however deeply nested, get time to
                # make the call that replays it.
                await let_branches_run()
        self._look_for_others(_entries_due(end))
        if self.has_others:
            loop = asyncio.get_running_loop()
            if loop not in self._turns:
                self._turns[loop] = Turns(self._catch_up)
            await self._turns[loop].take(end)
            self.entries_passed = max(self.entries_passed, end.entries)

    async def await_siblings(self) -> None:
        """Gives the other branches of a task group time to replay. Call it before raising a failure that would cancel them.

        One of them may have recorded a call just after the failure. If it were cancelled too early, it would never reach that
        call.
        """
        with self.holding_turns():
            while self._sibling_polls * POLL_S < self.late.quiet_s and self._has_late_sibling():
                self._sibling_polls += 1
                self._store.allow(POLL_S)
                await pause(POLL_S)

    def _has_late_sibling(self) -> bool:
        task = running_task()
        path = self._log.replay.path
        with self._lock:
            if not (task and self.late.is_enabled and path.next_unused(path.mark)):
                return False
            return has_late_sibling(task, self._tasks_in_calls, self._main)

    def _look_for_others(self, entries: int) -> None:
        """Looks for a branch that has made no durable call yet, and may still replay one of the first `entries` log entries."""
        with self._lock:
            if self.has_others or not (self.late.busy or self.late.missing(entries)):
                return
            if has_other_tasks():
                self.has_others = True
            else:
                self.late.give_up(entries)

    async def end_of_sleep(self, name: str) -> Moment:
        """Returns where the end of a durable sleep falls among the entries of the step log.

        It first waits for the entries that are being written, since their timestamps may be before the end of the sleep.
        """
        replay = self._log.replay
        if self.has_others and not replay.has_read(replay.end_of_sleep(name).entries + 1):
            with self.holding_turns():
                await self._log.drain(has_running_calls=False)
                if not replay.has_read(replay.next_index):
                    await self._log.read()
        return replay.end_of_sleep(name)

    @contextmanager
    def holding_turns(self) -> Iterator[None]:
        """Keeps other durable calls from returning during the block, while the current call finds its place in the step log."""
        with self._lock:
            self._holds += 1
        try:
            yield
        finally:
            with self._lock:
                self._holds -= 1

    async def end(self, waits_for_steps: bool) -> None:
        """Marks the handler as ended, so that no further durable call can begin, and optionally waits for the running steps."""
        with self._lock:
            self._has_ended = True
            self._wake_first()
        while waits_for_steps and self.running:
            await pause(QUIET_S / _QUIET_STEPS)

    def _claim(self, tag: str, name: str, use: _Use | None) -> None:
        """Refuses a call name that concurrent branches share.

        Its suffix, as in `name#2`, would depend on timing, so a replay could give one call the value of another.
        """
        if (tag, name) in self._open:
            raise StepRefused(name, "Invalid", "two calls with this name run at the same time; give each its own name")
        if use:
            last = self._last_uses.get((tag, name))
            if last and last.began != use.began and use.began < last.at:
                raise StepRefused(name, "Invalid", "two concurrent branches use this name; give each its own name")
            self._last_uses[tag, name] = use
        self._open.add((tag, name))

    async def _catch_up(self, end: Moment) -> bool:
        replay = self._log.replay
        with self._lock:
            if self._has_ended:
                return False
            is_behind = self._holds > 0
            if self._all_waited_at != (replay.seen, replay.now):
                if any(waiter.need() is None for waiter in self._waiters):
                    self._decide(may_park=False)
                    is_behind = True
                else:
                    self._all_waited_at = (replay.seen, replay.now)
            # Reread the step log if a sleep or a join is pending, to learn whether it ended before an entry that this run has
            # written. A pending wait for a signal needs no read, because it writes its own entry when it ends.
            needs = (waiter.need() for waiter in self._waiters)
            must_read = not replay.has_read(end.entries) and any(need and not need.signals for need in needs)
            is_late = not (is_behind or must_read or self._park) and self.late.should_wait(_entries_due(end))
        if is_late:
            await pause(POLL_S)
        elif is_behind:
            await pause(_CATCH_UP_S)
        elif must_read:
            await self._log.read()
        return is_late or is_behind or must_read

    async def _wait_once(self, waiter: _Waiter) -> bool:
        """Runs one iteration of a durable call's wait loop. Returns False once the call can continue, and otherwise True."""
        with self._lock:
            self.check_open()
            if waiter.need() is None:
                return False
            waiter.woken = Promise()
            is_first, is_idle, changes = next(iter(self._waiters)) is waiter, not self.running, self._changes
        if not is_first:
            await waiter.woken.wait()
            return True
        if is_idle and self._has_late_branch():
            await pause(POLL_S)
            return True
        if not is_idle:
            with suppress(TimeoutError):
                await waiter.woken.wait(_POLL_S)
                return True
        elif self.has_others:
            for _ in range(_QUIET_STEPS):
                await pause(QUIET_S / _QUIET_STEPS)
        await self._log.read()
        with self._lock:
            self._decide(may_park=is_idle and changes == self._changes and not self._has_ended)
        return True

    def _has_late_branch(self) -> bool:
        entries = self._log.replay.next_index
        if not is_blocking():
            self._look_for_others(entries)
        with self._lock:
            return self.has_others and self.late.should_wait(entries)

    def _decide(self, may_park: bool) -> None:
        needs = []
        for waiter in self._waiters:
            if need := waiter.need():
                needs.append(need)
            else:
                waiter.woken.set_result(None)
        if may_park and not self._park and len(needs) == len(self._waiters):
            self.park(self._log.replay.park(needs))
            self._warn_of_busy_branches()

    def check_open(self) -> None:
        self.raise_if_parked()
        if self._has_ended:
            raise LeaseLost(f"the handler of task {self._task} has ended")

    def _count(self, change: int) -> None:
        self.running += change
        self._changes += 1
        if not self.running:
            self._wake_first()

    def _wake_first(self) -> None:
        if first := next(iter(self._waiters), None):
            first.woken.set_result(None)


def _entries_due(end: Moment) -> int:
    """Returns how many step log entries must be replayed before a durable call that ended at `end` may return.

    If `end` is `Replay.end_of_read`, the result is 0, because the divergence check in `Gate` already waits for those entries.
    """
    return 0 if end.at == math.inf else end.entries


class OpenCall:
    """Counts a durable call as in progress in its branch, for the length of a block."""

    __slots__ = ("_branches", "_is_exclusive", "_name", "_tag")

    def __init__(self, branches: Branches, tag: str, name: str, is_exclusive: bool) -> None:
        self._branches = branches
        self._tag = tag
        self._name = name
        self._is_exclusive = is_exclusive

    async def __aenter__(self) -> None:
        try:
            self._branches.enter(self._tag, self._name, self._is_exclusive)
        except Parked as parked:
            await self._branches.unwind(parked)
            raise

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self._branches.leave(self._tag, self._name)
        if isinstance(error, Parked):
            await self._branches.unwind(error)


async def pause(duration_s: float) -> None:
    """Sleeps, whether the caller runs on an event loop or synchronously within `block`."""
    with suppress(TimeoutError):
        await Promise().wait(duration_s)
