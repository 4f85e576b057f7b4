"""Chooses a step's kind of fingerprint, compares the hidden inputs of strict calls, and warns of those that may be held."""

from collections.abc import Callable
from functools import lru_cache
from typing import Any

from .._transport.io import log
from .hidden_inputs import Identity
from .log import StepLog
from .lookalikes import REMEDY, Lookalikes, Member
from .path import START, Call
from .strict import START_VALUE

_INDISTINCT = 'strict step "%s" is repeated with equal arguments and objects that cannot be compared, so a replay is held; '
_OTHER_DATA = 'strict step "%s" is replayed with other data in its closure or object, so it may get the value of another call; '
_CHANGED_ARGUMENTS = (
    'strict step "%s" has changed its own arguments, so a replay may be held; '
    "pass only data that stays the same, and let the function get its client itself"
)
_CHANGED_INPUTS = (
    'strict step "%s" has changed the data in its closure or object, which a replay does not restore, '
    "so that may be held or repeat the step; "
)


class StrictCalls:
    def __init__(self, step_log: StepLog, is_dry_run: bool) -> None:
        self.names: set[str] = set()
        """The names of this delivery's steps that are strict, in the code or in the log. Later uses are checked too."""
        self._log = step_log
        self._replay = step_log.replay
        self._is_dry_run = is_dry_run
        self._groups: dict[tuple[str, str], Lookalikes] = {}
        self._by_call: dict[str, Lookalikes] = {}

    def fingerprint_of(
        self, name: str, ordinary: str, strict: Identity | None, identify: Callable[[], Identity], numbered: str
    ) -> str:
        """Returns a step's fingerprint of the kind that its entries have, so that it may gain or lose `strict`.

        `strict` is the result of `identify` if the step has that option. The caller holds the lock.
        """
        has_start = self._has_start(numbered)
        if not (has_start or strict):
            return ordinary
        self.names.add(name)
        if not has_start and self._replay.find("step", numbered):
            return ordinary
        return (strict or identify()).fingerprint

    def check(self, name: str, call: Call, identity: Identity) -> None:
        """Holds the task at its next new call if this one, or an earlier lookalike, may have the entries of another."""
        with self._log.lock:
            earlier = self._replay.path.earlier_use(call)
            group = self._by_call[call.name] = self._groups.setdefault((name, identity.fingerprint), Lookalikes(name))
            changes = group.add(Member(call.name, identity.hidden, earlier))
            self._replay.path.strict.found.update(dict.fromkeys(changes))
        if self._is_dry_run or changes:
            return
        if group.are_indistinct:
            _warn(_INDISTINCT + REMEDY, name)
        recorded = (earlier and earlier.inputs) or {}
        changed = [key for key, each in identity.hidden.items() if recorded.get(key, each.digest) != each.digest]
        if any(not key.endswith(".__code__") for key in changed):
            _warn(_OTHER_DATA + REMEDY, name)

    def start_value(self, call: Call) -> dict[str, Any]:
        group = self._by_call.get(call.name)
        return {**START_VALUE, **group.start_fields()} if group else START_VALUE

    def note_try(self, name: str, call: Call, before: Identity, after: Identity) -> None:
        if group := self._by_call.get(call.name):
            group.note_try(after.hidden)
        if before.fingerprint != after.fingerprint:
            _warn(_CHANGED_ARGUMENTS, name)
        if any(
            each.is_like_argument and each.digest != after.hidden.get(key, each).digest for key, each in before.hidden.items()
        ):
            _warn(_CHANGED_INPUTS + REMEDY, name)

    def _has_start(self, numbered: str) -> bool:
        return self._replay.find("again", numbered) is not None and self._replay.path.has_start(Call("step", numbered, START))


@lru_cache(maxsize=256)
def _warn(text: str, name: str) -> None:
    log.warning(text, name)
