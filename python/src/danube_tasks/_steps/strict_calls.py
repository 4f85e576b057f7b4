"""Chooses a step's kind of fingerprint, holds a task at a lookalike, and warns of strict calls that will be held.

Such a hold is recorded with a *marker*. The calls of that name before the marker may gain arguments, because that is the remedy.
"""

from collections.abc import Callable
from functools import lru_cache

from .._transport.io import log
from .entries import json_step
from .fingerprint import has_gained_arguments
from .log import StepLog
from .lookalikes import Identity, Lookalikes
from .path import START, Call

_MARKER_PREFIX = "lookalikes of "
_REMEDY = "pass a named function, and add an id to its arguments"
_OTHER_INPUTS = (
    'strict step "%s" is repeated with another closure or object, so its task is held once two calls have equal arguments; '
    + _REMEDY
)
_CHANGED_ARGUMENTS = (
    'strict step "%s" has changed its own arguments, so a replay may be held; '
    "pass only data that stays the same, and let the function get its client itself"
)


class StrictCalls:
    def __init__(self, step_log: StepLog, is_dry_run: bool) -> None:
        self._log = step_log
        self._replay = step_log.replay
        self._is_dry_run = is_dry_run
        self._lookalikes = Lookalikes()

    def fingerprint_of(
        self, name: str, ordinary: str, strict: Identity | None, identify: Callable[[], Identity], numbered: str
    ) -> str:
        """Returns a step's fingerprint of the kind that its entries have, so that it may gain or lose `strict`.

        `strict` is the result of `identify` if the step has that option. The caller holds the lock.
        """
        has_start = self._has_start(numbered)
        if not (has_start or strict):
            return ordinary
        result = self._replay.find("step", numbered)
        if result and not has_start:
            return ordinary
        exact = (strict or identify()).fingerprint
        marker = self._replay.find("again", _MARKER_PREFIX + name)
        if result and marker and result.index < marker.index and has_gained_arguments(result.fingerprint, exact):
            return str(result.fingerprint)
        return exact

    async def check(self, name: str, call: Call, identity: Identity) -> None:
        """Gives a strict call an objection if it is a lookalike that has not begun, and that no operator has accepted."""
        with self._log.lock:
            likeness = self._lookalikes.add(name, call.name, identity)
            has_begun = self._has_start(call.name) or self._replay.find("step", call.name) is not None
            marker = self._replay.find("again", _MARKER_PREFIX + name)
            previous = self._replay.find("step", likeness.previous) or self._replay.find("again", likeness.previous)
        if likeness.has_other_inputs and not self._is_dry_run:
            _warn(_OTHER_INPUTS, name)
        if has_begun or not likeness.is_lookalike:
            return
        reason = (
            f"would repeat the strict step `{name}` with equal arguments but another closure or object, "
            f"which a replay cannot compare; {_REMEDY}"
        )
        # Each lookalike gets a marker of its own, so that an acceptance covers one call.
        if marker and not (previous and previous.index > marker.index):
            with self._log.lock:
                if reason in self._replay.path.accepted_since(marker.index + 1):
                    return
        elif not self._is_dry_run:
            await self._log.record(json_step("again", _MARKER_PREFIX + name, {}))
        call.objection = reason

    def _has_start(self, numbered: str) -> bool:
        return self._replay.find("again", numbered) is not None and self._replay.path.has_start(Call("step", numbered, START))


def warn_of_changed_arguments(name: str, before: Identity, after: Identity) -> None:
    if before.fingerprint != after.fingerprint:
        _warn(_CHANGED_ARGUMENTS, name)


@lru_cache(maxsize=256)
def _warn(text: str, name: str) -> None:
    log.warning(text, name)
