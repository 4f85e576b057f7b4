"""Waits for the signal or the timeout of a `wait`, and records its beginning and its end."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from .._errors import InvalidPayload
from .._step_errors import StepRefused, WaitTimeout
from .._step_types import decode_value
from .._transport.io import log
from .branches import Branches
from .entries import failure_step, json_step
from .log import StepLog
from .path import Call
from .questions import is_answer
from .replay import Need, SignalKey
from .store import StepStore


class Waits:
    def __init__(self, task: str, step_log: StepLog, branches: Branches, store: StepStore, is_workflow: bool) -> None:
        self._task = task
        self._log = step_log
        self._replay = step_log.replay
        self._branches = branches
        self._store = store
        self._is_workflow = is_workflow

    async def await_signal(self, call: Call, signals: Sequence[str], timeout_ms: int | None, kind: Any) -> dict[str, Any]:
        """Waits for a signal or the timeout, and returns the value to record.

        It skips signals that do not fit the type `kind`. Once recorded, one would fail the task and each of its retries.
        A skipped signal that fits later is taken only if its sender has not corrected it.
        """
        while "signal" in (ended := await self._await_any_value(call, signals, timeout_ms)):
            if await self._takes(SignalKey(ended["signal"], ended["number"]), kind):
                break
        return ended

    async def _takes(self, key: SignalKey, kind: Any) -> bool:
        # A question gets only one answer, so it takes any.
        if is_answer(key.name):
            return True
        signal = self._replay.signal(key)
        if error := misfit_of(signal, kind):
            if self._store.dry_run:
                self._store.dry_run.misfit("signal", key.name, str(error))
            log.warning('task %s skips a signal "%s" that does not fit its type: %s', self._task, key.name, error)
            if step := self._replay.skips.new_entry(signal, key.number):
                # A full log must not fail the task for a signal that it does not take.
                with suppress(StepRefused):
                    await self._log.record(step)
            return False
        if not self._replay.skips.has(signal, key.number):
            return True
        with self._log.lock:
            later = self._replay.corrections_of(key)
        if any(misfit_of(correction, kind) is None for correction in later):
            log.warning('task %s skips a signal "%s" again, although it fits now: a later one replaces it', self._task, key.name)
            return False
        log.warning('task %s takes a signal "%s" that it has skipped before, since it fits its type now', self._task, key.name)
        return True

    async def _await_any_value(self, call: Call, signals: Sequence[str], timeout_ms: int | None) -> dict[str, Any]:
        def need() -> Need | None:
            return self._replay.need_of_wait(call.name, signals)

        while True:
            with self._log.lock:
                if need() is None:
                    return self._replay.end_wait(call.name, signals)
            if timeout_ms is not None and not self._replay.find("timer", call.name):
                await self._record(json_step("timer", call.name, {"ms": timeout_ms}), call)
            elif self._is_workflow and not (self._replay.find("begin", call.name) or self._replay.find("timer", call.name)):
                await self._record(json_step("begin", call.name, {}), call)
            await self._branches.until(need)

    async def record_end(self, call: Call, ended: dict[str, Any], may_time_out: bool) -> None:
        step = json_step("wait", call.name, ended)
        if "timed_out" in ended and not may_time_out:
            # Record the timer as expired before recording the failure. An operator's retry truncates the step log at the failure,
            # so the expiry survives, and the retried task waits for the signal with a new timer.
            await self._log.record(json_step("timer", call.name, {"expired": True}), call)
            step = failure_step("wait", call.name, "WaitTimeout", str(timeout_of(call.name)), **ended)
        await self._record(step, call)

    async def _record(self, step: Any, call: Call) -> None:
        await self._log.record(step, call)
        await self._branches.restart_if_testing(step.name)


def misfit_of(signal: Any, kind: Any) -> InvalidPayload | None:
    try:
        decode_value(signal.value, signal.content_type, kind)
    except InvalidPayload as error:
        return error
    return None


def timeout_of(name: str) -> WaitTimeout:
    timeout = WaitTimeout(f'the wait "{name}" has timed out')
    timeout.step = name
    return timeout
