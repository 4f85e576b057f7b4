"""Stops a durable call before its side effect if the handler has diverged from its step log.

`Path` detects that. This module lets the other branches replay first, and then holds a workflow's task, or logs a warning for a
plain worker.
"""

import asyncio
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from weakref import WeakKeyDictionary

from .._errors import DanubeError
from .._transport.io import Promise, is_blocking, log
from .._workers.outcome import Held, StepWait
from .acceptances import ACCEPTED_ENTRY_NAME
from .branches import Branches, pause, running_task
from .doubts import Doubts
from .entries import json_step
from .late import POLL_S
from .log import StepLog
from .loop_tasks import has_other_tasks
from .path import START, Call
from .recorded import Recorded
from .replay import Moment
from .store import StepStore
from .turns import let_branches_run

# How many seconds to wait for any threads that a synchronous handler has started to make their first durable call.
_THREAD_START_S = 0.03


class Gate:
    def __init__(self, task: str, step_log: StepLog, branches: Branches, holds: bool, store: StepStore, attempt: int) -> None:
        self._task = task
        self._log = step_log
        self._lock = step_log.lock
        self._replay = step_log.replay
        self._path = step_log.replay.path
        self._branches = branches
        self._late = branches.late
        self._doubts = Doubts(attempt, step_log.replay, branches.late, store.is_durable)
        self.is_holding = False
        """Whether the replay has diverged, so that the task is put on hold as soon as its running calls have ended."""
        self._holds = holds
        self._store = store
        self._dry_run = store.dry_run
        # The step log index that each concurrent branch of the handler has reached, except for the main branch. Each is tracked
        # separately, because a branch may lag behind the others.
        self._side_marks: WeakKeyDictionary[object, int] = WeakKeyDictionary()
        self._main_mark = START
        # The durable calls that wait to be checked for divergence from the step log. They are checked one at a time, in order.
        self._queue: deque[Promise] = deque()
        # The value of `Path.replayed` at the last wait for concurrent branches to replay. The wait is repeated only if it
        # changes.
        self._rested_at: int | None = None
        # The durable calls of a non-workflow handler that are running, but are still to be checked for divergence from the step
        # log.
        self._undecided: dict[Call, None] = {}
        self._has_warned = False
        self._open_patches = 0

    def mark(self) -> int:
        """Returns the log index that the current branch has reached, at which its next call begins."""
        if not self._branches.has_others or self._branches.is_main():
            return self._path.mark
        if task := running_task():
            return self._side_marks.get(task, self._path.mark)
        # A pool thread can run several of the handler's branches in any order, so use the main branch's step log index.
        return self._main_mark

    def returned(self, call: Call) -> None:
        with self._lock:
            if call in self._undecided:
                self._warn_if_diverged(call)
            self._path.returned(call)
            if not self._branches.has_others or self._branches.is_main():
                self._main_mark = self._path.mark
            elif task := running_task():
                self._side_marks[task] = self._path.mark

    @contextmanager
    def preparing(self, call: Call) -> Iterator[None]:
        """Marks a durable call as abandoned if it is cancelled inside the `with` block, before it is allowed to run."""
        try:
            yield
        except asyncio.CancelledError:
            with self._lock:
                self._path.abandon(call, self._branches.entries_passed)
            raise

    @contextmanager
    def patching(self) -> Iterator[None]:
        """Suspends the timeout for concurrent branches to replay while a `ctx.patched` call is being decided."""
        with self._lock:
            self._open_patches += 1
        try:
            yield
        finally:
            with self._lock:
                self._open_patches -= 1

    async def admit(self, call: Call, may_insert: bool = False) -> None:
        """Lets a durable call proceed to its side effect, or raises `Held` if the workflow has diverged from its step log."""
        if not self._holds:
            return self._observe(call, may_insert)
        if not (self._branches.has_others or self._branches.is_parked) and self._may_pass(call):
            return self._warn_of_doubts(call)
        with self.preparing(call):
            if self._branches.has_others and self._replay.seen:
                # If this call has lost a race in an earlier run, it is cancelled again here.
                await self._branches.take_turn(self._replay.end_of_read())
            if may_insert:
                call.is_inserted = call.is_inserted or not self.is_clear(call)
                await self._record_acceptances()
            elif self._queue or not self._may_pass(call):
                await self._await_decision(call)
                # If this call is part of a race, the winner may have replayed during `_await_decision`, and must get the chance
                # to cancel it.
                await self._branches.take_turn(self._replay.end_of_read())
        self._branches.raise_if_parked()
        self._warn_of_doubts(call)

    async def admit_end(self, kind: str) -> None:
        """Checks whether the handler may end here without diverging from its step log.

        `kind` is `return` or `fail with TYPE`. On a divergence, `Branches` raises `Held` later.
        """
        call = Call(kind, "", self._path.mark)
        if not self._holds:
            self._observe(call, may_insert=False)
        elif self._queue or not self._may_pass(call):
            self._branches.enter(kind, "", is_exclusive=False)
            try:
                await self._await_decision(call)
            except Held:
                pass
            except BaseException:
                await self._branches.end(waits_for_steps=False)
                raise
            finally:
                self._branches.leave(kind, "")
        if self._holds and not self._branches.is_parked:
            self._warn_of_doubts(call)

    def close(self) -> None:
        """Checks the calls of a plain worker that have not returned, and warns if they have diverged from the log."""
        with self._lock:
            for call in list(self._undecided):
                self._warn_if_diverged(call)

    async def has_passed(self, mark: int) -> bool:
        """Returns whether an earlier run of the handler went past this point in the code.

        It did if the step log has a call after the index `mark` that no concurrent branch replays. This method returns before the
        call of any later entry does, so that races keep their winners.
        """
        self._late.is_enabled = True
        previous = None
        while True:
            with self._lock:
                unused = self._path.next_unused(mark)
            if unused is None or unused is previous:
                return unused is not None
            previous = unused
            if is_blocking():
                await self._let_threads_replay(mark, unused)
            else:
                await let_branches_run()
                # Wait until a slower branch of the handler reaches the recorded call `unused`, and resume before that call
                # returns.
                await self._branches.take_turn(Moment(unused.first + 1, -1))

    async def _let_threads_replay(self, mark: int, unused: Recorded) -> None:
        self._store.allow(self._late.quiet_s)
        polls = 0
        while polls * POLL_S < self._quiet_s():
            with self._lock:
                if self._path.next_unused(mark) is not unused:
                    return
            polls += 1
            await pause(POLL_S)

    def _warn_of_doubts(self, call: Call) -> None:
        if not self._dry_run:
            with self._lock:
                warnings = self._doubts.before(call)
            for warning in warnings:
                log.warning("task %s %s", self._task, warning)

    def is_clear(self, call: Call) -> bool:
        with self._lock:
            return self._path.is_clear(call)

    def _may_pass(self, call: Call) -> bool:
        with self._lock:
            return self._path.is_clear(call) and not self._path.has_unused_acceptance

    async def _record_acceptances(self) -> None:
        with self._lock:
            value = self._path.use_acceptances()
        if value:
            # A task with a full log can still end. After any other error, the next write fails too.
            with suppress(DanubeError):
                await self._log.record(json_step("again", ACCEPTED_ENTRY_NAME, value))

    async def _await_decision(self, call: Call) -> None:
        is_first = Promise()
        with self._lock:
            self._queue.append(is_first)
            self._queue[0].set_result(None)
        try:
            await is_first.wait()
            self._branches.check_open()
            await self._let_others_replay(call)
            await self._record_acceptances()
            await self._hold_if_diverged(call)
        finally:
            with self._lock:
                self.is_holding = False
                self._queue.remove(is_first)
                if self._queue:
                    self._queue[0].set_result(None)

    async def _let_others_replay(self, call: Call) -> None:
        while not self.is_clear(call) and self._rested_at != (replayed := self._path.replayed):
            if not is_blocking():
                await let_branches_run()
                await self._branches.take_turn(self._replay.end_of_read())
            quiet_s = 0 if self._is_confirmed(call) else self._quiet_s()
            self._store.allow(quiet_s)
            polls = 0
            while self._path.replayed == replayed and polls * POLL_S < quiet_s:
                polls = 0 if self._open_patches else polls + 1
                await pause(POLL_S)
            self._rested_at = replayed

    def _is_confirmed(self, call: Call) -> bool:
        with self._lock:
            reason = self._path.reason_for(call)
        return reason is not None and self._late.confirmation(reason).is_set()

    def _quiet_s(self) -> float:
        if is_blocking():
            return self._late.quiet_s if self._branches.has_others else _THREAD_START_S
        return self._late.quiet_s if not self._branches.is_main() or has_other_tasks() else 0

    async def _hold_if_diverged(self, call: Call) -> None:
        """Puts the task on hold if the durable call diverges from the step log.

        It waits for running steps first, because an asyncio task group would cancel them, and they would run again.
        """
        while True:
            with self._lock:
                self._branches.check_open()
                reason = self._path.judge(call)
                self.is_holding = reason is not None
                if reason is None:
                    return
                if self._branches.running == len(self._queue):
                    self._branches.park(Held(reason, 0, b"", wait=StepWait(self._replay.seen, 0)))
                    break
            await pause(POLL_S)
        self._late.confirmation(reason).set()
        if self._dry_run:
            self._dry_run.diverged(reason)
        self._branches.raise_if_parked()

    def _observe(self, call: Call, may_insert: bool) -> None:
        """Notes a plain worker's call that may diverge from the log, without delaying it.

        The call is judged when it returns, by which time the other branches have replayed.
        """
        with self._lock:
            if not (may_insert or self._has_warned or self._path.is_clear(call)):
                self._undecided[call] = None
                # The call is checked for divergence now, because recording it in the step log may hide that calls were reordered.
                if not self._branches.has_others and self._path.later_hold():
                    self._warn_if_diverged(call)

    def _warn_if_diverged(self, call: Call) -> None:
        del self._undecided[call]
        reason = self._path.judge(call)
        if reason and self._dry_run:
            self._dry_run.diverged(reason)
        elif reason and not self._has_warned:
            self._has_warned = True
            log.warning("task %s has left its recorded path, and a workflow would be held: it %s", self._task, reason)
