"""Runs one try of a step's function, and records its value, its failure, or that it will be repeated."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

from .._errors import LeaseLost
from .._step_errors import StepRefused
from .._transport.io import io_thread, log, spawn
from .._workers.outcome import Failure, of_exception
from .entries import failure_step, json_step, value_step
from .function import call_within
from .log import OutputLost, StepLog
from .path import Call
from .policy import StepPolicy
from .refused_tries import refused_try
from .store import StepStore


@dataclass(slots=True)
class _Running:
    owner: "Tries"
    name: str
    has_failed: bool = False


_running: ContextVar[_Running | None] = ContextVar("danube_step", default=None)


class Tries:
    def __init__(self, task: str, step_log: StepLog, store: StepStore) -> None:
        self._task = task
        self._log = step_log
        self._store = store
        self._calls: set[Call] = set()
        self._is_shutting_down = False
        self.unrecorded: dict[str, None] = {}
        """The names of the steps whose failure is not recorded in the step log, as an ordered set."""

    @property
    def current(self) -> str | None:
        """The name of the step whose function the calling code runs in, with its suffix such as `#2`, or None."""
        running = _running.get()
        return running.name if running and running.owner is self else None

    @property
    def has_ended(self) -> bool:
        """Whether the calling code belongs to a step's try that is over, because it has timed out or lost a race."""
        running = _running.get()
        return running is not None and running.owner is self and running.has_failed

    def check_current(self) -> None:
        if self.has_ended:
            raise LeaseLost(f'this try of step "{self.current}" of task {self._task} has ended')

    def expect_shutdown(self) -> None:
        """Prepares for a shutdown: marks each running step, and each that starts later, as possibly executed in the step log."""
        self._is_shutting_down = True
        io_thread().post(spawn, self._record_markers(list(self._calls)))

    async def _record_markers(self, calls: list[Call]) -> None:
        await asyncio.gather(*map(self._record_marker, calls), return_exceptions=True)

    async def _record_marker(self, call: Call) -> None:
        if call in self._calls and not self._log.replay.path.has_entries(call):
            await self._log.record(json_step("again", call.name, {"tag": "step"}), call)

    async def run(
        self,
        call: Call,
        function: Callable[[], Awaitable[Any]],
        policy: StepPolicy | None,
        outlasts_refusal: bool,
        on_end: Callable[[], None] | None,
    ) -> Exception | None:
        """Runs a step's function once, and records the outcome in the step log. Returns the recorded error, if any.

        Without a retry `policy`, a transient error is raised instead of recorded. With `outlasts_refusal`, a `StepRefused` fails
        only this try. `on_end` is called before the outcome is recorded.
        """
        self._calls.add(call)
        if self._is_shutting_down:
            await self._record_marker(call)
        running = _Running(self, call.name)
        began = time.monotonic()
        token = _running.set(running)
        cause: Exception | None = None
        try:
            if policy and policy.timeout_ms:
                self._store.allow(policy.timeout_ms / 1000)
                step = value_step(call.name, await call_within(function, policy.timeout_ms / 1000))
            else:
                step = value_step(call.name, await function())
        except Exception as error:
            failure = of_exception(error)
            if not (isinstance(failure, Failure) and (policy or failure.is_permanent)):
                with self._log.lock:
                    self.unrecorded[call.name] = None
                raise
            running.has_failed = policy is not None
            if outlasts_refusal and isinstance(error, StepRefused):
                text = 'step "%s" of task %s runs again once a deploy gives it another function or other arguments: %r'
                log.warning(text, call.name, self._task, failure.reason)
                self._log.restart_output(call.name)
                step = refused_try(call.name, self._log.replay.tries(call.name) + 1, error, failure)
            else:
                step = self.entry_of(call, failure, policy)
            cause = error
        except asyncio.CancelledError:
            running.has_failed = policy is not None
            raise
        finally:
            self._calls.discard(call)
            _running.reset(token)
        step.ran_ms = round(1000 * (time.monotonic() - began))
        if on_end:
            on_end()
        return await self._record(call, step, policy) or cause

    def entry_of(self, call: Call, failure: Failure, policy: StepPolicy | None) -> Any:
        """Returns the step log entry for a failed try of a step. If the step will be retried, also restarts its output."""
        if policy is None:
            return failure_step("step", call.name, failure.type, failure.message)
        tries = self._log.replay.tries(call.name) + 1
        delay_ms = policy.delay_ms(tries, failure)
        if delay_ms is None:
            return failure_step("step", call.name, failure.type, failure.message, traceback=failure.traceback, tries=tries)
        text = 'step "%s" of task %s failed at try %d, and runs again in %g s: %r'
        log.warning(text, call.name, self._task, tries, delay_ms / 1000, failure.reason)
        self._log.restart_output(call.name)
        value = {"type": failure.type, "message": failure.message, "traceback": failure.traceback, "try": tries, "ms": delay_ms}
        return json_step("try", call.name, value)

    async def _record(self, call: Call, step: Any, policy: StepPolicy | None) -> Exception | None:
        """Writes a step's result to the step log. If it is too large or output was lost, records and returns that error."""
        try:
            await self._log.record(step, call)
            return None
        except OutputLost as lost:
            cause = lost.error
            failure = Failure(type(cause).__name__, str(cause), is_permanent=True)
        except StepRefused as refused:
            if refused.type != "StepTooLarge":
                raise
            cause = refused
            failure = Failure(refused.type, refused.message, is_permanent=True)
        # The step has had its side effects, so a failure is recorded. A handler that catches the error must not run the step
        # again.
        failed = self.entry_of(call, failure, policy)
        failed.ran_ms = step.ran_ms
        await self._log.record(failed, call)
        return cause
