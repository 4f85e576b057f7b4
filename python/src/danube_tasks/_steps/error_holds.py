"""Holds a workflow's task in place of the error that would end it, as `on_error="hold"` asks.

A hold is recorded with a *marker*. Like any entry, that renews the task's retries, so a crash in a later delivery does not end
the task. While the marker is the last entry, the retries count as used up for errors of the handler.
"""

import asyncio
import copy
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Any

from .._errors import DanubeError
from .._step_errors import StepFailed, StepRefused
from .._workers.outcome import Failure, HeldOnError, StepWait, of_exception, permanent_errors
from .branches import Branches, running_task
from .entries import json_step
from .log import StepLog
from .renames import ERROR_MARKER_NAME
from .store import StepStore

# The most characters in the reason of a hold. The broker refuses more than 1,024 bytes.
_REASON_LEN = 250
_MISFIT = "_danube_is_misfit"


def as_misfit(error: Exception) -> Exception:
    """Marks the error for a recorded value that does not fit its type. It is permanent, but a deploy can fix it."""
    vars(error)[_MISFIT] = True
    return error


def can_be_fixed(error: BaseException) -> bool:
    """Returns whether the error is a fault of the code, as opposed to a failure that the handler means to end its task."""
    return all(_MISFIT in vars(permanent) or _is_refusal(permanent) for permanent in permanent_errors(error))


def _is_refusal(error: BaseException) -> bool:
    return isinstance(error, StepRefused) or (isinstance(error, StepFailed) and error.type == StepRefused.__name__)


class ErrorHolds:
    def __init__(self, attempt: int, step_log: StepLog, branches: Branches, store: StepStore, is_successor: bool) -> None:
        self.is_accepted = False
        """Whether an operator has accepted the handler's error, so that it ends the task without further retries."""
        self._attempt = attempt
        self._log = step_log
        self._replay = step_log.replay
        self._branches = branches
        self._store = store
        self._is_successor = is_successor

    async def hold_for(self, error: BaseException, is_final: Callable[[Failure], bool]) -> None:
        """Raises `HeldOnError` in place of the handler's error, or returns if the attempt is to fail."""
        failure = of_exception(error)
        if not (isinstance(failure, Failure) and self._may_hold(error)):
            return
        marker = self._last_marker()
        # An operator's retry copies the marker without its attempt. It has new retries, and needs its own acceptance.
        is_copied = marker is not None and not marker.attempt
        if not is_final(replace(failure, is_permanent=True) if marker and not is_copied else failure):
            return
        action = f"would fail with {failure.type}"
        accepted = [] if is_copied else self._replay.path.accepted_since(self._replay.next_index)
        # The message is not compared, because it may differ in each delivery.
        self.is_accepted = any(reason.startswith((f"{action}:", f"{action},")) for reason in accepted)
        if self.is_accepted:
            return
        if marker is None or marker.attempt != self._attempt:
            # A task with a full log is held too.
            with suppress(DanubeError):
                await self._log.record(json_step("again", ERROR_MARKER_NAME, {}))
        reason = " ".join(f"{action}: {failure.message or 'no message'}".split())
        held = HeldOnError(reason[:_REASON_LEN], 0, b"", wait=StepWait(self._replay.seen, 0))
        with self._log.lock:
            self._branches.park(held)
        raise copy.copy(held) from error

    def is_new(self, error_type: str) -> bool:
        """Returns whether an error of this type is the first of this minute to hold a task of the partition."""
        reported = self._branches.late.confirmation(f"error {error_type}")
        is_new = not reported.is_set()
        reported.set()
        return is_new

    def _may_hold(self, error: BaseException) -> bool:
        if self._store.dry_run or (isinstance(error, AssertionError) and not self._store.is_durable):
            return False
        # An error before the first entry may be due to bad input. A successor's data comes from the workflow itself.
        has_begun = self._replay.next_index > 0 or self._is_successor
        return has_begun and can_be_fixed(error) and not _is_interruption(error)

    def _last_marker(self) -> Any:
        """Returns the marker if it is the handler's last entry, and else None."""
        marker = self._replay.find("again", ERROR_MARKER_NAME)
        return marker if marker and marker.index == self._replay.next_index - 1 else None


def _is_interruption(error: BaseException) -> bool:
    if isinstance(error, asyncio.CancelledError):
        # A handler also gets this error by mistake, when it awaits something that was cancelled.
        task = running_task()
        return task is not None and task.cancelling() > 0
    return isinstance(error, KeyboardInterrupt | GeneratorExit)
